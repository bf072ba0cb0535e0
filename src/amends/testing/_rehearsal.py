"""`rehearse`: tries a job under each fault, and judges its contracts by the services' data."""

from __future__ import annotations

import asyncio
import logging
import sys
import threading
from collections.abc import Callable, Collection, Iterator, Sequence
from contextlib import contextmanager
from contextvars import ContextVar
from typing import Any

from amends.testing._network import patched_sockets
from amends.testing._table import Table
from amends.testing._trial import Program
from amends.tools.definition.durations import Duration, duration_ms

_test_loop: ContextVar[asyncio.AbstractEventLoop | None] = ContextVar("amends_test_loop", default=None)


def rehearse(
    job: Callable[[], object],
    *,
    world: Callable[[], object],
    reset: Callable[[], object],
    edit: Callable[[], object] | None = None,
    accept: Collection[str] = (),
    modules: Sequence[str] = (),
    timeout: Duration = "2m",
    **sandbox: Any,
) -> str:
    """Run a job once for each fault at each of its calls, and check that a rollback restores the services' data.

    The real tools and undos run, so use test servers. The table of results is printed as it grows, and returned. Each
    function may be `async`, and runs outside the test's thread.

    Args:
        job: Runs your workflow or protected agent to its success, with the same calls each time.
        world: Returns the data that a rollback must restore, without timestamps and other traces. A list's order is
            ignored, and its rows are matched by `id`, `_id` or their first field. It also runs while a tool waits for
            its response, so it must open its own connection.
        reset: Restores the test data before each trial.
        edit: Changes what the job has written, as a colleague would.
        accept: The tools that may need an operator, or whose effect `world` cannot show.
        modules: The modules and files that your compensator loads. With them, handlers also run in another process.
        timeout: The time limit of each trial.
        sandbox: Keyword arguments for `Sandbox`.

    Raises:
        AssertionError: The data is wrong, an operator is needed, or `world` does not show a change.
    """
    __tracebackhide__ = True
    if isinstance(accept, str) or isinstance(modules, str):
        raise TypeError("`accept` and `modules` take lists of names")
    with _event_loop() as loop, _quiet_log(), patched_sockets():
        program = Program(job, world, reset, edit, modules, sandbox, duration_ms(timeout) / 1000, loop)
        table = Table(program, accept)
        text = ""
        for part in table.run():
            print(part, end="", file=sys.stderr, flush=True)
            text += part
    if table.findings:
        raise AssertionError("\n".join(["the rehearsal has failed.", text, *table.findings.values()]))
    return text


async def rehearse_async(job: Callable[[], object], **options: Any) -> str:
    """Like `rehearse`. All coroutines except that of `world` run on the test's event loop."""
    token = _test_loop.set(asyncio.get_running_loop())
    try:
        return await asyncio.to_thread(rehearse, job, **options)
    finally:
        _test_loop.reset(token)


@contextmanager
def _event_loop() -> Iterator[asyncio.AbstractEventLoop]:
    if loop := _test_loop.get():
        yield loop
        return
    runner = asyncio.Runner(loop_factory=asyncio.SelectorEventLoop)  # uvloop bypasses Python's sockets
    loop = runner.get_loop()
    stop = asyncio.Event()

    def serve() -> None:
        with runner:
            runner.run(stop.wait())

    threading.Thread(target=serve, daemon=True).start()
    try:
        yield loop
    finally:
        loop.call_soon_threadsafe(stop.set)


@contextmanager
def _quiet_log() -> Iterator[None]:
    """Keep the warnings about injected faults from burying the table."""
    logger = logging.getLogger("amends")
    level = logger.level
    logger.setLevel(logging.CRITICAL)
    try:
        yield
    finally:
        logger.setLevel(level)
