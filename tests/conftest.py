"""Server fixtures and settings shared by all tests.

Each session has one broker and one Redis, started on first use. Tests share a broker by using their own
`topic_prefix`. A test that stops, kills or flushes a server uses `own_kafka` or `own_redis` instead.

Servers come from the first available source:

1. AMENDS_TEST_KAFKA (host:port) and AMENDS_TEST_REDIS (a URL).
2. Containers of the images in docker-compose.yml, if Docker is running.
3. Local programs: Apache Kafka, and `redis-server` or Valkey. What is missing is downloaded.

AMENDS_TEST_SERVERS=containers or =programs restricts the choice between the last two.
"""

from __future__ import annotations

import gc
import os
import sys
import threading
import uuid
from collections.abc import Callable, Iterator
from typing import Any

import pytest
from hypothesis import HealthCheck
from hypothesis import settings as hypothesis_settings
from tests.containers.servers import start_kafka_container, start_redis_container, why_no_container
from tests.support.pipeline import MemoryPipeline, memory_pipeline
from tests.support.shared_broker import NEVER_RESTARTED

from amends.local.servers.kafka import KafkaServer, start_kafka
from amends.local.servers.kafka_jars import USUAL, BrokerSetup
from amends.local.servers.redis import RedisServer, start_redis
from amends.producers.execution.condition import SharedCondition

# The suites import large frameworks, and with the default thresholds the collector would scan them again and again.
gc.set_threshold(20_000, 20, 20)

# Taken out of the environment: what tests start would refuse them as unknown settings.
GIVEN_KAFKA = os.environ.pop("AMENDS_TEST_KAFKA", None)
GIVEN_REDIS = os.environ.pop("AMENDS_TEST_REDIS", None)
SERVERS = os.environ.pop("AMENDS_TEST_SERVERS", "any")
if SERVERS not in {"any", "containers", "programs"}:
    raise ValueError(f"AMENDS_TEST_SERVERS is {SERVERS!r}; there are any, containers, programs")

NO_KAFKA = "no Apache Kafka: "
NO_REDIS = "no Redis server: "

# A failure prints the blob that repeats it: @reproduce_failure(...).
# No limit on time: machines are shared, and a slow one is no failure.
# With CI set, `derandomize` would be on and would override TEST_SEED.
hypothesis_settings.register_profile(
    "amends", print_blob=True, derandomize=False, deadline=None, suppress_health_check=[HealthCheck.too_slow]
)
hypothesis_settings.load_profile("amends")


def pytest_collection_finish() -> None:
    gc.freeze()  # the imported modules and the collected tests last, so no collection needs to scan them


@pytest.fixture(scope="session")
def kafka() -> Iterator[KafkaServer]:
    """Apache Kafka, shared by the session."""
    yield from _apache_kafka(GIVEN_KAFKA, NEVER_RESTARTED)


@pytest.fixture
def own_kafka() -> Iterator[KafkaServer]:
    """An Apache Kafka of this test's own (about four seconds), to kill and restart."""
    yield from _apache_kafka(None)


@pytest.fixture(scope="session")
def redis_url() -> Iterator[str]:
    """The URL of a real Redis server, shared by the session."""
    for server in _redis_server(GIVEN_REDIS):
        yield server.url


@pytest.fixture
def own_redis() -> Iterator[RedisServer]:
    """A real Redis server of this test's own (0.1 s), to kill, restart and flush."""
    yield from _redis_server(None)


@pytest.fixture(scope="session")
def valkey_url() -> Iterator[str]:
    """The URL of the downloaded Valkey, shared by the session."""
    server = start_redis(preference="embedded")
    yield server.url
    server.stop()


@pytest.fixture
def topic_prefix() -> str:
    """A topic prefix that no other test uses."""
    return f"t{uuid.uuid4().hex[:10]}"


@pytest.fixture
def pipeline(monkeypatch: pytest.MonkeyPatch) -> Iterator[MemoryPipeline]:
    yield from memory_pipeline(monkeypatch)


@pytest.fixture
def work_while_agents_wait(pipeline: MemoryPipeline, monkeypatch: pytest.MonkeyPatch) -> None:
    """An agent that waits for the processor lets it work, on the test's clock."""

    def wait(condition: SharedCondition, look: Callable[[], Any], within_ms: int) -> Any:
        until_ms = pipeline.now_ms + within_ms
        while (found := look()) is None and until_ms - pipeline.now_ms >= 1_000:
            pipeline.work(1)
        return found

    monkeypatch.setattr(SharedCondition, "wait", wait)


def _apache_kafka(given: str | None, setup: BrokerSetup = USUAL) -> Iterator[KafkaServer]:
    in_container = given is None and _in_container("kafka", NO_KAFKA)
    server = start_kafka_container() if in_container else start_kafka(given, setup=setup)
    yield server
    server.stop()


def _redis_server(given: str | None) -> Iterator[RedisServer]:
    in_container = given is None and _in_container("redis", NO_REDIS)
    server = start_redis_container() if in_container else start_redis(given)
    yield server
    server.stop()


def _in_container(service: str, missing: str) -> bool:
    """Whether a server is to be a container; skips the test where it must be one and can't."""
    if SERVERS == "programs":
        return False
    reason = why_no_container(service)
    if reason is not None and SERVERS == "containers":
        pytest.skip(missing + reason)
    return reason is None


def pytest_terminal_summary(terminalreporter: pytest.TerminalReporter) -> None:
    """Say at the end how many tests were skipped because a server is missing."""
    reasons = [str(report.longrepr[2]) for report in terminalreporter.stats.get("skipped", []) if report.longrepr]
    for kind, missing in (
        ("Apache Kafka", NO_KAFKA),
        ("a Redis server", NO_REDIS),
    ):
        count = sum(missing in reason for reason in reasons)
        if count:
            terminalreporter.write_line(f"amends: {count} test(s) skipped because they need {kind}")


STATUS = pytest.StashKey[int]()


def pytest_sessionfinish(session: pytest.Session, exitstatus: int) -> None:
    session.config.stash[STATUS] = int(exitstatus)


def pytest_unconfigure(config: pytest.Config) -> None:
    """A commit that never comes back (librdkafka#5456) holds its thread, and Python waits for it at the end. Of a
    process of amends the watchdog makes an end; here all tests have been judged, so this does."""
    if hasattr(config, "workerinput"):
        return
    held = [thread for thread in threading.enumerate() if thread.name.startswith("amends-checkpoint")]
    for thread in held:
        thread.join(15)
    if any(thread.is_alive() for thread in held):
        sys.stdout.flush()
        print("a checkpoint of a test hangs in the client (librdkafka#5456): the run ends without it", file=sys.stderr)
        sys.stderr.flush()
        os._exit(config.stash.get(STATUS, 1))
