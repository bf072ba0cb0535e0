"""`amends demo --attach` runs agents against shared components and services that are already running."""

from __future__ import annotations

import re
import uuid
from collections.abc import Iterator

import pytest
from tests.integration.console_fixtures import Amends
from tests.integration.demo_runs import run_demo

from amends.kafka.settings import KafkaSettings
from amends.local.scenarios.processes import ScenarioProcesses
from amends.local.scenarios.services import DemoServices, demo_services
from amends.local.servers.kafka import KafkaServer
from amends.local.story.tools import LANES
from amends.local.supervision.components import ManagedProcesses, environment, make_topics

Elsewhere = tuple[dict[str, str], DemoServices]


@pytest.fixture(scope="module")
def elsewhere(kafka: KafkaServer, redis_url: str, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Elsewhere]:
    """What runs elsewhere: its variables, and its services."""
    topic_prefix = f"t{uuid.uuid4().hex[:10]}"
    settings = KafkaSettings(
        bootstrap_servers=kafka.bootstrap_servers,
        topic_prefix=topic_prefix,
        lanes=LANES,
        partitions=2,
        replication_factor=1,
    )
    with demo_services() as outside:
        make_topics(settings)
        own = {"AMENDS_PROCESSOR__APPLICATION_ID": topic_prefix, "AMENDS_COMPENSATOR__REGISTRY_PREFIX": topic_prefix}
        variables = {**environment(settings, redis_url), **own, **outside.environment}
        cast = ScenarioProcesses(ManagedProcesses(variables, tmp_path_factory.mktemp("elsewhere")))
        try:
            cast.start_processor()
            cast.start_compensator()
            cast.wait_until_ready()
            yield variables, outside
        finally:
            cast.stop()


@pytest.mark.exhaustive
def test_scenarios_run_one_after_another_against_running_components(elsewhere: Elsewhere) -> None:
    variables, outside = elsewhere
    earlier = {thing.order for thing in outside.world()}
    killed = run_demo("--attach", "--scene", "killed", **variables)
    assert "the compensator at 127.0.0.1 waits for a response that will never arrive" in killed
    refused = run_demo("--attach", "--scene", "irreversible", **variables)
    assert "Incident, open" in refused
    told = set(re.findall(r"order-[0-9a-f]{8}-\d+", refused))
    assert len(told) == 1, "it tells of its own order, and not of the one before"
    assert len({thing.order for thing in outside.world()} - earlier) == 2


@pytest.mark.exhaustive
def test_a_rejected_call_has_the_earlier_calls_undone(elsewhere: Elsewhere) -> None:
    assert "COMPENSATED" in run_demo("--attach", "--scene", "failed-call", **elsewhere[0])


@pytest.mark.exhaustive
def test_nothing_is_undone_if_nothing_fails(elsewhere: Elsewhere) -> None:
    output = run_demo("--attach", "--scene", "clean", **elsewhere[0])
    assert "SUCCEEDED" in output
    assert "starts to undo" not in output


@pytest.mark.parametrize(
    ("missing", "words"),
    [
        ("STORY_SHIPPING_URL", "each service: set STORY_SHIPPING_URL"),
        ("AMENDS_KAFKA__LANES", "AMENDS_KAFKA__LANES lacks payments, warehouse, shipping, ledger"),
    ],
)
def test_a_missing_variable_is_named_before_anything_runs(
    missing: str, words: str, amends: Amends, monkeypatch: pytest.MonkeyPatch
) -> None:
    variables = {
        "AMENDS_KAFKA__BOOTSTRAP_SERVERS": "127.0.0.1:1",
        "AMENDS_KAFKA__LANES": ",".join(LANES),
        "STORY_PAYMENTS_URL": "http://127.0.0.1:1",
        "STORY_WAREHOUSE_URL": "http://127.0.0.1:1",
        "STORY_SHIPPING_URL": "http://127.0.0.1:1",
    }
    for name, value in variables.items():
        monkeypatch.setenv(name, value)
    monkeypatch.delenv(missing)
    code, _, error = amends("demo", "--attach")
    assert (code, words in error) == (2, True), error


def test_attached_mode_rejects_embedded_servers(amends: Amends) -> None:
    code, _, error = amends("demo", "--attach", "--embedded")
    assert code == 2
    assert "leave out --redis and --embedded" in error
