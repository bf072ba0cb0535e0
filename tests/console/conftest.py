"""The fixtures of the console's tests. Each module gets one installation, with its own topic prefix."""

from __future__ import annotations

import contextlib
import os
import uuid

import httpx
import pytest
from tests.console.deployment import Deployment, component, running_console
from tests.console.shop import LANE, running_shop

from amends.kafka.admin.topics import create_topics
from amends.kafka.settings import KafkaSettings, load_settings
from amends.producers import ProducerSettings
from amends.producers.execution.kafka_ledger import kafka_runtime


@pytest.fixture(scope="module")
def deployment_env():
    """More variables for every component. Override this fixture to change their settings."""
    return {}


@pytest.fixture(scope="module")
def headless_deployment(kafka, redis_url, deployment_env, tmp_path_factory):
    """The installation without a console."""
    prefix, directory = f"t{uuid.uuid4().hex[:10]}", tmp_path_factory.mktemp("deployment")
    env = {
        **{name: value for name, value in os.environ.items() if not name.startswith("AMENDS_")},
        "AMENDS_KAFKA__BOOTSTRAP_SERVERS": kafka.bootstrap_servers,
        "AMENDS_KAFKA__TOPIC_PREFIX": prefix,
        "AMENDS_KAFKA__LANES": LANE,
        "AMENDS_KAFKA__PARTITIONS": "2",
        "AMENDS_KAFKA__REPLICATION_FACTOR": "1",
        "AMENDS_PROCESSOR__APPLICATION_ID": prefix,
        "AMENDS_PROCESSOR__BREAKER_FAILURES": "0",  # one test's outage must not delay the undos of the next
        "AMENDS_COMPENSATOR__REDIS_URL": redis_url,
        "AMENDS_COMPENSATOR__REGISTRY_PREFIX": prefix,
        "AMENDS_COMPENSATOR__PROCESSES": "1",
        **deployment_env,
    }
    settings = load_settings(KafkaSettings, "kafka", env)
    create_topics(settings)
    producer = load_settings(ProducerSettings, "producer", env, standing_within_ms=120_000)
    with (
        running_shop() as shop,
        component(["processor"], env, directory / "processor.log") as processor,
        component(["compensator", "tests.console.shop"], env, directory / "compensator.log") as compensator,
        contextlib.closing(kafka_runtime(settings, producer)) as runtime,
    ):
        yield Deployment(
            settings, env, directory, shop, runtime, "", {"processor": processor, "compensator": compensator}
        )


@pytest.fixture(scope="module")
def deployment(headless_deployment):
    """A processor, a compensator, the console and a payment service, on real Kafka and Redis."""
    made = headless_deployment
    with (
        running_console(made.env, made.directory) as made.url,
        httpx.Client(base_url=made.url, trust_env=False, timeout=60) as made.http,
    ):
        yield made
    made.url = ""
