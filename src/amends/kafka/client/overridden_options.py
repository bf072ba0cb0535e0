"""Warn about client options that are harmless but that amends overrides, and name the setting to use instead."""

from __future__ import annotations

import functools
import logging
from collections.abc import Iterable, Mapping

logger = logging.getLogger("amends.kafka.settings")

_SESSION = "AMENDS_PROCESSOR__SESSION_TIMEOUT_MS and AMENDS_COMPENSATOR__SESSION_TIMEOUT_MS"

IGNORED_OPTIONS: Mapping[str, str] = {
    "session.timeout.ms": f"set {_SESSION} instead",
    "heartbeat.interval.ms": f"the interval follows from {_SESSION}",
    "max.poll.interval.ms": "set AMENDS_PROCESSOR__STALL_MS and AMENDS_COMPENSATOR__STALL_MS instead",
    "transaction.timeout.ms": "the timeout is AMENDS_PROCESSOR__SESSION_TIMEOUT_MS, and at least 10 seconds",
    "queue.buffering.max.messages": "amends sizes each publisher's queue; limit it in bytes with "
    "AMENDS_KAFKA__QUEUE_BUFFERING_MAX_KBYTES",
}
"""Options that have no effect on any client, and what to do instead."""

PARTLY_IGNORED_OPTIONS: Mapping[str, str] = {
    "retry.backoff.ms": "the processor's checkpoints, each of which would wait that long",
    "retry.backoff.max.ms": "the processor's checkpoints, each of which would wait that long",
    "fetch.wait.max.ms": "readers that seek, because every seek would wait that long",
}
"""Options that some clients override, and which clients those are."""


def warn_about_overridden(names: Iterable[str]) -> None:
    """Log a warning for each of these options that amends overrides, once per process."""
    for name in names:
        _warn_once(name)


@functools.cache
def _warn_once(name: str) -> None:
    variable = f"AMENDS_KAFKA__{name.upper().replace('.', '_')}"
    if name in IGNORED_OPTIONS:
        logger.warning("the Kafka option %s (%s) has no effect: %s", name, variable, IGNORED_OPTIONS[name])
    elif name in PARTLY_IGNORED_OPTIONS:
        logger.warning("the Kafka option %s (%s) does not apply to %s", name, variable, PARTLY_IGNORED_OPTIONS[name])
