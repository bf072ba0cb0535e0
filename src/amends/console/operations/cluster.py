"""Connects to the brokers without a long silence, and finds the lanes that exist there."""

from __future__ import annotations

import threading

from amends.console.cli.output import show_note
from amends.kafka.access.connection_check import ConnectionCheck, require_connection_once
from amends.kafka.access.reachability import CONNECT_S, why_unreachable
from amends.kafka.errors import ReadTimedOut
from amends.kafka.settings import KafkaSettings

SILENCE_MAX_S = CONNECT_S + 1

_reached: set[str] = set()


def connect(settings: KafkaSettings) -> None:
    """Check the connection, failing at once if nothing listens. Raises AccessRefused or ReadTimedOut."""
    servers = settings.bootstrap_servers
    notice = threading.Timer(SILENCE_MAX_S, show_note, [f"waiting for Kafka at {servers} to answer"])
    notice.start()
    try:
        if servers not in _reached and (why := why_unreachable(servers)):
            raise ReadTimedOut(why)
        _reached.add(servers)
        require_connection_once(settings)
    finally:
        notice.cancel()


def existing_topics(settings: KafkaSettings) -> set[str]:
    """Return the topics that the operator may describe. Raises AccessRefused or ReadTimedOut."""
    connect(settings)
    return set(ConnectionCheck(settings).topics())


def existing_lanes(settings: KafkaSettings) -> list[str]:
    """Return the lanes that have a dead-letter topic, whatever the operator's own settings list."""
    start = settings.topics.undo_dead_letters("")
    return sorted(name.removeprefix(start) for name in existing_topics(settings) if name.startswith(start))
