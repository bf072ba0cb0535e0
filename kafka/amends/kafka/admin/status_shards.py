"""Find out whether this client can use the optional status topic, whose partitions are the status shards."""

from __future__ import annotations

import logging
from collections.abc import Mapping

from confluent_kafka.admin import AdminClient
from confluent_kafka.admin._metadata import TopicMetadata

from amends.kafka.access.acl_check import require_acls
from amends.kafka.access.acls import Acl, Operation, Resource
from amends.kafka.access.connection_check import ConnectionCheck
from amends.kafka.errors import AccessRefused, KafkaFault
from amends.kafka.settings import KafkaSettings

logger = logging.getLogger(__name__)


def missing_status_topic(settings: KafkaSettings) -> str:
    """Return the message for a status topic that this client cannot see."""
    return _explain(
        f"topic {settings.topics.status} is missing, or this client has no ACL on it",
        "run `amends topics create`, grant the ACLs that `amends acls` prints",
    )


def usable_shards(
    settings: KafkaSettings, admin: AdminClient, found: Mapping[str, TopicMetadata], operation: Operation
) -> int:
    """Return the number of shards on which this client may perform `operation`. If it is 0, log why.

    Args:
        found: The topics that this client can see.
    """
    if not settings.wanted_shards:
        return 0
    if obstacle := _obstacle(settings, admin, found, operation):
        logger.warning(obstacle)
        return 0
    return len(found[settings.topics.status].partitions)


def writable_shards(settings: KafkaSettings) -> int:
    """Return the number of shards that a processor may write. If it is 0, log why."""
    if not settings.wanted_shards:
        return 0
    try:
        connection = ConnectionCheck(settings)
        return usable_shards(settings, connection.admin, connection.topics(), Operation.WRITE)
    except KafkaFault as fault:
        logger.warning(_explain(f"topic {settings.topics.status} could not be checked ({fault})", "check the brokers"))
        return 0


def readable_shards(settings: KafkaSettings) -> int:
    """Return the number of shards that this client may read, without logging. Raises KafkaFault."""
    if not settings.wanted_shards:
        return 0
    connection = ConnectionCheck(settings)
    found = connection.topics()
    obstacle = _obstacle(settings, connection.admin, found, Operation.READ)
    return 0 if obstacle else len(found[settings.topics.status].partitions)


def _obstacle(
    settings: KafkaSettings, admin: AdminClient, found: Mapping[str, TopicMetadata], operation: Operation
) -> str:
    topic = settings.topics.status
    if topic not in found:
        return missing_status_topic(settings)
    try:
        require_acls(admin, [Acl(Resource.TOPIC, topic, (operation,))])
    except AccessRefused:
        lacking = f"this client lacks the {operation} ACL on topic {topic}"
        return _explain(lacking, "grant the ACLs that `amends acls` prints")
    return ""


def _explain(cause: str, remedy: str) -> str:
    return (
        f"{cause}, so agents read the status records of all workflows. To reduce that traffic, {remedy} and restart "
        "the processors and agents"
    )
