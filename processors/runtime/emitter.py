"""Publish the state machines' output without transactions, and pass acknowledgements to the loop's thread."""

from __future__ import annotations

import logging
from collections import deque
from collections.abc import Callable
from functools import partial

from amends.kafka.produce.dead_letters import compressed_dead_letter_settings, dead_letter_settings, is_large
from amends.kafka.produce.publisher import Ack, Publisher, WriteError
from amends.kafka.settings import KafkaSettings
from amends.processors.model.messages import OutputRecord
from amends.processors.runtime.interfaces import EngineError, RightMissingError
from amends.processors.runtime.owned_partition import OwnedPartition

logger = logging.getLogger(__name__)

PERMANENT_ERROR_CODES = frozenset({"MSG_SIZE_TOO_LARGE", "RECORD_LIST_TOO_LARGE", "INVALID_RECORD"})
"""Error codes for which a retry would fail in the same way."""

GATHER_MS = 50
"""How long acknowledgements may be delayed in order to batch them. Only checkpoints wait for them, and by default those
are at least 100 ms apart.
"""

AUTHORIZATION_ERROR_CODES = frozenset({"TOPIC_AUTHORIZATION_FAILED", "CLUSTER_AUTHORIZATION_FAILED"})


class OutputLostError(Exception):
    """An output record was not acknowledged. The state machine counts it as sent, so it must be restored."""


class Emitter:
    """Publishes output records. Use it only from the loop's thread.

    Args:
        deadline_ms: A record that is not acknowledged within this time counts as lost.
        queue_max: Maximum number of records in flight.
    """

    def __init__(self, kafka: KafkaSettings, *, deadline_ms: int, queue_max: int) -> None:
        self._publisher = Publisher(
            dead_letter_settings(kafka), deadline_ms=deadline_ms, queue_max=queue_max, gather_ms=GATHER_MS
        )
        self._large = Publisher(
            compressed_dead_letter_settings(kafka), deadline_ms=deadline_ms, queue_max=queue_max
        )  # connects lazily
        self._answers: deque[tuple[OwnedPartition, int, Ack | WriteError]] = deque()
        self.unconfirmed = 0
        self.emitted = 0

    def send(self, owned: OwnedPartition, outputs: list[tuple[int, OutputRecord]]) -> None:
        """Queue a partition's numbered output records. Never blocks."""
        for number, output in outputs:
            large = is_large(output.key, output.value, output.headers)
            (self._large if large else self._publisher).send(
                output.topic,
                key=output.key,
                value=output.value,
                partition=output.partition,
                headers=output.headers,
                on_done=partial(self._on_delivery, owned, number),
            )
        self.unconfirmed += len(outputs)
        self.emitted += len(outputs)

    def confirm(self, is_held: Callable[[OwnedPartition], bool]) -> None:
        """Pass the acknowledgements received since the last call to their partitions.

        Args:
            is_held: Returns whether a partition is still owned. Failures of dropped partitions are ignored.

        Raises:
            OutputLostError: A record was not acknowledged in time. Its partition must restart from its checkpoint.
            EngineError: Kafka rejected a record permanently, or an ACL is missing.
        """
        while self._answers:
            owned, number, answer = self._answers.popleft()
            self.unconfirmed -= 1
            if isinstance(answer, Ack):
                owned.confirm(number)
            elif is_held(owned):
                raise _lost(owned.partition, answer)

    def flush(self, deadline_ms: int) -> None:
        """Wait until every record has been acknowledged or has failed. `confirm` then reports the results."""
        self._publisher.flush(deadline_ms)
        self._large.flush(deadline_ms)

    def close(self) -> None:
        """Close the publishers without waiting for records in flight."""
        self._publisher.close(0)
        self._large.close(0)

    def _on_delivery(self, owned: OwnedPartition, number: int, answer: Ack | WriteError) -> None:
        self._answers.append((owned, number, answer))  # runs in a publisher's thread


def _lost(partition: int, answer: WriteError) -> Exception:
    if answer.code in PERMANENT_ERROR_CODES:
        return EngineError(
            f"Kafka permanently rejected an output record of ledger partition {partition}: {answer}. Increase the "
            "topic's max.message.bytes. Earlier output is not affected"
        )
    if answer.code in AUTHORIZATION_ERROR_CODES:
        return RightMissingError(
            f"this processor may not write an output record of ledger partition {partition}: {answer}. Grant the ACLs "
            "that `amends acls` prints. Nothing is lost: the event is applied again after a restart"
        )
    return OutputLostError(f"an output record of ledger partition {partition} was not acknowledged: {answer}")
