"""Decides when a new gateway may take requests.

A gateway is an agent, so it refuses tasks while their processor is older. One `helm upgrade` replaces both, and this
check keeps the old gateways in service until the processors are new.
"""

from __future__ import annotations

import threading
from contextlib import suppress

from amends.common.errors import SettingsWrong
from amends.kafka.errors import KafkaFault
from amends.kafka.settings import KafkaSettings
from amends.kafka.signing.processors import ask_processors
from amends.schemas.rules.versions import is_from_older_processor

ANSWER_S = 3.0


class Readiness:
    """Asks the processors until all of them are new.

    Silence changes no verdict. The first verdict is "ready", because agents can still talk during an outage.
    """

    def __init__(self, kafka: KafkaSettings) -> None:
        self._kafka = kafka
        self._lock = threading.Lock()
        self._older: dict[int, bool] = {}  # by partition, as of its last answer

    def why_unready(self) -> str:
        """Return the reason, or "" if the gateway is ready. Blocks."""
        with self._lock:
            if len(self._older) < self._kafka.partitions or any(self._older.values()):
                self._ask()
            return "a processor runs an older release than this gateway" if any(self._older.values()) else ""

    def _ask(self) -> None:
        with suppress(KafkaFault, SettingsWrong):
            for partition, answer in ask_processors(self._kafka, ANSWER_S).items():
                if answer is not None:
                    self._older[partition] = is_from_older_processor(dict(answer.headers))
