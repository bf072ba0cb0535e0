"""Check at startup that the commands queued in the lanes have handlers, without joining a consumer group.

The check is best effort. More commands can arrive at any time, so a missing handler is also handled at run time.
"""

from __future__ import annotations

import logging
import time
from collections.abc import Iterator, Sequence

from amends.compensators.core.handler_inventory import format_missing_handlers, missing_handlers
from amends.compensators.service.lane_consumer import UnreadableCommand, decode_command
from amends.compensators.settings import CompensatorSettings
from amends.kafka.consume.group_consumer import PartitionReader, committed_offsets
from amends.kafka.errors import KafkaFault
from amends.kafka.records import TopicPartition
from amends.kafka.settings import KafkaSettings
from amends.schemas.commands import Command
from amends.tools.registry import HandlerRegistry

log = logging.getLogger(__name__)

LOOK_MS = 5_000
"""The time limit of the check."""
RECORDS_MAX = 50_000
"""The maximum number of commands to check, which takes about a second."""


class HandlersMissing(RuntimeError):  # noqa: N818 - named after the condition
    """Queued commands need handlers that the loaded modules do not declare. The message lists them."""


def require_handlers(
    kafka: KafkaSettings,
    settings: CompensatorSettings,
    lanes: Sequence[str],
    tools: HandlerRegistry,
    *,
    deadline_ms: int = LOOK_MS,
) -> None:
    """Check that `tools` has the handlers that the queued commands of `lanes` need.

    Blocks for a few seconds at most. Commands that cannot be read in time cause only a warning.

    Raises:
        HandlersMissing: A handler is missing, and the `missing_handlers` setting is `refuse`.
    """
    missing = missing_handlers(_read_queued_commands(kafka, lanes, deadline_ms), tools, settings.connections)
    if not missing:
        return
    modules = ", ".join(settings.modules) or "none"
    listing = format_missing_handlers(missing)
    message = f"queued commands need handlers that are not in the loaded modules ({modules}):\n{listing}"
    if settings.missing_handlers == "incident":
        log.warning("%s\nThese commands will fail until their retries run out, and then become incidents.", message)
        return
    raise HandlersMissing(
        f"{message}\n"
        "Add the MODULE that declares them, or configure their connection. If a tool was renamed, also declare it and "
        "its undo under the old name until the workflows that used it are closed. To start anyway, set "
        "AMENDS_COMPENSATOR__MISSING_HANDLERS=incident: these commands then fail until their retries run out and "
        "become incidents, while other commands run normally."
    )


def waiting_commands(
    kafka: KafkaSettings, lanes: Sequence[str], *, records_max: int = RECORDS_MAX, deadline_ms: int = LOOK_MS
) -> Iterator[Command]:
    """Yield the commands between each lane's committed offsets and its current end.

    Unreadable records are skipped. On reaching `records_max` or the deadline, this logs a warning and stops.

    Raises:
        KafkaFault: The lanes cannot be read.
    """
    give_up_at = time.monotonic() + deadline_ms / 1000
    with PartitionReader(kafka) as reader:
        starts, ends = _waiting_range(kafka, lanes, reader, deadline_ms)
        count = 0
        for records in reader.read(starts, ends, idle_max_ms=deadline_ms):
            looked_at = records[: records_max - count]
            commands = map(decode_command, looked_at)
            yield from (command for command in commands if not isinstance(command, UnreadableCommand))
            count += len(looked_at)
            if count >= records_max or time.monotonic() >= give_up_at:
                left = sum(ends[topic_partition] - starts[topic_partition] for topic_partition in ends) - count
                if left > 0:
                    log.warning("checked %d queued commands for missing handlers and skipped about %d", count, left)
                return


def _read_queued_commands(kafka: KafkaSettings, lanes: Sequence[str], deadline_ms: int) -> Iterator[Command]:
    try:
        yield from waiting_commands(kafka, lanes, deadline_ms=deadline_ms)
    except KafkaFault as error:
        log.warning("could not check all queued commands for missing handlers; continuing: %s", error)


def _waiting_range(
    kafka: KafkaSettings, lanes: Sequence[str], reader: PartitionReader, deadline_ms: int
) -> tuple[dict[TopicPartition, int], dict[TopicPartition, int]]:
    starts: dict[TopicPartition, int] = {}
    ends: dict[TopicPartition, int] = {}
    for lane in lanes:
        written = {
            topic_partition: end
            for topic_partition, end in reader.ends(
                kafka.topics.undo(lane), range(kafka.partitions), deadline_ms
            ).items()
            if end > 0
        }
        if not written:
            continue
        committed = committed_offsets(kafka, kafka.topics.lane_group(lane), written, deadline_ms)
        for topic_partition, end in written.items():
            # Retention may have deleted the records at the committed offset.
            start = max(committed.get(topic_partition, 0), reader.watermarks(topic_partition, deadline_ms)[0])
            if start < end:
                starts[topic_partition] = start
                ends[topic_partition] = end
    return starts, ends
