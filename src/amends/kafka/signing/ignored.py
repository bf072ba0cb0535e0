"""Log and count the decisions that a process ignores.

An ignored decision has no effect. The processor logs it, counts it in `amends_processor_unverified_decisions_total`,
and opens one `unverified_decision` incident per partition, with the count and the latest offset, name and reason. If
the decision was real, run `amends keys show` with that operator's settings and check their clock. If it was not, also
review the writer's workflows.

The audit trail follows the processors: a decision that they applied before they had the new trust file shows as
applied, with a note. The trail shows a decision that they ignored as rejected even if the console has no trust file. If
the console does not accept a signature and cannot tell what the processor did, the outcome is `unverified`: check the
external service.
"""

from __future__ import annotations

import logging
import threading
import time

from amends.schemas.signing.decisions import OperatorEvent, describe_decision

log = logging.getLogger(__name__)

LINES_PER_MINUTE_MAX = 20


class IgnoredDecisions:
    """Counts every ignored decision, and logs a limited number so that a ledger writer cannot flood the log."""

    def __init__(self) -> None:
        self.count = 0
        self._lock = threading.Lock()
        self._minute = 0
        self._lines = 0

    def report(self, event: OperatorEvent, partition: int, offset: int, why: str) -> None:
        with self._lock:
            self.count += 1
            minute = int(time.monotonic() // 60)
            self._lines = lines = self._lines + 1 if minute == self._minute else 1
            self._minute = minute
        if lines <= LINES_PER_MINUTE_MAX:
            last = "; further ones in this minute are not logged" if lines == LINES_PER_MINUTE_MAX else ""
            log.warning(
                "ignored %s at ledger offset %d:%d: %s%s", describe_decision(event), partition, offset, why, last
            )


ignored_decisions = IgnoredDecisions()
"""The decisions that this process has ignored."""
