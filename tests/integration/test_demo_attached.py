"""`amends demo --attach` runs agents against shared components and services that are already running."""

from __future__ import annotations

import os
import re
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest
from tests.support.processes import left_running, new_mark

from amends.kafka.settings import KafkaSettings
from amends.local.scenarios.processes import ScenarioProcesses
from amends.local.scenarios.services import DemoServices, demo_services
from amends.local.servers.kafka import KafkaServer
from amends.local.story.tools import LANES
from amends.local.supervision.components import ManagedProcesses, environment, make_topics

AMENDS = [sys.executable, "-m", "amends.console.main"]
LIMIT_S = 200


@pytest.fixture
def elsewhere(
    kafka: KafkaServer, redis_url: str, topic_prefix: str, tmp_path: Path
) -> Iterator[tuple[dict[str, str], DemoServices]]:
    """What runs elsewhere: its variables, and its services."""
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
        cast = ScenarioProcesses(ManagedProcesses(variables, tmp_path))
        try:
            cast.start_processor()
            cast.start_compensator()
            cast.wait_until_ready()
            yield variables, outside
        finally:
            cast.stop()


def demo(variables: dict[str, str], *options: str) -> subprocess.CompletedProcess[str]:
    kept = {name: value for name, value in os.environ.items() if not name.startswith("AMENDS_")}
    command = [*AMENDS, "demo", "--attach", *options]
    return subprocess.run(
        command, env={**kept, **variables}, capture_output=True, text=True, timeout=LIMIT_S, check=False
    )


def test_scenarios_run_one_after_another_against_running_components(
    elsewhere: tuple[dict[str, str], DemoServices],
) -> None:
    variables, outside = elsewhere
    mark = new_mark()
    killed = demo({**variables, **mark}, "--scene", "killed")
    assert killed.returncode == 0, killed.stdout + killed.stderr
    assert "All is well" in killed.stdout
    assert "the compensator at 127.0.0.1 waits for a response that will never arrive" in killed.stdout
    refused = demo({**variables, **mark}, "--scene", "failed-call")
    assert refused.returncode == 0, refused.stdout + refused.stderr
    told = set(re.findall(r"order-[0-9a-f]{8}-\d+", refused.stdout))
    assert len(told) == 1, "it tells of its own order, and not of the one before"
    assert len({thing.order for thing in outside.world()}) == 2
    assert left_running(mark) == []


@pytest.mark.parametrize(
    ("missing", "words"),
    [
        ("STORY_SHIPPING_URL", "each service: set STORY_SHIPPING_URL"),
        ("AMENDS_KAFKA__LANES", "AMENDS_KAFKA__LANES lacks payments, warehouse, shipping, ledger"),
    ],
)
def test_a_missing_variable_is_named_before_anything_runs(missing: str, words: str) -> None:
    variables = {
        "AMENDS_KAFKA__BOOTSTRAP_SERVERS": "127.0.0.1:1",
        "AMENDS_KAFKA__LANES": ",".join(LANES),
        "STORY_PAYMENTS_URL": "http://127.0.0.1:1",
        "STORY_WAREHOUSE_URL": "http://127.0.0.1:1",
        "STORY_SHIPPING_URL": "http://127.0.0.1:1",
    }
    run = demo({name: value for name, value in variables.items() if name != missing})
    assert (run.returncode, words in run.stderr) == (2, True), run.stderr


def test_attached_mode_rejects_embedded_servers() -> None:
    run = demo({}, "--embedded")
    assert run.returncode == 2
    assert "leave out --redis and --embedded" in run.stderr
