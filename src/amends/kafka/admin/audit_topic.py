"""Describe the optional audit topic's problems, for the console, `amends topics check` and `amends doctor`."""

from __future__ import annotations

from amends.kafka.consume.partition_reader import PartitionReader
from amends.kafka.errors import AccessRefused, TopicsWrong
from amends.kafka.records import TopicPartition
from amends.kafka.settings import KafkaSettings
from amends.schemas.topics import HOUR_MS

COVERAGE_EVERY_MS = HOUR_MS
"""A running console writes to the audit topic at least this often."""


def missing_audit_topic(settings: KafkaSettings) -> str:
    """Return the message for an audit topic that this client cannot see."""
    return (
        f"topic {settings.topics.audit} is missing, or this client has no ACL on it. Run `amends topics create`, and "
        "grant the ACLs that `amends acls` prints"
    )


def find_audit_backlog(settings: KafkaSettings, now_ms: int) -> str:
    """Return a warning if the ledger has had events for hours that no console has seen. Raises KafkaFault."""
    audit = TopicPartition(settings.topics.audit, 0)
    ledger = settings.topics.ledger
    with PartitionReader(settings) as reader:
        try:
            oldest, end = reader.watermarks(audit)
            batches = list(reader.read({audit: end - 1}, {audit: end})) if oldest < end else []
        except (AccessRefused, TopicsWrong) as error:
            return f"not checked on {audit.topic}: {error}"
        written_ms = batches[-1][-1].appended_at_ms if batches else 0
        due_ms = now_ms - 2 * COVERAGE_EVERY_MS
        partitions = (TopicPartition(ledger, number) for number in range(reader.partitions_of(ledger)))
        if written_ms >= due_ms or all(
            reader.offset_at(p, written_ms) == reader.offset_at(p, due_ms) for p in partitions
        ):
            return ""
    return (
        f"no console has written to {audit.topic} for over two hours, so new audit entries and report data will expire "
        "with the ledger. Run `amends console`. If one runs, its overview page says why it cannot write"
    )


def explain_unkept_audit(cause: str) -> str:
    """Return what follows from a problem with the audit topic."""
    return (
        f"The audit topic is not in use: {cause.rstrip('.')}. Until this is fixed, a rebuild of the console loses the "
        "audit entries and report data that have left the ledger."
    )
