"""Keeps the undo that a model asks for apart from the side effects of the same turn."""

from __future__ import annotations

import threading
import time
from collections.abc import Iterator
from contextlib import contextmanager

UNDO_TOOL = "undo_last_request"
HEAD_START_S = 0.05
"""For "No, seat 4D", a model asks for the undo and the new seat at once, and frameworks start them in any order."""


class UndoGate:
    """Lets either any number of side effects run, or one undo. Its methods block."""

    def __init__(self) -> None:
        self._changed = threading.Condition()  # the undo holds its lock
        self._effects: set[object] = set()
        self._has_passed = False

    def enter(self, effect: object) -> None:
        if not self._has_passed:
            time.sleep(HEAD_START_S)
        with self._changed:
            self._has_passed = True
            self._effects.add(effect)

    def leave(self, effect: object) -> None:
        if effect in self._effects:  # so no undo is running, and the lock is free
            with self._changed:
                self._effects.remove(effect)
                self._changed.notify_all()

    @contextmanager
    def alone(self, within_ms: int) -> Iterator[bool]:
        """Hold back new side effects, and yield whether the running ones have ended in time."""
        with self._changed:
            yield self._changed.wait_for(lambda: not self._effects, within_ms / 1000)
