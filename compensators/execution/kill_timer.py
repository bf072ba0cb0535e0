"""A kernel timer that kills this process when its handler's lease ends.

The compensator also kills a late handler, but it cannot do so while it is frozen together with its pool (by SIGSTOP, a
cgroup freezer or a suspend). On waking, a handler that was about to send would do so after the next attempt had run.
For an undo that relies on `verify`, that could mean a refund paid twice. A kernel timer fires even while the processes
are frozen.

The timer is a POSIX timer (timer_create(2)) that sends SIGKILL, which ends a stopped process and cannot be caught.
Handlers remain free to use `signal.alarm`. On platforms other than Linux, only the compensator's kill applies.

The timer does not apply to coroutines, which are only cancelled, to a handler's subprocesses, or to a virtual machine
whose clock stops with it.
"""

from __future__ import annotations

import contextlib
import ctypes
import logging
import os
import signal
import sys
from collections.abc import Iterator

from amends.compensators.clock import LEASE_CLOCK

log = logging.getLogger(__name__)

# As in Linux's <asm-generic/siginfo.h> and <linux/time.h>.
_SIGEV_SIGNAL = 0
_SIGEVENT_BYTES = 64
_TIMER_ABSTIME = 1


class _SignalEvent(ctypes.Structure):
    _fields_ = (
        ("value", ctypes.c_void_p),
        ("number", ctypes.c_int),
        ("notify", ctypes.c_int),
        ("rest", ctypes.c_byte * _SIGEVENT_BYTES),
    )


_Setting = ctypes.c_long * 4
"""A `struct itimerspec`: seconds and nanoseconds of the interval, then of the expiry. All zeros disarm the timer."""


class LeaseTimer:
    """The kill timer of a process that runs one handler at a time. A forked child does not inherit it."""

    def __init__(self) -> None:
        self._timer = ctypes.c_void_p()
        self._library: ctypes.CDLL | None = None
        if sys.platform == "linux":
            try:
                self._library = _created(self._timer)
            except OSError as error:
                log.warning("cannot create the kill timer, so a frozen handler may send after its lease: %s", error)

    @contextlib.contextmanager
    def until(self, end_by_ms: int) -> Iterator[None]:
        """Kill this process if the block is still running at `end_by_ms` on the lease clock."""
        self._set(end_by_ms)
        try:
            yield
        finally:
            self._set(0)

    def _set(self, at_ms: int) -> None:
        if self._library is not None:
            setting = _Setting(0, 0, at_ms // 1_000, at_ms % 1_000 * 1_000_000)
            self._library.timer_settime(self._timer, _TIMER_ABSTIME, setting, None)


def _created(timer: ctypes.c_void_p) -> ctypes.CDLL:
    """Create `timer`, and return the C library with which to set it. Raises OSError."""
    library = ctypes.CDLL(None, use_errno=True)
    if not hasattr(library, "timer_create"):  # glibc before 2.34
        library = ctypes.CDLL("librt.so.1", use_errno=True)
    event = _SignalEvent(number=signal.SIGKILL, notify=_SIGEV_SIGNAL)
    if library.timer_create(LEASE_CLOCK, ctypes.byref(event), ctypes.byref(timer)):
        raise OSError(ctypes.get_errno(), os.strerror(ctypes.get_errno()))
    return library
