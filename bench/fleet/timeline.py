"""Virtual time for blocking code. Each task has a thread, but only one runs at a time, so a day is repeatable."""

from __future__ import annotations

import heapq
import itertools
import threading
from collections.abc import Callable
from queue import Empty, SimpleQueue

STUCK_AFTER_S = 120


class Timeline:
    def __init__(self) -> None:
        self.now_ms = 0
        self._due: list[tuple[int, int, Callable[[], None]]] = []
        self._order = itertools.count()
        self._yielded: SimpleQueue[BaseException | None] = SimpleQueue()

    def start_at(self, at_ms: int, task: Callable[[], None]) -> None:
        thread = threading.Thread(target=self._run_task, args=[task], daemon=True)
        heapq.heappush(self._due, (at_ms, next(self._order), thread.start))

    def sleep(self, duration_ms: int) -> None:
        """Suspend the calling task, and let the others run."""
        woken = threading.Event()
        heapq.heappush(self._due, (self.now_ms + duration_ms, next(self._order), woken.set))
        self._yielded.put(None)
        woken.wait()

    def run(self, work_until: Callable[[int], None]) -> None:
        """Run every task to its end. `work_until` does the background work before each turn."""
        while self._due:
            at_ms, _, resume = heapq.heappop(self._due)
            work_until(at_ms)
            self.now_ms = at_ms
            resume()
            try:
                error = self._yielded.get(timeout=STUCK_AFTER_S)
            except Empty:
                raise TimeoutError("a task waits in real time; make that wait call Timeline.sleep") from None
            if error is not None:
                raise error

    def _run_task(self, task: Callable[[], None]) -> None:
        try:
            task()
        except BaseException as error:
            self._yielded.put(error)
        else:
            self._yielded.put(None)
