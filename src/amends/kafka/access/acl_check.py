"""Check this client's ACLs at startup.

Brokers report which operations an authenticated client may perform on a topic, so none has to be attempted.
"""

from __future__ import annotations

import logging
from collections.abc import Iterable, Mapping, Sequence
from concurrent.futures import Future
from typing import Any

from confluent_kafka import KafkaError, KafkaException, TopicCollection
from confluent_kafka.admin import AdminClient
from confluent_kafka.admin._acl import AclOperation

from amends.kafka.access.acls import Acl, Operation, Resource
from amends.kafka.client.green_threads import result_of
from amends.kafka.errors import AccessRefused

log = logging.getLogger(__name__)

ANSWER_S = 5.0

ACL_ERRORS = frozenset({
    KafkaError.TOPIC_AUTHORIZATION_FAILED, KafkaError.GROUP_AUTHORIZATION_FAILED,
    KafkaError.TRANSACTIONAL_ID_AUTHORIZATION_FAILED, KafkaError.CLUSTER_AUTHORIZATION_FAILED,
})  # fmt: skip

ACL_HINT = "Run `amends acls` to print the kafka-acls commands that each component needs"
ENGINE_CHANGE_ACL_HINT = "Run `amends acls --refold` to print the kafka-acls commands needed to change the engine"

_OPERATIONS = {
    AclOperation.READ: Operation.READ,
    AclOperation.WRITE: Operation.WRITE,
    AclOperation.CREATE: Operation.CREATE,
    AclOperation.DELETE: Operation.DELETE,
    AclOperation.DESCRIBE: Operation.DESCRIBE,
    AclOperation.DESCRIBE_CONFIGS: Operation.DESCRIBE_CONFIGS,
}


def missing_acl_error(what: str, cause: KafkaError, how: str = ACL_HINT) -> AccessRefused:
    """Build the error for a broker response whose code is in `ACL_ERRORS`."""
    return AccessRefused(f"{what}: {cause.str()}: this client lacks the required ACL. {how}")


def require_acls(admin: AdminClient, rights: Sequence[Acl], how: str = ACL_HINT) -> None:
    """Check that the brokers grant every topic ACL in `rights` that is not optional.

    A topic whose permissions the broker does not report is skipped. So are groups, because a cluster that has never had
    one takes seconds to answer, and transactional ids, for which Kafka reports nothing. A component uses both as soon
    as it starts, so a missing ACL on either still fails early.

    Raises:
        AccessRefused: ACLs are missing. The message lists all of them.
    """
    topics = [right for right in rights if right.resource is Resource.TOPIC and not right.optional]
    response: Mapping[str, Future[Any]] = admin.describe_topics(
        TopicCollection([right.name for right in topics]), include_authorized_operations=True, request_timeout=ANSWER_S
    )
    missing = [line for right in topics if (line := _missing(right, _granted(response[right.name])))]
    if missing:
        lines = "\n".join(f"- {line}" for line in missing)
        raise AccessRefused(f"this client lacks Kafka ACLs that its component needs:\n{lines}\n{how}")


def _missing(right: Acl, granted: frozenset[Operation] | None) -> str:
    if granted is None:
        log.info("skipping the ACL check for topic %s: the broker does not report its permissions", right.name)
        return ""
    lacking = [operation for operation in right.operations if operation not in granted]
    return f"topic {right.name}: {' and '.join(lacking)}" if lacking else ""


def _granted(future: Future[Any]) -> frozenset[Operation] | None:
    """Return the operations granted on a topic, or None if the broker does not report them.

    A topic that does not exist counts as fully granted, because the topic check reports missing topics.
    """
    try:
        response: Iterable[AclOperation] | None = result_of(future, 2 * ANSWER_S).authorized_operations
    except KafkaException as error:
        code = error.args[0].code()
        if code == KafkaError.UNKNOWN_TOPIC_OR_PART:
            return frozenset(_OPERATIONS.values())
        return frozenset() if code in ACL_ERRORS else None
    except TimeoutError:
        return None
    return frozenset(_OPERATIONS[operation] for operation in response if operation in _OPERATIONS) if response else None
