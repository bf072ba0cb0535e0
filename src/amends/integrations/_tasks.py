"""Remembers what this process last saw in each conversation, for frameworks that have no place to store it.

A value is a short text, such as the id of a task or of a call. The oldest keys are forgotten.
"""

from __future__ import annotations

import threading

_CAPACITY = 30_000
_last: dict[str, str] = {}
_lock = threading.Lock()


def get_last(key: str | None) -> str | None:
    """Return what `swap_last` was last given for `key`."""
    return _last.get(key or "")


def swap_last(key: str | None, value: str) -> str | None:
    """Remember a value, and return the one that it replaces."""
    if key is None:
        return None
    with _lock:
        previous = _last.pop(key, None)
        _last[key] = value
        if len(_last) > _CAPACITY:
            del _last[next(iter(_last))]
    return previous
