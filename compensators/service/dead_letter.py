"""Copy unreadable commands, byte for byte, to the lane's dead-letter topic, with the headers of KIP-1191."""

from __future__ import annotations

import asyncio
import contextlib
import logging

from amends.common.clock import wall_ms
from amends.kafka.errors import WriteError
from amends.kafka.produce.dead_letters import compressed_dead_letter_settings, is_large
from amends.kafka.produce.publisher import Publisher
from amends.kafka.records import Headers, Record
from amends.kafka.settings import KafkaSettings

log = logging.getLogger(__name__)

WRITE_AGAIN_MS = 500
REASON_CHARACTERS_MAX = 1_000


def headers_for(record: Record, *, group: str, lane: str, reason: str, now_ms: int) -> Headers:
    """Return the record's headers, followed by headers for its origin and the reason. Numbers are encoded as text."""
    reason = reason[:REASON_CHARACTERS_MAX]
    added = {
        "__dlq.errors.topic": record.topic,
        "__dlq.errors.partition": str(record.partition),
        "__dlq.errors.offset": str(record.offset),
        "__dlq.errors.group": group,
        "__dlq.errors.delivery.count": "1",
        "__dlq.errors.message": reason,
        "amends-reason": reason,
        "amends-lane": lane,
        "amends-kind": "unreadable-command",
        "amends-dead-lettered-at-ms": str(now_ms),
    }
    return [*record.headers, *((name, value.encode()) for name, value in added.items())]


async def dead_letter(kafka: KafkaSettings, publisher: Publisher, lane: str, record: Record, reason: str) -> None:
    """Write `record` to the lane's dead-letter topic, retrying until the write is acknowledged."""
    headers = headers_for(record, group=kafka.topics.lane_group(lane), lane=lane, reason=reason, now_ms=wall_ms())
    topic = kafka.topics.undo_dead_letters(lane)
    location = f"{record.topic}[{record.partition}]@{record.offset}"
    log.error("%s is not a valid command; sending it to %s: %s", location, topic, reason)
    with contextlib.ExitStack() as stack:
        if is_large(record.key, record.value, headers):
            publisher = stack.enter_context(Publisher(compressed_dead_letter_settings(kafka)))
        await _written(publisher, topic, record, headers, location)


async def _written(publisher: Publisher, topic: str, record: Record, headers: Headers, location: str) -> None:
    while True:
        try:
            await publisher.publish(
                topic, key=record.key, value=record.value, headers=headers, partition=record.partition
            )
        except WriteError as error:
            log.warning("could not write the dead letter for %s; retrying: %s", location, error)
            await asyncio.sleep(WRITE_AGAIN_MS / 1000)
        else:
            return
