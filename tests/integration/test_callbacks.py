"""The callback endpoint on a real broker accepts a callback only if it was written to the ledger."""

from __future__ import annotations

import dataclasses
import json
from collections.abc import Iterator

import pytest
from tests.support.callback_requests import CALL, NOW_MS, SETTINGS, TOKEN_SECRET, UNDO, Post, callback_body
from tests.support.partition_ledger import contract_of

from amends.kafka.admin.topics import create_topics
from amends.kafka.settings import KafkaSettings
from amends.local.servers.kafka import KafkaServer
from amends.producers.callbacks.app import CallbackDoor
from amends.producers.callbacks.bootstrap import settle_callback
from amends.producers.execution.kafka_ledger import KafkaLedger
from amends.producers.model.effects import Acknowledged
from amends.schemas.facts import Decision, Resolution, StepEvent, StepStatus, UndoEvent, UndoStatus
from amends.schemas.serialization.codec import encode
from amends.tools import Undone
from amends.tools.signing.callback_tokens import write_token


@pytest.fixture
def kafka_settings(kafka: KafkaServer, topic_prefix: str) -> KafkaSettings:
    settings = KafkaSettings(
        bootstrap_servers=kafka.bootstrap_servers,
        topic_prefix=topic_prefix,
        partitions=1,
        replication_factor=1,
    )
    create_topics(settings)
    return settings


@pytest.fixture
def ledger(kafka_settings: KafkaSettings) -> Iterator[KafkaLedger]:
    ledger = KafkaLedger(kafka_settings)
    yield ledger
    ledger.close()


def started(ledger: KafkaLedger) -> int:
    contract = contract_of("t")
    assert contract.undo is not None
    undo = dataclasses.replace(contract.undo, arguments={"charge": "output.id", "customer": "input.customer"})
    write = ledger.write(
        StepEvent(
            "w",
            "t",
            "p1",
            0,
            StepStatus.STARTED,
            "t",
            contract=encode(dataclasses.replace(contract, undo=undo)),
            input_payload=b'{"customer":"cus_1"}',
        )
    )
    assert isinstance(write, Acknowledged)
    return write.offset


async def test_a_callback_resolves_the_undos_arguments_from_the_intent_on_the_ledger(ledger: KafkaLedger) -> None:
    offset = started(ledger)
    token = write_token(dataclasses.replace(CALL, started_offset=offset), TOKEN_SECRET)
    door = CallbackDoor(ledger, SETTINGS, now_ms=lambda: NOW_MS)
    assert await Post(callback_body(outcome="present", output={"id": "ch_1"}), token=token).to(door) == 204
    ((_, event),) = ledger.history("w", offset + 1, offset + 1)
    assert isinstance(event, Resolution)
    assert (event.decision, event.attempts, event.by) == (Decision.PRESENT, ("p1",), "callback msg_1")
    assert json.loads(event.undo_arguments or b"") == {"charge": "ch_1", "customer": "cus_1"}


def test_settle_callback_works_like_a_webhook(
    ledger: KafkaLedger, kafka_settings: KafkaSettings, monkeypatch: pytest.MonkeyPatch
) -> None:
    for name in ("bootstrap_servers", "topic_prefix", "partitions", "replication_factor"):
        monkeypatch.setenv(f"AMENDS_KAFKA__{name.upper()}", str(getattr(kafka_settings, name)))
    monkeypatch.setenv("AMENDS_CALLBACKS__TOKEN_SECRETS", TOKEN_SECRET)
    offset = started(ledger)
    settle_callback(write_token(UNDO, TOKEN_SECRET), Undone("in the export of 3 May"))
    ((_, event),) = ledger.history("w", offset + 1, offset + 1)
    assert isinstance(event, UndoEvent)
    assert (event.status, event.owner, event.verified) == (UndoStatus.UNDONE, "delivery", True)
