"""Tell the processors, through the ledger, about a backlog and about unreadable commands.

Nothing is written while `RECORDS_OF` names 0.2.0 or older, whose processors would dead-letter these records.
"""

from __future__ import annotations

import asyncio
import logging
import time
import uuid
from collections.abc import Sequence

from amends.compensators.service.dead_letter import WRITE_AGAIN_MS
from amends.compensators.service.dispatcher import Dispatcher
from amends.compensators.service.lane_consumer import LaneThread
from amends.kafka.errors import WriteError
from amends.kafka.produce.publisher import Publisher
from amends.kafka.records import Record
from amends.kafka.settings import KafkaSettings
from amends.schemas.facts import Resolution
from amends.schemas.rules.lane_reports import REPORTED_LANE, build_busy_report, build_unreadable_report, lane_report_key
from amends.schemas.serialization.codec import encode_value
from amends.schemas.serialization.headers import headers_of

log = logging.getLogger(__name__)

BUSY_REPORT_MS = 15_000
"""How often a backlog is reported. A processor opens an incident after 60 seconds without any event."""


async def report_backlog(
    kafka: KafkaSettings, publisher: Publisher, instance: str, dispatcher: Dispatcher, lanes: Sequence[LaneThread]
) -> None:
    """Report to every assigned partition while commands queue or run long, until cancelled.

    Each partition's processor sees only its own events, and its commands may wait behind those of other partitions.
    """
    while not kafka.is_beside_0_2:
        await asyncio.sleep(BUSY_REPORT_MS / 1000)
        if dispatcher.waiting or dispatcher.oldest_age_ms() >= BUSY_REPORT_MS:
            reports = [(build_busy_report(lane.lane, by=instance, now_ms=_now_ms()), lane) for lane in lanes]
            await asyncio.gather(
                *(_write(kafka, publisher, report, each) for report, lane in reports for each in lane.partitions())
            )


async def report_unreadable(
    kafka: KafkaSettings, publisher: Publisher, instance: str, lane: str, record: Record, reason: str
) -> None:
    """Report a dead-lettered record, retrying until the write is acknowledged."""
    report = build_unreadable_report(lane, record.key, reason, by=instance, now_ms=_now_ms())
    while not kafka.is_beside_0_2:
        if await _write(kafka, publisher, report, record.partition):
            return
        await asyncio.sleep(WRITE_AGAIN_MS / 1000)


async def _write(kafka: KafkaSettings, publisher: Publisher, report: Resolution, partition: int) -> bool:
    lane, source = report.attributes[REPORTED_LANE], f"/amends/compensators/{report.by}"
    try:
        await publisher.publish(
            kafka.topics.ledger,
            key=lane_report_key(lane),
            value=encode_value(report),
            headers=headers_of(report, source=source, event_id=uuid.uuid4().hex, time_ms=report.timestamp_ms),
            partition=partition,
        )
    except WriteError as error:
        log.warning("could not write a report on lane %s to the ledger: %s", lane, error)
        return False
    return True


def _now_ms() -> int:
    return time.time_ns() // 1_000_000
