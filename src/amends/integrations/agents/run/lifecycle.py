"""Starts and ends a run, around a block or a framework's stream.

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
from types import TracebackType
from typing import Any, Self

from amends.integrations._modes import ASYNC, SYNC, complete
from amends.integrations.agents.begin.start import start_run
from amends.integrations.agents.end.closing import end_run
from amends.integrations.agents.run.preparation import RunPreparation
from amends.integrations.agents.state.context import InRun, RunContext
from amends.tools.errors import AmendsError

_END: Any = object()
OnLeaving = Callable[[], Awaitable[bool] | None]

_ending: set[asyncio.Task[None]] = set()  # the event loop holds only weak references


class RunLifecycle(RunPreparation):
    """The part of `Run` that opens and closes its workflow."""

    def start(self) -> None:
        """Open the workflow. A new task first waits for the rollback of its thread's stopped and dead tasks.

        If the thread's task was kept open, the run continues it, and takes its `workflow_id` and `task`.

        Raises:
            AlreadyRunning: Another run owns the task.
            Rejected: The task has succeeded, or has already answered this message or pause.
            EarlierTaskOpen: Such a rollback has not finished in time, or the thread is answering another message.
            RolledBack: The run to resume has been rolled back.
            AmendsError: As on entering a `workflow`.
        """
        complete(start_run(self._context, SYNC))

    async def start_async(self) -> None:
        """Async version of `start`."""
        await start_run(self._context, ASYNC)

    def end(self, error: BaseException | None = None) -> None:
        """End the run, with the exception that the framework raised, if any. The caller re-raises that exception.

        Raises:
            RolledBack: The run has failed by its rule, or was rolled back by another party.
            AmendsError: The error that stopped the run, or `NotProtected`.
        """
        complete(end_run(self._context, SYNC, error))

    async def end_async(self, error: BaseException | None = None) -> None:
        """Async version of `end`."""
        await end_run(self._context, ASYNC, error)

    def __enter__(self) -> Self:
        self.start()
        self._scope = InRun(self._context)
        self._scope.__enter__()
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, traceback: TracebackType | None
    ) -> None:
        self._scope.__exit__(None, None, None)
        self.end(error)

    async def __aenter__(self) -> Self:
        await self.start_async()
        self._scope = InRun(self._context)
        self._scope.__enter__()
        return self

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, traceback: TracebackType | None
    ) -> None:
        self._scope.__exit__(None, None, None)
        await self.end_async(error)

    def stream[T](
        self,
        open: Callable[[], Iterable[T]],
        *,
        is_final: Callable[[T], bool] | None = None,
        is_answered: Callable[[], bool] = lambda: False,
    ) -> Generator[T]:
        """Yield the items of `open()`, starting the run at the first step.

        At an item that `is_final`, the rest is read and the run ends before anything more is yielded. Closing the
        stream earlier is a cancellation, unless a chat `is_answered` all the same.
        """

        def items() -> Generator[T]:
            yield from open()

        self.start()
        scope = InRun(self._context)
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
                if isinstance(error, GeneratorExit) and _may_finish(self._context) and is_answered():
                    with suppress(AmendsError):  # the reader has left, and the thread's next turn is told
                        self.end()
            finally:
                self.end(error)
            raise
        self.end()
        yield from held

    async def stream_async[T](
        self,
        open: Callable[[], AsyncIterable[T]],
        *,
        is_final: Callable[[T], bool] | None = None,
        on_leaving: OnLeaving | None = None,
        wrap_notice: Callable[[str], T] | None = None,
    ) -> AsyncGenerator[T]:
        """Async version of `stream`. The notice comes before the final item or the exception, where readers stop.

        Args:
            on_leaving: Is called if the reader of a chat leaves early. It returns None if the run has stopped, or else
                an awaitable that tells whether its answer was stored all the same. The run then ends in the background.
            wrap_notice: Turns a chat's notice into an item, for a server that has no place for `answering`.
        """
        run = self._context
        is_chat = run.settings.is_chat and run.outer is None

        def list_notices() -> list[T]:
            notice = self.notice if is_chat and not run.turn_message else ""
            return [wrap_notice(notice)] if wrap_notice and notice else []

        try:
            await self.start_async()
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
                    ending = asyncio.create_task(self._end_without_reader(is_answered, error))
                    _ending.add(ending)
                    ending.add_done_callback(_ending.discard)
                else:
                    await self.end_async(error)
                raise
            await self.end_async()
        except Exception:
            for item in list_notices():
                yield item
            raise
        for item in (*list_notices(), *held):
            yield item

    async def _end_without_reader(self, is_answered: Awaitable[bool], leaving: BaseException) -> None:
        """End a run as answered if its answer is stored, and otherwise as cancelled."""
        cause: BaseException | None = leaving
        try:
            if await is_answered:
                cause = None
        finally:
            with suppress(AmendsError):  # nobody is left to catch it, and the thread's next turn is told
                await self.end_async(cause)


def _may_finish(run: RunContext) -> bool:
    """Return whether a run whose reader has left may still end as answered, which blocks."""
    may_block = threading.Event()  # not if the garbage collector closes the stream
    if run.settings.is_chat and run.outer is None and (runtime := run.settings.find_runtime()):
        runtime.run_outside_collection(may_block.set)
    return may_block.is_set()
