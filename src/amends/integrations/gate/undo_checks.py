"""The part of the lane check that asks whether the compensators' own credentials work for a workflow's tools.

Each compensator runs the `undo_credentials` check of the modules and contract files that it was started with, at its
start and every five minutes (`AMENDS_COMPENSATOR__UNDO_CHECK_MS`), in a separate process. The lanes page and `amends
doctor` show each tool's result:

| Result | Meaning |
|---|---|
| `passed` | The check succeeded on every compensator that runs it. |
| `failed` | On some compensator it was refused twice in a row, or has had no answer for ten minutes. |
| `unknown` | It timed out, crashed, or met a server error or a rate limit. It runs again every minute. |
| `unchecked` | There is no check, or it needs a call's arguments, a `Plan` or a connection that only agents have. |

A failure opens one `undo_check_failed` incident for the lane, and fails the `lane` check of workflows that use the
tool. Both end when the check passes, also on a compensator that has replaced the failing one, or when no check has
confirmed the failure for up to 15 minutes. A gate without a console needs the ACL `Read` on the incidents topic for
this, and otherwise only logs a warning.
"""

from __future__ import annotations

import logging
import threading
import time

from amends.common.threads import join_within
from amends.kafka.consume.recent_checks import read_failed_checks
from amends.kafka.errors import AccessRefused, KafkaFault
from amends.kafka.settings import KafkaSettings
from amends.schemas.undo_checks import LIVE_MS, UndoCheck
from amends.tools.calling.exemption import exempt

logger = logging.getLogger(__name__)

ASK_AGAIN_S = 60.0
"""How long a process does without the incidents topic after it was refused, and how often it repeats a warning."""


class IncidentReader:
    """Reads a lane's failed checks from Kafka in the background. It has no lock that a fork could copy.

    A read that is slow or refused does not fail the gate, because an installation may lack the ACL. The last result
    is used instead while it is recent, and a late one serves the next workflow.
    """

    def __init__(self, kafka: KafkaSettings, lane: str) -> None:
        self._kafka = kafka
        self._lane = lane
        self._checks: tuple[UndoCheck, ...] = ()
        self._thread: threading.Thread | None = None
        self._read_at = self._read_from = self._warn_from = float("-inf")

    def start(self) -> None:
        if (self._thread is None or not self._thread.is_alive()) and time.monotonic() >= self._read_from:
            thread = threading.Thread(target=self._read, name="amends-check", daemon=True)
            thread.start()
            self._thread = thread

    def result(self, deadline: float) -> tuple[UndoCheck, ...]:
        """Return the failed checks, after waiting for the read until the monotonic time `deadline`."""
        if (thread := self._thread) is not None:
            join_within(thread, max(0, deadline - time.monotonic()))
            if thread.is_alive():
                self._warn("Kafka has not answered in time. Raise the gate's `within`, or set AMENDS_CONSOLE__URL")
        return self._checks if time.monotonic() - self._read_at <= LIVE_MS / 1000 else ()

    def _read(self) -> None:
        try:
            with exempt():
                self._checks = read_failed_checks(self._kafka, self._lane)
                self._read_at = time.monotonic()
        except AccessRefused:
            self._checks = ()
            self._read_from = time.monotonic() + ASK_AGAIN_S
            topic = self._kafka.topics.incidents
            self._warn(f"grant this agent the ACL Read on the topic {topic}, or set AMENDS_CONSOLE__URL")
        except KafkaFault as fault:
            self._warn(str(fault))

    def _warn(self, why: str) -> None:
        if time.monotonic() >= self._warn_from:
            self._warn_from = time.monotonic() + ASK_AGAIN_S
            logger.warning("the gate cannot tell whether the undo credentials of lane %s work: %s", self._lane, why)


_readers: dict[tuple[str, str, str], IncidentReader] = {}


def start_reading(kafka: KafkaSettings, lane: str) -> IncidentReader:
    """Return this process's reader for a lane, which has started a read unless one is running."""
    reader = _readers.setdefault((kafka.bootstrap_servers, kafka.topics.incidents, lane), IncidentReader(kafka, lane))
    reader.start()
    return reader
