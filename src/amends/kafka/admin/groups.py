"""Describe and delete consumer groups without joining them."""

from __future__ import annotations

import time
from collections.abc import Mapping
from dataclasses import dataclass, field

from confluent_kafka import ConsumerGroupState, KafkaError, KafkaException
from confluent_kafka.admin import AdminClient

from amends.kafka.access.acl_check import ACL_ERRORS, ACL_HINT, ENGINE_CHANGE_ACL_HINT, missing_acl_error
from amends.kafka.access.acls import Operation
from amends.kafka.admin.group_query import ask_coordinator
from amends.kafka.client.green_threads import result_of
from amends.kafka.consume.base import TRANSIENT_ERRORS
from amends.kafka.errors import AccessRefused, KafkaFault, ReadTimedOut
from amends.kafka.settings import KafkaSettings

REQUEST_S = 10
SEEN_WITHIN_S = 3.0
EMPTY_WITHIN_S = 30.0
"""How long to wait for a group to empty. A killed process stays a member until its session expires."""
LOOK_AGAIN_S = 0.5


@dataclass(frozen=True, slots=True)
class GroupDescription:
    """The current state of a consumer group.

    Attributes:
        members: The number of members.
        assignor: The partition assignment strategy. Empty if the group has no members or is rebalancing.
        named: The member id of each static member, by instance id. A restarted member gets a new member id.
        topics: The topics of which members have been assigned partitions.
    """

    members: int
    assignor: str
    named: Mapping[str, str] = field(default_factory=dict)
    topics: frozenset[str] = frozenset()


def describe_group(settings: KafkaSettings, group: str, deadline_s: float = SEEN_WITHIN_S) -> GroupDescription:
    """Describe a consumer group. A group that does not exist is returned with no members.

    A cluster that has never had a group does not answer for a while.

    Raises:
        ReadTimedOut: The broker did not respond.
        KafkaFault: The broker rejected the request.
    """
    failed = f"cannot describe group {group}"
    try:
        found = ask_coordinator(settings, "members", group, deadline_s)
    except TimeoutError as late:
        raise ReadTimedOut(f"{failed}: no response within {deadline_s:g} s") from late
    except KafkaException as error:
        cause = error.args[0]
        transient = cause.retriable() or cause.code() in TRANSIENT_ERRORS
        raise (ReadTimedOut if transient else KafkaFault)(f"{failed}: {cause.str()}") from error
    return GroupDescription(found["members"], found["assignor"], found["named"], frozenset(found["topics"]))


def list_stable_groups(admin: AdminClient, deadline_s: float) -> set[str]:
    """Return the groups that have members and are not rebalancing. This asks no coordinator, so it needs no subprocess.

    It omits the groups that this client may not describe, and those of a broker that does not answer in time.
    """
    stable = ConsumerGroupState.STABLE
    try:
        listed = result_of(admin.list_consumer_groups(request_timeout=deadline_s, states={stable}), 2 * deadline_s)
    except (KafkaException, TimeoutError):
        return set()
    return {group.group_id for group in listed.valid if group.state is stable}


def find_static_member(settings: KafkaSettings, group: str, instance_id: str) -> str | None:
    """Return the member id of the static member `instance_id`, or None if there is none or the lookup fails."""
    try:
        return describe_group(settings, group).named.get(instance_id)
    except KafkaFault:
        return None


def require_membership(settings: KafkaSettings, group: str, deadline_s: float = SEEN_WITHIN_S) -> None:
    """Raise AccessRefused if the broker reports that this client may not join `group`.

    The check passes if the broker does not respond or does not report permissions.
    """
    try:
        operations = ask_coordinator(settings, "rights", group, deadline_s)["operations"]
    except TimeoutError:
        return
    except KafkaException as error:
        cause = error.args[0]
        if cause.code() in ACL_ERRORS:
            raise missing_acl_error(f"group {group}: {Operation.READ}", cause) from error
        return
    if operations and "READ" not in operations:
        raise AccessRefused(f"group {group}: {Operation.READ}: this client lacks the required ACL. {ACL_HINT}")


def delete_group(settings: KafkaSettings, group: str, within_s: float = EMPTY_WITHIN_S) -> None:
    """Delete a group and its committed offsets. A group that does not exist counts as deleted.

    The request is retried for up to `within_s` while the group has members or the brokers are unreachable.

    Raises:
        ReadTimedOut: The brokers did not delete the group in time.
        AccessRefused: This client may not delete the group.
        KafkaFault: The group still has members, or the broker rejected the request for another reason.
    """
    end = time.monotonic() + within_s
    while True:
        left_s = max(0.1, end - time.monotonic())
        try:
            ask_coordinator(settings, "delete", group, min(left_s, REQUEST_S))
            return
        except TimeoutError as late:
            if time.monotonic() >= end:
                raise ReadTimedOut(f"cannot delete group {group}: no response within {within_s:g} s") from late
        except KafkaException as error:
            cause = error.args[0]
            if cause.code() == KafkaError.GROUP_ID_NOT_FOUND:
                return
            if cause.code() in ACL_ERRORS:
                raise missing_acl_error(f"group {group}: Delete", cause, ENGINE_CHANGE_ACL_HINT) from error
            is_transient = cause.retriable() or cause.code() in TRANSIENT_ERRORS
            if not is_transient and cause.code() != KafkaError.NON_EMPTY_GROUP:
                raise KafkaFault(f"cannot delete the offsets of group {group}: {cause.str()}") from error
            if time.monotonic() >= end:
                message = f"cannot delete the offsets of group {group}: {cause.str()}"
                raise (ReadTimedOut if is_transient else KafkaFault)(message) from error
        time.sleep(LOOK_AGAIN_S)
