"""Startup checks that allow one engine per ledger, and the steps for switching engines.

- Each engine stores its state in its own changelog and never restores from the other's.
- A processor does not start if only the other engine has state. It would begin at the group's offsets without the open
  workflows. `--refold` rebuilds the state from the ledger, marks each partition of the other changelog as abandoned
  (`stale_marker`) and deletes the group's offsets, which belong to the other engine.
- A processor also does not start if its own changelog is marked as abandoned, because that state is stale. `--refold`
  deletes the marker and the old state with each partition's first checkpoint.
- A processor does not start if its consumer group belongs to the processors of another ledger. Each installation needs
  its own `application_id`.
- The engines use the same consumer group with different assignors, so the broker rejects a mix of them. The startup
  check looks first in order to give a readable error.

These checks exit with 78. So does a start after a rebuild that died before its first checkpoint, which needs `--refold`
again. If another program has written to the changelog, the processor exits with 65 and names the partition.
"""

from __future__ import annotations

import time
from collections.abc import Iterator

from amends.kafka.access.acl_check import ENGINE_CHANGE_ACL_HINT, require_acls
from amends.kafka.access.acls import Acl, Operation, engine_change_acls
from amends.kafka.access.connection_check import ConnectionCheck
from amends.kafka.admin.groups import GroupDescription, delete_group, describe_group
from amends.kafka.consume.base import HEAD
from amends.kafka.consume.partition_reader import PartitionReader
from amends.kafka.errors import KafkaFault, TopicsWrong
from amends.kafka.produce.publisher import Publisher
from amends.kafka.records import Record, TopicPartition
from amends.kafka.settings import KafkaSettings
from amends.processors.model.state.header import CLOSED_PHASES, NOT_STARTED
from amends.processors.runtime.interfaces import ApplicationIdError, EngineError, OtherEngineError
from amends.processors.runtime.stale_marker import is_changelog_abandoned
from amends.processors.store import changelog
from amends.processors.store.commit_markers import ABANDONED_KEY, ChangelogResolver, read_stamp
from amends.schemas.topics import FAUST, TRANSACTIONS

ENGINES = {TRANSACTIONS: "range", FAUST: "faust"}
"""The name of each engine's partition assignor."""
SESSION_OVER_S = 8
"""How long to wait for a stopped process to leave the group. Its session lasts 6 s by default."""
NAMED_MAX = 10
"""Maximum number of workflow ids listed in an error."""


class TwoEnginesError(EngineError):
    """Processors of the other engine are running under the same application id."""

    exit_code = 78


class RefoldLosesError(EngineError):
    """A rebuild would lose open workflows, because the ledger has neither their start nor a snapshot."""

    _recorded_module = "amends.processors.engine_change"  # the ledger records exception types by this path

    exit_code = 78


def check_group_members(kafka: KafkaSettings, engine: str, group: str) -> None:
    """Check that the group's members read the same ledger with the same engine.

    The check passes if the broker cannot describe the group, for example because it has no coordinator yet or an ACL is
    missing.

    Raises:
        ApplicationIdError: The members read another ledger.
        TwoEnginesError: The members run another engine. If this check misses that, the broker rejects the join.
    """
    gone_by_s = time.monotonic() + SESSION_OVER_S
    try:
        seen = describe_group(kafka, group)
        while _reads_others(seen, kafka) and time.monotonic() < gone_by_s:
            time.sleep(1)
            seen = describe_group(kafka, group)
    except KafkaFault:
        return
    if _reads_others(seen, kafka):
        raise ApplicationIdError(
            f"group {group} reads {', '.join(sorted(seen.topics))}, but this processor is configured for "
            f"{kafka.topics.ledger}, so the processors would fence each other. Use a separate "
            "AMENDS_PROCESSOR__APPLICATION_ID for each AMENDS_KAFKA__TOPIC_PREFIX"
        )
    if seen.members and seen.assignor and seen.assignor != ENGINES[engine]:
        raise TwoEnginesError(two_engines_message(engine, group, seen.members))


def _reads_others(seen: GroupDescription, kafka: KafkaSettings) -> bool:
    return kafka.topics.ledger not in seen.topics and any(topic.endswith(".ledger") for topic in seen.topics)


def two_engines_message(engine: str, group: str, members: int | None = None) -> str:
    """Return the message for a `TwoEnginesError`."""
    others = "members" if members is None else f"{members} member(s)"
    return (
        f"group {group} has {others} of another engine, but this processor uses the {engine} engine. A ledger can have "
        "only one engine at a time. Set AMENDS_PROCESSOR__ENGINE to match the others. To switch engines instead, stop "
        "every other processor and start once with --refold to rebuild the state from the ledger"
    )


def check_state_is_current(kafka: KafkaSettings, engine: str) -> None:
    """Raise OtherEngineError unless this engine has the current state or neither engine has any."""
    topics = kafka.topics
    with PartitionReader(kafka) as reader:
        own = _written(reader, topics.changelog(engine))
        if own and is_changelog_abandoned(reader, topics.changelog(engine), engine):
            raise OtherEngineError(
                f"the state of the {engine} engine (topic {topics.changelog(engine)}) was abandoned: another engine "
                "has processed this ledger since. Stop every processor of the other engine, then start once "
                "with --refold to rebuild the state from the ledger"
            )
        for other in _others(engine):
            if not own and _written(reader, topics.changelog(other)):
                raise OtherEngineError(
                    f"the state of this ledger belongs to the {other} engine (topic {topics.changelog(other)}), and "
                    f"the {engine} engine has none. Stop every processor of the other engine, then start once with "
                    "--refold to rebuild the state from the ledger"
                )


