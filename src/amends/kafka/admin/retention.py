"""Find out how long the ledger really keeps its records. The setting is only the minimum that amends accepts."""

from __future__ import annotations

from amends.kafka.access.connection_check import ConnectionCheck
from amends.kafka.admin.topics import describe_ledger_retention_ms
from amends.kafka.settings import KafkaSettings


def read_ledger_retention_ms(settings: KafkaSettings) -> int | None:
    """Return the ledger's `retention.ms`, which may be `FOREVER_MS`, or None if it cannot be known.

    Raises:
        KafkaFault: No broker responded, or the client lacks the DescribeConfigs ACL.
    """
    if settings.topic_check == "trust":
        return None
    return describe_ledger_retention_ms(ConnectionCheck(settings).admin, settings)


def read_expiry_ms(settings: KafkaSettings) -> int:
    """Return the age at which other stores delete users' data: never before the ledger does. Raises KafkaFault."""
    return max(settings.ledger_retention_ms, read_ledger_retention_ms(settings) or 0)
