"""Remembers the last task or call of each conversation, for frameworks that have no place to store it."""

from __future__ import annotations

import threading

_CAPACITY = 10_000
_last: dict[str, str] = {}
_lock = threading.Lock()


def get_last(thread: str | None) -> str | None:
    """Return what `swap_last_task` was last given for `thread`."""
    return _last.get(thread or "")


def swap_last_task(thread: str | None, task: str) -> str | None:
    """Note that this process started `task` in `thread`, and return the task that it started there before."""
    if thread is None:
        return None
    with _lock:
        previous = _last.pop(thread, None)
        _last[thread] = task
        if len(_last) > _CAPACITY:
            del _last[next(iter(_last))]
    return previous
