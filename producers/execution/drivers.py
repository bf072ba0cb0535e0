"""The two loops that drive every flow, by performing each effect and sending back the result. They decide nothing."""

from __future__ import annotations

import asyncio
import contextvars
import threading
from collections.abc import Awaitable, Callable, Generator
from concurrent.futures import Future, ThreadPoolExecutor
from typing import Any, Final

from amends.producers.execution.django_transactions import close_django_connections
from amends.producers.model.effects import Effect, Raised, Result, Returned


async def in_own_thread[R](function: Callable[[], R]) -> R:
    """Like `asyncio.to_thread`, for waits that would fill the application's executor while amends is down."""
    context = contextvars.copy_context()
    executor = ThreadPoolExecutor(1, "amends-wait")
    try:
        return await asyncio.get_running_loop().run_in_executor(executor, context.run, function)
    finally:
        executor.shutdown(wait=False)


def start_thread(run: Callable[[], Result], name: str) -> Future[Result]:
    """Call `run` in a thread that can be abandoned, because the process does not wait for it."""
    ended = Future[Result]()
    context = contextvars.copy_context()

    def run_and_release() -> None:
        ended.set_result(context.run(run))
        close_django_connections()

    threading.Thread(target=run_and_release, name=name, daemon=True).start()
    return ended


def drive[R](
    flow: Generator[Effect, Any, R],
    perform: Callable[[Effect], Any],
    at_once: Callable[[Effect], Any] | None = None,
) -> R:
    """Run `flow` to completion in this thread. Anything that `perform` raises, even an interrupt, is thrown into it.

    `at_once` performs an effect immediately or returns LATER, and only then is `perform` called.
    """
    answer: Any = None
    error: BaseException | None = None
    try:
        while True:
            effect = flow.send(answer) if error is None else flow.throw(error)
            answer = None
            error = None
            try:
                answer = LATER if at_once is None else at_once(effect)
                if answer is LATER:
                    answer = perform(effect)
            except BaseException as raised:
                error = raised
    except StopIteration as stop:
        return stop.value  # type: ignore[no-any-return]


async def drive_async[R](
    flow: Generator[Effect, Any, R],
    perform: Callable[[Effect], Awaitable[Any]],
    at_once: Callable[[Effect], Any],
) -> R:
    """Async version of `drive`. A cancelled or closed flow yields only immediate effects, so it never waits again."""
    answer: Any = None
    error: BaseException | None = None
    try:
        while True:
            effect = flow.send(answer) if error is None else flow.throw(error)
            answer = None
            error = None
            try:
                answer = at_once(effect)
                if answer is LATER:
                    answer = await perform(effect)
            except BaseException as raised:
                error = raised
    except StopIteration as stop:
        return stop.value  # type: ignore[no-any-return]


class Later:
    """The type of LATER, which means that an effect was not performed and must be awaited."""


LATER: Final = Later()


class End:
    """The return value of a flow that has ended."""

    __slots__ = ("value",)

    def __init__(self, value: Any) -> None:
        self.value = value


def advance[R](flow: Generator[Effect, Any, R], answer: Any, error: BaseException | None = None) -> Effect | End:
    """Send `answer` or throw `error` into `flow`, and return its next effect or its end."""
    try:
        return flow.send(answer) if error is None else flow.throw(error)
    except StopIteration as stop:
        return End(stop.value)


def unwrap_result(result: Result) -> Any:
    """Return the tool's value or raise its exception, unchanged."""
    if isinstance(result, Returned):
        return result.value
    assert isinstance(result, Raised)
    try:
        raise result.error
    finally:
        del result  # avoid a reference cycle between the exception's traceback and this frame
