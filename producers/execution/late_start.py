"""The start of a workflow that was put off until its first side effect, because amends was down or overloaded."""

from __future__ import annotations

import threading
from collections.abc import Callable


class LateStart:
    """Runs a start once, however many calls need it at the same time.

    Args:
        admit: Raises if the workflow may not start yet. A later call asks again.
        start: Starts the workflow. If it raises, every later call gets that error.
    """

    def __init__(self, admit: Callable[[], None], start: Callable[[], None]) -> None:
        self._admit = admit
        self._start = start
        self._lock = threading.RLock()  # the start itself waits for the status, and so gets here again
        self._has_begun = False
        self._error: BaseException | None = None

    def run(self) -> None:
        """Return when the workflow has started. Blocks."""
        with self._lock:
            if self._error is not None:
                raise self._error
            if self._has_begun:
                return
            self._admit()
            self._has_begun = True
            try:
                self._start()
            except BaseException as error:
                self._error = error
                raise
