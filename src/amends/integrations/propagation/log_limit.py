"""Warnings that any client can cause, and that are therefore logged at a limited rate."""

from __future__ import annotations

import logging

from amends.producers.extension import clock

logger = logging.getLogger("amends.integrations.propagation")

EVERY_MS = 60_000


class RateLimitedWarnings:
    """Logs each kind of warning once a minute, with the number of repeats. Kinds must come from a fixed set."""

    def __init__(self) -> None:
        self._kinds: dict[str, tuple[int, int]] = {}  # kind -> when it is next logged, and the repeats so far

    def warn(self, kind: str, message: str) -> None:
        now_ms = clock.elapsed_ms()
        due_ms, repeats = self._kinds.get(kind, (now_ms, 0))
        if now_ms < due_ms:
            self._kinds[kind] = due_ms, repeats + 1
            return
        self._kinds[kind] = now_ms + EVERY_MS, 0
        logger.warning("%s%s", message, f" ({repeats} more since the last warning)" if repeats else "")
