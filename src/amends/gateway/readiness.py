"""Decides when a new gateway may take requests.

A gateway is an agent, so it refuses tasks while their processor is older. One `helm upgrade` replaces both, and this
check keeps the old gateways in service until the processors are new.
"""

from __future__ import annotations

import threading

from amends.common.errors import SettingsWrong
from amends.kafka.errors import KafkaFault
from amends.kafka.settings import KafkaSettings
from amends.kafka.signing.processors import ask_processors
from amends.schemas.rules.versions import is_from_older_processor

ANSWER_S = 3.0


class Readiness:
    """Once it is ready it stays so. An outage does not make it unready, because agents can then still talk."""

    def __init__(self, kafka: KafkaSettings) -> None:
        self._kafka = kafka
        self._lock = threading.Lock()
        self._is_ready = False

    def why_unready(self) -> str:
        """Return the reason, or "" if the gateway is ready. Blocks."""
        with self._lock:
            self._is_ready = self._is_ready or not self._has_older_processor()
        return "" if self._is_ready else "a processor runs an older release than this gateway"

    def _has_older_processor(self) -> bool:
        try:
            answers = ask_processors(self._kafka, ANSWER_S).values()
        except (KafkaFault, SettingsWrong):
            return False
        return any(is_from_older_processor(dict(answer.headers)) for answer in answers if answer is not None)
