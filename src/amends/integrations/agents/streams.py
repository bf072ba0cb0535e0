"""Runs a framework's stream in a run's scope.

A stream has its own workflow, which never covers the code that reads it. The run ends before its final item is yielded,
so a reader can stop there without leaving the workflow open. If the run is rolled back, the stream raises instead.

With `chat=True`, each framework differs in what becomes of a turn whose reader leaves:

- In LangGraph and ADK, it stays if its answer is stored, and in Pydantic AI if the answer was complete.
- It runs on in LlamaIndex, in TypeScript without an `abortSignal`, and in OpenAI Agents with a session unless the
  reading task is cancelled.
- It is undone in Agent Framework and Strands, in CrewAI under `akickoff`, and in a tool loop before `finish`.
"""

from __future__ import annotations

import asyncio
from collections.abc import AsyncGenerator, AsyncIterable, Awaitable, Callable, Generator, Iterable
from contextlib import AbstractContextManager, suppress
from typing import Any, Protocol

from amends.tools.errors import AmendsError

_END: Any = object()
OnLeaving = Callable[[], Awaitable[bool] | None]

_ending: set[asyncio.Task[None]] = set()  # the event loop holds only weak references


class Streamed(Protocol):
    """The part of `Run` that a stream uses."""

    def start(self) -> None: ...
    async def start_async(self) -> None: ...
    def active(self) -> AbstractContextManager[None]: ...
    def end(self, error: BaseException | None = None) -> None: ...
    async def end_async(self, error: BaseException | None = None) -> None: ...


def stream[T](
    run: Streamed,
    open: Callable[[], Iterable[T]],
    is_final: Callable[[T], bool] | None,
    is_answered: Callable[[], bool] = lambda: False,
) -> Generator[T]:
    """Yield the items of `open()` as one run."""

    def items() -> Generator[T]:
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
        try:
            if isinstance(error, GeneratorExit) and is_answered():
                with suppress(AmendsError):  # the reader has left, and the thread's next turn is told
                    run.end()
        finally:
            run.end(error)
        raise
    run.end()
    yield from held


async def stream_async[T](
    run: Streamed,
    open: Callable[[], AsyncIterable[T]],
    is_final: Callable[[T], bool] | None,
    on_leaving: OnLeaving | None = None,
    list_notices: Callable[[], Iterable[T]] = tuple,
) -> AsyncGenerator[T]:
    """Async version of `stream`. The notices come before the final item or the exception, where readers stop."""
    try:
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
            has_left = isinstance(error, asyncio.CancelledError | GeneratorExit)
            if has_left and on_leaving is not None and (is_answered := on_leaving()) is not None:
                ending = asyncio.create_task(_end_without_reader(run, is_answered, error))
                _ending.add(ending)
                ending.add_done_callback(_ending.discard)
            else:
                await run.end_async(error)
            raise
        await run.end_async()
    except Exception:
        for item in list_notices():
            yield item
        raise
    for item in (*list_notices(), *held):
        yield item


async def _end_without_reader(run: Streamed, is_answered: Awaitable[bool], leaving: BaseException) -> None:
    """End a run as answered if its answer is stored, and otherwise as cancelled."""
    cause: BaseException | None = leaving
    try:
        if await is_answered:
            cause = None
    finally:
        with suppress(AmendsError):  # nobody is left to catch it, and the thread's next turn is told
            await run.end_async(cause)
