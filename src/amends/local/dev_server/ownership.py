"""Keeps `amends up` out of other installations on a shared broker, whose undos it would run against a laptop's files.

An empty consumer group proves nothing, because the installation's processes may be restarting. So `amends up` serves
only a ledger that it has created itself, which it recognises by the topic's id, and that no others have served since.
Every workflow status record names the processor that wrote it, on both engines and however that processor ended.
"""

from __future__ import annotations

import hashlib
import os
import socket
import time
from collections.abc import Mapping

from amends.console.operations.cluster import existing_lanes
from amends.kafka.admin.cluster_facts import TopicLister
from amends.kafka.admin.groups import describe_group
from amends.kafka.consume.group_consumer import PartitionReader, committed_offsets
from amends.kafka.records import Record, TopicPartition
from amends.kafka.settings import KafkaSettings
from amends.local.dev_server.project import KnownLedger
from amends.local.errors import ServerUnavailable
from amends.schemas.text import shell_word

SESSION_OVER_S = 15
"""How long the members that a killed `amends up` has left in its groups may take to expire."""
REQUEST_S = 30
LOOKUPS_MAX = 3
PROCESSORS_MAX = 10_000
PROCESSOR_SOURCE = "/amends/processors/"


def identify_ledger(kafka: KafkaSettings) -> str | None:
    """Return a name that changes when the ledger is created again, or None if there is no ledger. Raises KafkaFault."""
    lister = TopicLister(kafka)
    ledger = kafka.topics.ledger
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
        raise _unknown_ledger(kafka, application_id)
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
    with PartitionReader(kafka) as reader:
        ends = reader.ends(kafka.topics.workflows, range(kafka.partitions))
        for records in reader.read(reader.beginnings(ends), ends):
            for record in records:
                if other := find_other_processor(record, known[identity]):
                    raise foreign_ledger(kafka, f"has been served by another processor ({other})")
    give_up_at = time.monotonic() + SESSION_OVER_S
    for group in (application_id, *map(kafka.topics.lane_group, kafka.lanes)):
        while describe_group(kafka, group, REQUEST_S).members:
            if time.monotonic() > give_up_at:
                raise foreign_ledger(kafka, f"is served by other processes, in the group {group}")
            time.sleep(1)


def remember_processor(ledger: KnownLedger, pid: int) -> None:
    """Record the name under which the processor that has just been started will write."""
    name = os.environ.get("AMENDS_PROCESSOR__INSTANCE_ID", "").strip() or f"{socket.gethostname()}-{pid}"
    ledger.processors = [*ledger.processors, name][-PROCESSORS_MAX:]


def find_other_processor(record: Record, ledger: KnownLedger) -> str:
    """Return the name of the processor that wrote `record` if this project did not start it, and otherwise ""."""
    _, _, name = (record.header("ce_source") or b"").decode(errors="replace").partition(PROCESSOR_SOURCE)
    return "" if name in ledger.processors else name


def foreign_ledger(
    kafka: KafkaSettings, why: str, advice: str = "To serve it on purpose, run `amends serve` with the others' settings"
) -> ServerUnavailable:
    return ServerUnavailable(
        f"the ledger {kafka.topics.ledger} at {kafka.bootstrap_servers} {why}, so its undos may belong to others. For "
        f"a ledger of your own, set AMENDS_KAFKA__TOPIC_PREFIX to an unused prefix. {advice}"
    )


def _unknown_ledger(kafka: KafkaSettings, application_id: str) -> ServerUnavailable:
    """Refuse a ledger, and say how to finish its work. One from 0.3.0 looks like any other installation's."""
    variables = {
        "AMENDS_KAFKA__TOPIC_PREFIX": kafka.topic_prefix,
        "AMENDS_KAFKA__LANES": ",".join(existing_lanes(kafka)),
        "AMENDS_KAFKA__REPLICATION_FACTOR": "1",
    }
    partitions = [TopicPartition(kafka.topics.ledger, number) for number in range(kafka.partitions)]
    if committed_offsets(kafka, application_id, partitions, REQUEST_S * 1000):  # 0.3.0 used the default id
        variables["AMENDS_PROCESSOR__APPLICATION_ID"] = application_id
    settings = " ".join(f"{name}={shell_word(value)}" for name, value in variables.items())
    return foreign_ledger(
        kafka,
        "was not created by this directory's `amends up`",
        "If your own `amends up` wrote it, in version 0.3.0 or in another directory, finish its pending undos by "
        f"adding your modules to: {settings} amends serve --kafka {shell_word(kafka.bootstrap_servers)}",
    )
