"""Allow for listings that show a new resource only after a delay, so that "not found" is not taken for "deleted".

EC2 lists a new resource only after a delay, so an undo waits until 15 seconds after the call before it takes "not
found" for "already deleted". The contracts are tested against moto, which has no such delays, and not against AWS.
"""

from __future__ import annotations

import time
from collections.abc import Callable
from typing import Any

from amends.tools import Step

DELAY_S = 15.0
REMOVAL_DELAY_S = 3.0


def note_time(**image: Any) -> dict[str, Any]:
    """Return a before-image with the time of the call, which `read_settled` needs."""
    return {**image, "at": time.time()}


def read_settled[T](step: Step, read: Callable[[], T], is_complete: Callable[[T], bool] = bool) -> T:
    """Repeat `read` until it shows what the call created, or until the call is too old for a delay to explain that."""
    deadline = time.monotonic() + min(DELAY_S, step.captured["at"] + DELAY_S - time.time())
    while not is_complete(found := read()) and time.monotonic() < deadline:
        time.sleep(1)
    return found


def read_confirmed[T](read: Callable[[], T]) -> T:
    """Repeat `read` for a short time while it finds something, because that may just have been removed."""
    deadline = time.monotonic() + REMOVAL_DELAY_S
    while (found := read()) and time.monotonic() < deadline:
        time.sleep(1)
    return found
