"""Keeps `amends up` out of other installations on a shared broker, whose undos it would run against a laptop's files.

An empty consumer group proves nothing, because the installation's processes may be restarting. So `amends up` serves
only a ledger that it has created itself, which it recognises by the topic's id, and that no others have served since.
"""

from __future__ import annotations

import hashlib
import time
from collections.abc import Mapping, Sequence

from amends.kafka.admin.cluster_facts import TopicLister
from amends.kafka.admin.groups import describe_group
from amends.kafka.consume.group_consumer import PartitionReader, committed_offsets
from amends.kafka.records import TopicPartition
from amends.kafka.settings import KafkaSettings
from amends.local.dev_server.project import KnownLedger
from amends.local.errors import ServerUnavailable

SESSION_OVER_S = 15
"""How long the members that a killed `amends up` has left in its groups may take to expire."""
REQUEST_S = 30
LOOKUPS_MAX = 3


def identify_ledger(kafka: KafkaSettings) -> str | None:
    """Return a name that changes when the ledger is created again, or None if there is no ledger. Raises KafkaFault."""
    lister, ledger = TopicLister(kafka), kafka.topics.ledger
    for _ in range(LOOKUPS_MAX):  # a slow broker's answer has no id, like that of a broker without topic ids
        cluster, topics = lister.list(lambda name: name == ledger)
        if ledger not in topics:
            return None
        if topics[ledger].id:
            break
    return hashlib.sha256(f"{cluster} {ledger} {topics[ledger].id}".encode()).hexdigest()[:12]


def require_unshared(kafka: KafkaSettings, application_id: str, known: Mapping[str, KnownLedger]) -> None:
    """Raise ServerUnavailable if the ledger or the application id belongs to others. Writes nothing."""
    identity = identify_ledger(kafka)
    if identity is not None and identity not in known:
        raise foreign_ledger(kafka, "was not created by this directory's `amends up`")
    _, others = TopicLister(kafka).list(lambda name: name.endswith(".ledger") and name != kafka.topics.ledger)
    partitions = [TopicPartition(name, number) for name, topic in others.items() for number in range(topic.partitions)]
    if others and (
        describe_group(kafka, application_id, REQUEST_S).topics & others.keys()
        or committed_offsets(kafka, application_id, partitions, REQUEST_S * 1000)
    ):
        raise ServerUnavailable(
            f"the processors of another ledger at {kafka.bootstrap_servers} use the application id {application_id!r}: "
            "change or unset AMENDS_PROCESSOR__APPLICATION_ID"
        )
    if identity is None:
        return
    if _has_checkpoints_after(kafka, known[identity].changelog_ends):
        raise foreign_ledger(kafka, "has been served by another processor since `amends up` stopped")
    give_up_at = time.monotonic() + SESSION_OVER_S
    for group in (application_id, *map(kafka.topics.lane_group, kafka.lanes)):
        while describe_group(kafka, group, REQUEST_S).members:
            if time.monotonic() > give_up_at:
                raise foreign_ledger(kafka, f"is served by other processes, in the group {group}")
            time.sleep(1)


def foreign_ledger(kafka: KafkaSettings, why: str) -> ServerUnavailable:
    return ServerUnavailable(
        f"the ledger {kafka.topics.ledger} at {kafka.bootstrap_servers} {why}, so its undos may belong to others. Set "
        "AMENDS_KAFKA__TOPIC_PREFIX to an unused prefix. To serve that ledger on purpose, use `amends serve`"
    )


def read_changelog_ends(kafka: KafkaSettings) -> list[int]:
    with PartitionReader(kafka) as reader:
        return [end for _, end in sorted(reader.ends(kafka.topics.changelog(), range(kafka.partitions)).items())]


def _has_checkpoints_after(kafka: KafkaSettings, offsets: Sequence[int]) -> bool:
    if not offsets:
        return False
    with PartitionReader(kafka) as reader:  # comparing the ends would count a late transaction marker
        ends = reader.ends(kafka.topics.changelog(), range(len(offsets)))
        return any(reader.read({each: offsets[each.partition] for each in ends}, ends))
