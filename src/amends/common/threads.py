"""Waits for a thread, also in a process in which eventlet has replaced threads with greenlets."""

from __future__ import annotations

import sys
import threading
import time

_POLL_S = 0.002


def join_within(thread: threading.Thread, timeout_s: float) -> None:
    """Like `thread.join(timeout_s)`, which under eventlet raises a `BaseException` when the time has passed."""
    patcher = sys.modules.get("eventlet.patcher")
    if patcher is None or not patcher.is_monkey_patched("thread"):
        thread.join(timeout_s)
        return
    deadline = time.monotonic() + timeout_s
    while thread.is_alive() and time.monotonic() < deadline:  # catching that error could hide the caller's own timeout
        time.sleep(_POLL_S)
