"""Read what the compensators have recently reported about their undo credentials, without a console."""

from __future__ import annotations

import contextlib
from collections.abc import Iterator

from amends.common.clock import wall_ms
from amends.kafka.consume.base import REQUEST_MS
from amends.kafka.consume.partition_reader import PartitionReader
from amends.kafka.records import Record, TopicPartition
from amends.kafka.settings import KafkaSettings
from amends.schemas.attributes.lanes import FAILURES
from amends.schemas.commands import Incident, IncidentState
from amends.schemas.keys import partition_for
from amends.schemas.rules.lane_reports import LANE_REPORT_PREFIX, check_incident_id, parse_check_report
from amends.schemas.serialization.codec import UnreadableRecord, decode, decode_as
from amends.schemas.undo_checks import (
    FORGOTTEN_MS,
    LIVE_MS,
    REPORT_PARTITION,
    Reports,
    UndoCheck,
    combine_reports,
    parse_reports,
    with_report,
)


def read_failed_checks(kafka: KafkaSettings, lane: str) -> tuple[UndoCheck, ...]:
    """Return the results in a lane's open incident. That reads far less than the reports do. Raises KafkaFault."""
    key = check_incident_id(lane).encode()
    topic = kafka.topics.incidents
    now_ms = wall_ms()
    found: list[Incident] = []
    with PartitionReader(kafka) as reader:
        tp = TopicPartition(topic, partition_for(key, reader.partitions_of(topic)))
        for record in _read_since(reader, tp, now_ms - FORGOTTEN_MS):
            if record.key == key and record.value:
                with contextlib.suppress(UnreadableRecord):
                    found.append(decode_as(Incident, record.value, record))
    latest = max(found, key=lambda each: (each.folded_to, each.state is not IncidentState.OPEN), default=None)
    return () if latest is None else combine_reports(parse_reports(latest.attributes.get(FAILURES, "")), now_ms)


def read_check_reports(kafka: KafkaSettings, now_ms: int) -> dict[str, Reports]:
    """Return the reports of the running compensators, by lane. Raises KafkaFault."""
    lanes: dict[str, Reports] = {}
    with PartitionReader(kafka) as reader:
        for record in _read_since(reader, TopicPartition(kafka.topics.ledger, REPORT_PARTITION), now_ms - LIVE_MS):
            if record.key is not None and record.key.startswith(LANE_REPORT_PREFIX):
                with contextlib.suppress(UnreadableRecord):
                    if found := parse_check_report(decode(record.value, record), record.key, record.appended_at_ms):
                        lanes[found.lane] = with_report(lanes.get(found.lane, {}), found.by, found.report)
    return lanes


def _read_since(reader: PartitionReader, tp: TopicPartition, at_ms: int) -> Iterator[Record]:
    start = reader.offset_at(tp, at_ms)
    for batch in reader.read({tp: start}, reader.ends(tp.topic, [tp.partition]), idle_max_ms=REQUEST_MS):
        yield from batch
