"""Terminate the compensator if a coroutine handler blocks the event loop or ignores its cancellation.

Neither can be stopped from within the process. The first starves every other task, and the second could send a request
after its lease has expired. The process therefore exits and its supervisor restarts it. The processor notices the open
attempts when their leases expire. The watchdog runs in a thread, because the loop may be stuck.
"""

from __future__ import annotations

import faulthandler
import logging
import os
import sys
import threading
from collections.abc import Callable
from itertools import count

from amends.compensators.clock import lease_clock_ms

log = logging.getLogger(__name__)

EXIT_CODE = 70
GRACE_MS = 2_000
"""The time allowed after a lease ends for a cancelled handler to clean up, or for a busy loop to catch up."""


def end_process(reason: str) -> None:
    log.critical("terminating this compensator: %s", reason)
    faulthandler.dump_traceback(file=sys.stderr)
    os._exit(EXIT_CODE)


class WatchedDeadline:
    """A context manager that registers a deadline. It is a class because a generator costs three times as much."""

    __slots__ = ("_entry", "_number", "_open")

    def __init__(self, open: dict[int, tuple[int, str]], number: int, end_by_ms: int, what: str) -> None:
        self._open = open
        self._number = number
        self._entry = (end_by_ms, what)

    def __enter__(self) -> None:
        self._open[self._number] = self._entry

    def __exit__(self, *_: object) -> None:
        del self._open[self._number]


class LoopWatchdog:
    """Tracks the deadlines of running handlers, and calls `on_stuck` once, from its own thread, if one is missed."""

    def __init__(self, on_stuck: Callable[[str], None] = end_process, *, grace_ms: int = GRACE_MS) -> None:
        self._on_stuck = on_stuck
        self._grace_ms = grace_ms
        self._numbers = count()
        self._open: dict[int, tuple[int, str]] = {}
        self._stopped = threading.Event()
        self._thread = threading.Thread(target=self._watch, name="amends-loop-watchdog", daemon=True)
        self._thread.start()

    def watching(self, end_by_ms: int, what: str) -> WatchedDeadline:
        """Return a context manager whose block, described by `what`, must end by `end_by_ms` on the lease clock."""
        return WatchedDeadline(self._open, next(self._numbers), end_by_ms, what)

    def _watch(self) -> None:
        while not self._stopped.wait(min(0.25, self._grace_ms / 2000)):
            now_ms = lease_clock_ms()
            for end_by_ms, what in list(self._open.values()):
                if now_ms > end_by_ms + self._grace_ms:
                    late_ms = now_ms - end_by_ms
                    self._on_stuck(
                        f"{what} is still running {late_ms} ms after its lease; it or its thread cannot be stopped"
                    )
                    return

    def stop(self) -> None:
        """Stop watching, unless a handler is running: it keeps the process alive and must not outlast its lease."""
        if self._open:
            return
        self._stopped.set()
        self._thread.join()
