"""The producer works out a record's offset when the broker's acknowledgement has none, and leaks no resources."""

from __future__ import annotations

import psutil
from confluent_kafka import Message

from amends.kafka.errors import MaybeWritten
from amends.kafka.produce.producer import ENDED, OffsetValidator, ProducerClient
from amends.kafka.produce.waiters import ThreadWaiter
from amends.kafka.records import Ack
from amends.kafka.settings import KafkaSettings
from amends.local.servers.readiness import wait_for


def answers(
    *offsets: int, topic: str = "ledger", partition: int = 0, validator: OffsetValidator | None = None
) -> list[int | None]:
    """Return the offset that each report is answered with, None where its place is not known."""
    asked = validator or OffsetValidator()
    given = [asked.answer(Message(topic=topic, partition=partition, offset=offset)) for offset in offsets]
    for answer in given:
        assert isinstance(answer, Ack) or (isinstance(answer, MaybeWritten) and answer.code == "NO_OFFSET")
    return [answer.offset if isinstance(answer, Ack) else None for answer in given]


def test_a_record_has_the_offset_that_the_broker_reports() -> None:
    assert answers(0, 1, 2, 7) == [0, 1, 2, 7]


def test_every_record_of_a_batch_without_an_offset_is_uncertain() -> None:
    assert answers(-1, 0, 1, 2, 3) == [None] * 5


def test_the_next_batch_has_the_reported_offsets_again() -> None:
    assert answers(-1, 0, 1, 3, 4) == [None, None, None, 3, 4]


def test_every_record_of_two_batches_without_an_offset_is_uncertain() -> None:
    assert answers(-1, 0, 1, -1, 0, 40) == [None, None, None, None, None, 40]


def test_a_single_record_without_an_offset_does_not_make_the_next_one_uncertain() -> None:
    assert answers(-1, 1, 2) == [None, 1, 2]


def test_partitions_and_topics_are_told_apart() -> None:
    validator = OffsetValidator()
    assert answers(-1, partition=1, validator=validator) == [None]
    assert answers(0, partition=0, validator=validator) == [0]
    assert answers(0, topic="undo", partition=1, validator=validator) == [0]
    assert answers(0, partition=1, validator=validator) == [None]


def test_a_client_that_ended_has_no_threads_left_and_takes_no_record() -> None:
    before = _threads()
    client = ProducerClient(KafkaSettings(bootstrap_servers="127.0.0.1:9"), deadline_ms=200, queue_max=10)
    its = _threads() - before
    assert len(its) > 1, "ours, and the client's own"
    client.close(50)
    # The kernel lists a thread for a moment after it was joined.
    assert wait_for(lambda: not its & _threads(), alive=lambda: True, deadline_ms=10_000)
    refused = client.offer("ledger", b"k", b"v", (), None, ThreadWaiter())
    assert refused is not None
    assert refused.code == ENDED


def _threads() -> set[int]:
    return {thread.id for thread in psutil.Process().threads()}
