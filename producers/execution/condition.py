"""A condition variable that both threads and asyncio tasks can wait on."""

from __future__ import annotations

import asyncio
import contextlib
import threading
import time
from collections.abc import Callable


class SharedCondition:
    """A condition variable for threads and tasks. Call `announce` after each change, so that waiters check again."""

    def __init__(self) -> None:
        self._wakers: set[Callable[[], None]] = set()  # needs no lock: `add`, `discard` and `copy` are atomic

    def announce(self) -> None:
        """Wake all waiters. This can be called from any thread and never blocks."""
        for wake in self._wakers.copy():
            wake()

    def wait[T](self, look: Callable[[], T | None], within_ms: int) -> T | None:
        """Block until `look` returns a value other than None, and return it. Return None after `within_ms`."""
        deadline = time.monotonic() + within_ms / 1000
        unchanged = threading.Lock()  # released by each change; an `Event` would cost five times as much
        unchanged.acquire()

        def wake() -> None:
            with contextlib.suppress(RuntimeError):  # an earlier change has released it
                unchanged.release()

        self._wakers.add(wake)  # before checking, so that no change is missed
        try:
            while (found := look()) is None and (left := deadline - time.monotonic()) > 0:
                unchanged.acquire(timeout=left)
            return found
        finally:
            self._wakers.discard(wake)

    async def wait_async[T](self, look: Callable[[], T | None], within_ms: int) -> T | None:
        """Async version of `wait`."""
        if (found := look()) is not None:
            return found
        loop = asyncio.get_running_loop()
        waiter = _Waiter(loop)
        self._wakers.add(waiter.wake)
        timer = loop.call_later(within_ms / 1000, waiter.give_up)
        try:
            while not waiter.is_late:
                changed = waiter.next_change()  # before checking, so that no change is missed
                if (found := look()) is not None:
                    return found
                await changed
            return look()
        finally:
            timer.cancel()
            self._wakers.discard(waiter.wake)


class _Waiter:
    """A waiting task. `asyncio.timeout` with an `Event` would cost three times as much, and every scope waits once."""

    __slots__ = ("_changed", "_loop", "is_late")

    def __init__(self, loop: asyncio.AbstractEventLoop) -> None:
        self.is_late = False
        self._loop = loop
        self._changed: asyncio.Future[None] = loop.create_future()

    def next_change(self) -> asyncio.Future[None]:
        """Return a future that completes at the next change. Call this in the event loop."""
        if self._changed.done():
            self._changed = self._loop.create_future()
        return self._changed

    def wake(self) -> None:
        """Signal a change. This can be called from any thread."""
        with contextlib.suppress(RuntimeError):  # the loop may have been closed
            self._loop.call_soon_threadsafe(self._change)

    def give_up(self) -> None:
        """Signal the timeout. Call this in the event loop."""
        self.is_late = True
        self._change()

    def _change(self) -> None:
        if not self._changed.done():
            self._changed.set_result(None)
