"""Runs a framework's stream in a run's scope.

A stream has its own workflow, which never covers the code that reads it. The run ends before its final item is yielded,
so a reader can stop there without leaving the workflow open. If the run is rolled back, the stream raises instead.
"""

from __future__ import annotations

from collections.abc import AsyncGenerator, AsyncIterable, Callable, Generator, Iterable
from contextlib import AbstractContextManager
from typing import Any, Protocol, TypeVar

T = TypeVar("T")
_END: Any = object()


class Streamed(Protocol):
    """The part of `Run` that a stream uses."""

    def start(self) -> None: ...
    async def start_async(self) -> None: ...
    def active(self) -> AbstractContextManager[None]: ...
    def end(self, error: BaseException | None = None) -> None: ...
    async def end_async(self, error: BaseException | None = None) -> None: ...


def stream(
    run: Streamed, open: Callable[[], Iterable[T]], is_final: Callable[[T], bool] | None
) -> Generator[T, None, None]:
    """Yield the items of `open()` as one run."""

    def items() -> Generator[T, None, None]:
        yield from open()

    run.start()
    scope = run.active()
    source = items()
    held = list[T]()
    try:
        try:
            while True:
                with scope:
                    item = next(source, _END)
                    if item is _END:
                        break
                    if is_final is not None and is_final(item):
                        held = [item, *source]
                        break
                yield item
        finally:
            with scope:
                source.close()
    except BaseException as error:
        run.end(error)
        raise
    run.end()
    yield from held


async def stream_async(
    run: Streamed, open: Callable[[], AsyncIterable[T]], is_final: Callable[[T], bool] | None
) -> AsyncGenerator[T, None]:
    """Async version of `stream`."""
    await run.start_async()
    scope = run.active()
    held = list[T]()
    try:
        with scope:
            source = aiter(open())
        try:
            while True:
                with scope:
                    item = await anext(source, _END)
                    if item is _END:
                        break
                    if is_final is not None and is_final(item):
                        held = [item, *[rest async for rest in source]]
                        break
                yield item
        finally:
            # A loop that shuts down closes all its generators at once.
            if hasattr(source, "aclose") and not getattr(source, "ag_running", False):
                with scope:
                    await source.aclose()
    except BaseException as error:
        await run.end_async(error)
        raise
    await run.end_async()
    for item in held:
        yield item
