"""Remembers this process's last task in each recent conversation, for frameworks that have no place to store it."""

from __future__ import annotations

import threading

_CAPACITY = 10_000
_last: dict[str, str] = {}
_lock = threading.Lock()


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
