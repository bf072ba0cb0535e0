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
import threading
from collections.abc import AsyncGenerator, AsyncIterable, Awaitable, Callable, Generator, Iterable
from contextlib import suppress
from typing import Any

from amends.integrations._modes import ASYNC, SYNC, complete
from amends.integrations.agents.begin.start import start_run
from amends.integrations.agents.conversation.notices import list_items, write_notice
from amends.integrations.agents.end.closing import end_run
from amends.integrations.agents.run.context import InRun, RunContext
from amends.tools.errors import AmendsError

_END: Any = object()
OnLeaving = Callable[[], Awaitable[bool] | None]

_ending: set[asyncio.Task[None]] = set()  # the event loop holds only weak references


def stream[T](
    run: RunContext,
    open: Callable[[], Iterable[T]],
    is_final: Callable[[T], bool] | None,
    is_answered: Callable[[], bool],
) -> Generator[T]:
    """Yield the items of `open()` as one run."""

    def items() -> Generator[T]:
        yield from open()

    complete(start_run(run, SYNC))
    scope = InRun(run)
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
            if isinstance(error, GeneratorExit) and _may_finish(run) and is_answered():
                with suppress(AmendsError):  # the reader has left, and the thread's next turn is told
                    complete(end_run(run, SYNC, None))
        finally:
            complete(end_run(run, SYNC, error))
        raise
    complete(end_run(run, SYNC, None))
    yield from held


def _may_finish(run: RunContext) -> bool:
    """Return whether a run whose reader has left may still end as answered, which blocks."""
    may_block = threading.Event()  # not if the garbage collector closes the stream
    if run.settings.is_chat and run.outer is None and (runtime := run.find_runtime()):
        runtime.run_outside_collection(may_block.set)
    return may_block.is_set()


async def stream_async[T](
    run: RunContext,
    open: Callable[[], AsyncIterable[T]],
    is_final: Callable[[T], bool] | None,
    on_leaving: OnLeaving | None,
    wrap_notice: Callable[[str], T] | None,
) -> AsyncGenerator[T]:
    """Async version of `stream`. The notices come before the final item or the exception, where readers stop."""
    is_chat = run.settings.is_chat and run.outer is None

    def list_notices() -> list[T]:
        notice = write_notice(list_items([run.notice])) if is_chat and not run.turn_message else ""
        return [wrap_notice(notice)] if wrap_notice and notice else []

    try:
        await start_run(run, ASYNC)
        scope = InRun(run)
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
            if has_left and is_chat and on_leaving is not None and (is_answered := on_leaving()) is not None:
                ending = asyncio.create_task(_end_without_reader(run, is_answered, error))
                _ending.add(ending)
                ending.add_done_callback(_ending.discard)
            else:
                await end_run(run, ASYNC, error)
            raise
        await end_run(run, ASYNC, None)
    except Exception:
        for item in list_notices():
            yield item
        raise
    for item in (*list_notices(), *held):
        yield item


async def _end_without_reader(run: RunContext, is_answered: Awaitable[bool], leaving: BaseException) -> None:
    """End a run as answered if its answer is stored, and otherwise as cancelled."""
    cause: BaseException | None = leaving
    try:
        if await is_answered:
            cause = None
    finally:
        with suppress(AmendsError):  # nobody is left to catch it, and the thread's next turn is told
            await end_run(run, ASYNC, cause)