def abandon_other_changelog(kafka: KafkaSettings, engine: str, group: str) -> None:
    """Delete the group's offsets and mark the other engine's changelog as abandoned, if it has current state.

    Raises:
        AccessRefused: An ACL is missing. Nothing was changed.
        KafkaFault: The offsets cannot be deleted, for example because the group still has members.
    """
    with PartitionReader(kafka) as reader:
        written = _written_by_others(reader, kafka, engine)
        left = [topic for topic, other in written.items() if not is_changelog_abandoned(reader, topic, other)]
    if not left:
        return
    _require_rights_to_change(kafka, engine, group, Operation.WRITE)
    delete_group(kafka, group)
    with Publisher(kafka) as publisher:
        for topic in left:
            for partition in range(kafka.partitions):
                publisher.publish_sync(topic, key=ABANDONED_KEY, value=engine.encode(), partition=partition)


def require_other_changelog_readable(kafka: KafkaSettings, engine: str, group: str) -> None:
    """Raise AccessRefused if the other engine has state that this client may not read."""
    with PartitionReader(kafka) as reader:
        written = _written_by_others(reader, kafka, engine)
    if written:
        _require_rights_to_change(kafka, engine, group, Operation.READ)


def _require_rights_to_change(kafka: KafkaSettings, engine: str, group: str, operation: Operation) -> None:
    rights = engine_change_acls(kafka, application_id=group, engine=engine)
    wanted = [Acl(right.resource, right.name, (operation,)) for right in rights if operation in right.operations]
    require_acls(ConnectionCheck(kafka).admin, wanted, ENGINE_CHANGE_ACL_HINT)


def check_rebuild_is_lossless(kafka: KafkaSettings) -> None:
    """Raise RefoldLosesError if an open workflow cannot be rebuilt from the ledger."""
    lost: set[str] = set()
    with PartitionReader(kafka) as reader:
        starts = {p: reader.watermarks(TopicPartition(kafka.topics.ledger, p))[0] for p in range(kafka.partitions)}
        for engine in ENGINES:
            topic = kafka.topics.changelog(engine)
            if any(starts.values()) and _written(reader, topic) and not is_changelog_abandoned(reader, topic, engine):
                lost.update(_lost(reader, topic, engine, starts))
    if not lost:
        return
    more = f" and {len(lost) - NAMED_MAX} more" if len(lost) > NAMED_MAX else ""
    raise RefoldLosesError(
        f"the start of {len(lost)} open workflow(s) has expired from the ledger, and they have no usable snapshot: "
        f"{', '.join(sorted(lost)[:NAMED_MAX])}{more}. A rebuild would lose them, and their effects would never be "
        "undone. Start without --refold, or resolve these workflows manually and then start with "
        "--refold --accept-loss"
    )


def _lost(reader: PartitionReader, topic: str, engine: str, starts: dict[int, int]) -> Iterator[str]:
    for partition, value in _headers(reader, topic, engine, [p for p, start in starts.items() if start > 0]):
        header = changelog.find_header(value)  # unreadable state must not block the rebuild that repairs it
        if header is None or header.phase in (NOT_STARTED, *CLOSED_PHASES):
            continue
        if max(header.started_offset, header.replay.snapshot_to + 1) < starts[partition]:
            yield header.workflow_id


def _headers(
    reader: PartitionReader, topic: str, engine: str, partitions: list[int]
) -> Iterator[tuple[int, bytes | None]]:
    """Yield the partition and current value of each workflow header in a changelog."""
    last: dict[tuple[int, bytes], bytes | None] = {}
    marked = {partition: ChangelogResolver() for partition in partitions}
    ends = reader.ends(topic, partitions)
    for batch in reader.read(dict.fromkeys(ends, HEAD), ends):
        for record in batch:
            if engine == FAUST:
                _take_marked(marked[record.partition], record)
            elif record.key is not None and changelog.is_header_key(record.key):
                last[record.partition, record.key] = record.value
                if record.value is None:
                    del last[record.partition, record.key]
    yield from ((partition, value) for (partition, _), value in last.items())
    for partition, restoring in marked.items():
        yield from ((partition, v) for k, v in restoring.ended().state.items() if changelog.is_header_key(k))


def _take_marked(restoring: ChangelogResolver, record: Record) -> None:
    if record.key is None or record.key == ABANDONED_KEY:
        return
    try:
        restoring.take(record.key, record.value, read_stamp(record.headers))
    except ValueError:  # unreadable state must not block the rebuild that repairs it
        return


def _others(engine: str) -> list[str]:
    return [other for other in ENGINES if other != engine]


def _written_by_others(reader: PartitionReader, kafka: KafkaSettings, engine: str) -> dict[str, str]:
    """Return the other engines' non-empty changelog topics, mapped to the engine's name."""
    changelogs = {kafka.topics.changelog(other): other for other in _others(engine)}
    return {topic: other for topic, other in changelogs.items() if _written(reader, topic)}


def _written(reader: PartitionReader, topic: str) -> bool:
    """Return whether `topic` exists and has ever been written to."""
    try:
        partitions = reader.partitions_of(topic)
    except TopicsWrong:
        return False
    return any(reader.ends(topic, range(partitions)).values())
