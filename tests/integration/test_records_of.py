"""An agent that writes an older release's format rejects, before the call, anything that format cannot express."""

from __future__ import annotations

from collections.abc import Iterator

import pytest
from tests.integration.stub_processor import Answerer
from tests.support.shop_tools import WORLD, charge

from amends.kafka.admin.topics import create_topics
from amends.kafka.settings import KafkaSettings
from amends.local.servers.kafka import KafkaServer
from amends.producers import ProducerSettings, Runtime, Succeeded, workflow
from amends.producers.execution.kafka_ledger import kafka_runtime
from amends.tools import compensable
from amends.tools.errors import LedgerUnavailable


@compensable("shop.pay", fence="strict")
def pay(amount: int) -> dict[str, str]:
    WORLD.append(f"pay {amount}")
    return {"id": "pay_1"}


@pay.undo(arguments={"payment": "output.id"})
def repay(payment: str) -> None:
    WORLD.append(f"repay {payment}")


@pytest.fixture
def settings(kafka: KafkaServer, topic_prefix: str) -> KafkaSettings:
    settings = KafkaSettings(
        bootstrap_servers=kafka.bootstrap_servers,
        topic_prefix=topic_prefix,
        partitions=2,
        replication_factor=1,
        records_of="0.1.0",
    )
    create_topics(settings)
    WORLD.clear()
    return settings


@pytest.fixture
def runtime(settings: KafkaSettings) -> Iterator[Runtime]:
    runtime = kafka_runtime(settings, ProducerSettings(standing_within_ms=10_000))
    yield runtime
    runtime.close()


def test_a_call_that_the_older_release_cannot_represent_is_rejected_and_the_workflow_continues(
    runtime: Runtime, settings: KafkaSettings
) -> None:
    with Answerer(settings) as processor, workflow("w", agent="shop", runtime=runtime) as wf:
        with pytest.raises(LedgerUnavailable, match=r"Contract\.fence is set, but release 0\.1\.0 does not support"):
            pay(500)
        charge("cus_1", 500)
    assert wf.outcome == Succeeded()
    assert not [done for done in WORLD if done.startswith("pay")]
    assert "shop.charge SUCCEEDED" in processor.statuses("w")
    assert not [told for told in processor.statuses("w") if told == "shop.pay STARTED"]
