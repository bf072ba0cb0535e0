"""Chooses the backend of an operator command."""

from __future__ import annotations

import os
from contextlib import closing

from amends.common.config.loader import load_settings, usable_dev_server
from amends.console.client.api_backend import ApiBackend
from amends.console.client.http import ApiConnection
from amends.console.client.interface import Backend
from amends.console.client.kafka_backend import KafkaBackend
from amends.console.operations.cluster import connect
from amends.console.operations.read_topics import kafka_settings
from amends.console.settings import SECTION, ConsoleSettings
from amends.kafka.consume.offset_check import OffsetGuard
from amends.kafka.errors import LedgerReplaced


def open_backend(kafka: str | None, *, any_offsets: bool = False, dev_console: bool = False) -> closing[Backend]:
    """Return the API of the configured console, or else Kafka. `--kafka` always selects Kafka.

    Args:
        any_offsets: The command only prints records, so it also works on a ledger whose offsets have changed.
        dev_console: Beside `amends up`, use its console.

    Raises:
        SettingsWrong, KafkaFault.
    """
    if console := find_console(kafka, dev_console=dev_console):
        return closing(console)
    cluster = kafka_settings(kafka)
    if not any_offsets:
        connect(cluster)
        if problem := OffsetGuard(cluster).find_problem():
            raise LedgerReplaced(problem)
    return closing(KafkaBackend(cluster))


def find_console(kafka: str | None, *, dev_console: bool) -> ApiBackend | None:
    """Return the console that `open_backend` would use, if any."""
    if kafka is not None:
        return None
    settings = load_settings(ConsoleSettings, SECTION)
    if settings.url is not None:
        return ApiBackend(ApiConnection(settings.url, settings.token))
    server = usable_dev_server(os.environ) if dev_console else None
    if server is not None and (url := server.read_console_url()):
        kafka_settings(None)  # refuses a topic prefix that is not this server's
        return ApiBackend(ApiConnection(url, settings.token))
    return None
