"""Check, before a takeover, that the ledger has the offsets that its events and the stored state refer to."""

from __future__ import annotations

from collections.abc import Collection, Iterable

from amends.kafka.consume.offset_check import open_offset_check
from amends.kafka.consume.offset_evidence import Reference
from amends.kafka.errors import LedgerReplaced
from amends.kafka.records import Record
from amends.kafka.settings import KafkaSettings
from amends.processors.model.state.header import NOT_STARTED
from amends.processors.runtime.interfaces import LedgerHoleError
from amends.processors.store import changelog


class LedgerReplacedError(LedgerHoleError):
    """The ledger is a copy with other offsets, or is not the one from which the state was built."""


def require_known_ledger(
    kafka: KafkaSettings, engine: str, partitions: Collection[int], rebuild: Collection[int]
) -> None:
    """Check the partitions of a takeover. The state of those in `rebuild` is not compared, because it is discarded.

    Raises:
        LedgerReplacedError: The offsets are not the known ones.
        KafkaFault: A broker request failed. The takeover can be retried.
    """
    if not partitions:
        return
    advice = ""
    try:
        with open_offset_check(kafka) as check:
            check.require_own_offsets(partitions)
            check.require_same_partitions(kafka.topics.changelog(engine), find_state_references)
            advice = ". To discard the state and rebuild it from this ledger, start once with --refold"
            kept = [partition for partition in partitions if partition not in rebuild]
            check.require_described_by(kafka.topics.changelog(engine), kept, find_state_references)
    except LedgerReplaced as replaced:
        raise LedgerReplacedError(f"{replaced}{advice}") from replaced


def find_state_references(records: Iterable[Record]) -> list[Reference]:
    """Return the start of each run that these changelog records leave in the state, in the order of the records."""
    headers: dict[bytes, bytes | None] = {}
    for record in records:
        if record.key is not None and changelog.is_header_key(record.key):
            headers.pop(record.key, None)
            headers[record.key] = record.value
    readable = filter(None, map(changelog.find_header, headers.values()))  # the restore reports unreadable state
    started = (header for header in readable if header.phase is not NOT_STARTED)  # an orphan event can name any offset
    return [Reference(header.workflow_id.encode(), header.started_offset) for header in started]
