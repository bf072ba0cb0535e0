"""Track the threads that coroutine handlers start with `asyncio.to_thread`.

Cancelling a handler does not stop its threads. A thread that sent a request after its attempt had ended could overlap
the next attempt, so an attempt ends only when its threads have. If a thread outlasts the lease, `watchdog.py`
terminates the compensator.
"""

from __future__ import annotations

import asyncio
import contextlib
import socket
from collections.abc import Callable
from concurrent.futures import Future, ThreadPoolExecutor
from contextvars import Context, ContextVar, copy_context
from typing import Any

_started: ContextVar[list[Future[Any]] | None] = ContextVar("amends_handler_threads", default=None)


class TrackingExecutor(ThreadPoolExecutor):
    """A default executor that records which handler submitted each job."""

    def submit[**P, T](self, fn: Callable[P, T], /, *args: P.args, **kwargs: P.kwargs) -> Future[T]:
        future = super().submit(fn, *args, **kwargs)
        started = _started.get()
        # DNS lookups have no side effects
        if started is not None and fn not in (socket.getaddrinfo, socket.getnameinfo):
            started[:] = [*(other for other in started if not other.done()), future]
        return future


def tracking_context(started: list[Future[Any]]) -> Context:
    """Return a context for a handler's task, in which thread jobs of the task and its subtasks go into `started`."""
    context = copy_context()
    context.run(_started.set, started)
    return context


async def wait_for_threads(started: list[Future[Any]]) -> None:
    """Wait until all the thread jobs have finished. Cancellation is ignored, because it would not stop them."""
    while running := [asyncio.wrap_future(future) for future in started if not future.done()]:
        with contextlib.suppress(asyncio.CancelledError):
            await asyncio.gather(*running, return_exceptions=True)
