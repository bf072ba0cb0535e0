"""The sandbox's clock: real time plus everything that has been skipped."""

from __future__ import annotations

from contextlib import AbstractContextManager
from unittest.mock import patch

from amends.producers.extension import clock


class SkippingClock:
    """Runs at the normal speed, so that real waits still end, and can jump forward."""

    def __init__(self) -> None:
        self._real_elapsed_ms = clock.elapsed_ms
        self._wall_ahead_ms = clock.wall_ms() - clock.elapsed_ms()
        self._skipped_ms = 0

    def elapsed_ms(self) -> int:
        return self._real_elapsed_ms() + self._skipped_ms

    def wall_ms(self) -> int:
        return self.elapsed_ms() + self._wall_ahead_ms

    def skip_to(self, wall_ms: int) -> None:
        """Jump to `wall_ms`, unless that time has passed."""
        self._skipped_ms += max(0, wall_ms - self.wall_ms())

    def installed(self) -> AbstractContextManager[object]:
        """Return a context in which agents read this clock. The `time` module is unaffected."""
        return patch.multiple(clock, elapsed_ms=self.elapsed_ms, wall_ms=self.wall_ms)
