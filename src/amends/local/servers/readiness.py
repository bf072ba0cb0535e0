"""Readiness checks that speak just enough of the Kafka and Redis protocols to need no client library."""

from __future__ import annotations

import socket
import struct
import time
from collections.abc import Callable

from amends.kafka.access.listener_probe import receive_exactly

ANSWER_S = 1
METADATA = 3
METADATA_VERSION = 1


def kafka_answers(host: str, port: int) -> bool:
    """Return whether a Kafka broker answers and reports at least one live broker."""
    return kafka_brokers(host, port) > 0


def kafka_brokers(host: str, port: int) -> int:
    """Return the number of live brokers that this broker reports (Metadata v1), or 0 if it does not answer."""
    client = b"amends-local"
    no_topics = struct.pack(">i", 0)
    body = struct.pack(">hhih", METADATA, METADATA_VERSION, 1, len(client)) + client + no_topics
    try:
        with socket.create_connection((host, port), timeout=ANSWER_S) as connection:
            connection.sendall(struct.pack(">i", len(body)) + body)
            size, _correlation, brokers = struct.unpack(">iii", receive_exactly(connection, 12))
    except OSError:
        return 0
    return int(brokers) if size > 8 else 0


def redis_answers(host: str, port: int) -> bool:
    """Return whether Redis answers PING with PONG, which it does not while loading its data."""
    try:
        with socket.create_connection((host, port), timeout=ANSWER_S) as connection:
            connection.sendall(b"*1\r\n$4\r\nPING\r\n")
            return receive_exactly(connection, 7) == b"+PONG\r\n"
    except OSError:
        return False


def answers(port: int) -> bool:
    """Return whether a local port accepts connections."""
    try:
        with socket.create_connection(("127.0.0.1", port), timeout=ANSWER_S):
            return True
    except OSError:
        return False


def wait_for(
    ready: Callable[[], bool], *, alive: Callable[[], bool] = lambda: True, deadline_ms: int, every_ms: int = 20
) -> bool:
    """Poll until `ready` is true and return True. Return False if `alive` turns false or the deadline passes."""
    end = time.monotonic() + deadline_ms / 1000
    while time.monotonic() < end:
        if ready():
            return True
        if not alive():
            return False
        time.sleep(every_ms / 1000)
    return False
