"""Exceptions of the Kafka layer, with one class for each way in which a caller has to react.

The classes are named after the condition that they report, so most have no `Error` suffix.
"""

# ruff: noqa: N818

from __future__ import annotations

from collections.abc import Sequence

from amends.common.errors import SettingsMisfit as SettingsMisfit
from amends.common.errors import SettingsWrong as SettingsWrong

PARTITIONS_ADVICE = (
    "If the topics were created with that count, change the setting. If partitions were added, do not: follow "
    "`amends docs operations/disaster-recovery#after-partitions-were-added`"
)


class KafkaFault(Exception):
    """The base class of Kafka failures that the caller must handle."""


_TOO_LARGE = frozenset({"MSG_SIZE_TOO_LARGE", "RECORD_LIST_TOO_LARGE", "INVALID_MSG_SIZE"})


class WriteError(KafkaFault):
    """A record was not acknowledged. Always either `NotWritten` or `MaybeWritten`.

    Attributes:
        reason: A description of the failure.
        code: The name of the cause, usually a librdkafka error name.
    """

    def __init__(self, reason: str, *, code: str = "") -> None:
        super().__init__(reason)
        self.reason = reason
        self.code = code

    @property
    def too_large(self) -> bool:
        """Whether the record was rejected because of its size."""
        return self.code in _TOO_LARGE


class NotWritten(WriteError):
    """The record is not on the topic and will not arrive later, so sending it again cannot create a duplicate."""


class MaybeWritten(WriteError):
    """The outcome of the write is unknown: the record may be on the topic, or may still arrive."""


class CheckpointAborted(KafkaFault):
    """The checkpoint was aborted and none of it is visible. The same checkpointer may commit the records again."""


class CheckpointFenced(KafkaFault):
    """Another owner has taken over, or the producer has failed permanently. Stop the partition and write no more."""


class OwnershipLost(KafkaFault):
    """This group member no longer owns its partitions. Drop the work in progress and commit nothing."""


class InstanceIdTaken(KafkaFault):
    """Another process joined the group with the same instance id and replaced this member.

    Rejoining would evict the other process in turn.
    """

    def __init__(self, instance_id: str) -> None:
        super().__init__(f"another process is using the instance id {instance_id!r}: give each process its own")


class GroupRefused(KafkaFault):
    """The group rejected this consumer because its members use a different partition assignment strategy."""


class RecordGone(KafkaFault):
    """The requested offset is no longer on the topic, because of retention or manual deletion."""


class LedgerReplaced(KafkaFault):
    """The ledger's offsets are not the ones that amends recorded, as in a mirror or a topic that was created again."""


class ReadTimedOut(KafkaFault):
    """A read or request did not finish before its deadline. This implies nothing about the topic's contents."""


class AccessRefused(KafkaFault):
    """The brokers are reachable but reject this client because of TLS, credentials or a missing ACL.

    The message says what to change and contains no secrets.
    """

    group: str | None = None
    """The consumer group that a poll was not allowed to join, if that is the cause."""


class TopicsWrong(KafkaFault):
    """Topics are missing or misconfigured. `problems` has one message for each problem."""

    def __init__(self, problems: Sequence[str]) -> None:
        self.problems = list(problems)
        super().__init__("topics are missing or misconfigured:\n" + "\n".join(f"- {p}" for p in self.problems))
