"""Tell the processors, through the ledger, about a backlog, unreadable commands and the checks of undo credentials."""

from __future__ import annotations

import asyncio
import contextlib
import logging
import uuid
from collections.abc import Callable, Sequence

from amends.common.clock import wall_ms
from amends.compensators.checks.checker import Checker
from amends.compensators.service.dead_letter import WRITE_AGAIN_MS
from amends.compensators.service.dispatcher import Dispatcher
from amends.compensators.service.lane_consumer import LaneThread
from amends.kafka.errors import WriteError
from amends.kafka.produce.publisher import Publisher
from amends.kafka.records import Record
from amends.kafka.settings import KafkaSettings
from amends.schemas.attributes.lanes import REPORTED_LANE
from amends.schemas.facts import Resolution
from amends.schemas.rules.lane_reports import (
    build_busy_report,
    build_check_report,
    build_unreadable_report,
    lane_report_key,
)
from amends.schemas.serialization.codec import encode_value
from amends.schemas.serialization.headers import headers_of
from amends.schemas.undo_checks import REPORT_MS, REPORT_PARTITION

log = logging.getLogger(__name__)

BUSY_REPORT_MS = 15_000
"""How often a backlog is reported. A processor opens an incident after 60 seconds without any event."""
LAST_REPORT_S = 2


async def report_backlog(
    kafka: KafkaSettings, publisher: Publisher, instance: str, dispatcher: Dispatcher, lanes: Sequence[LaneThread]
) -> None:
    """Report to every assigned partition while commands queue or run long, until cancelled.

    Each partition's processor sees only its own events, and its commands may wait behind those of other partitions.
    """
    while True:
        await asyncio.sleep(BUSY_REPORT_MS / 1000)
        if dispatcher.waiting or dispatcher.oldest_age_ms() >= BUSY_REPORT_MS:
            reports = [(build_busy_report(lane.lane, by=instance, now_ms=wall_ms()), lane) for lane in lanes]
            await asyncio.gather(
                *(_write(kafka, publisher, report, each) for report, lane in reports for each in lane.partitions())
            )


async def report_unreadable(
    kafka: KafkaSettings, publisher: Publisher, instance: str, lane: str, record: Record, reason: str
) -> None:
    """Report a dead-lettered record, retrying until the write is acknowledged."""
    report = build_unreadable_report(lane, record.key, reason, by=instance, now_ms=wall_ms())
    while True:
        if await _write(kafka, publisher, report, record.partition):
            return
        await asyncio.sleep(WRITE_AGAIN_MS / 1000)


async def report_checks(
    kafka: KafkaSettings, publisher: Publisher, instance: str, build_checker: Callable[[], Checker]
) -> None:
    """Run the checks, and report them when a result changes and every minute. When cancelled, report the stop."""
    lanes: Sequence[str] = ()

    async def report(*, is_last: bool = False) -> None:
        for lane in lanes:
            event = build_check_report(lane, None if is_last else checker.results(lane), by=instance, now_ms=wall_ms())
            await _write(kafka, publisher, event, REPORT_PARTITION)

    try:
        checker = await asyncio.to_thread(build_checker)
        lanes = checker.lanes
        async with asyncio.TaskGroup() as group:
            group.create_task(checker.run())
            while lanes:
                with contextlib.suppress(TimeoutError):
                    await asyncio.wait_for(checker.changed.wait(), REPORT_MS / 1000)
                checker.changed.clear()
                await report()
    except Exception:  # undos go on, and the lanes count as unchecked
        log.exception("a bug in the compensator has ended the checks of its undo credentials")
    finally:
        with contextlib.suppress(TimeoutError):
            await asyncio.wait_for(report(is_last=True), LAST_REPORT_S)


async def _write(kafka: KafkaSettings, publisher: Publisher, report: Resolution, partition: int) -> bool:
    lane = report.attributes[REPORTED_LANE]
    source = f"/amends/compensators/{report.by}"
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
