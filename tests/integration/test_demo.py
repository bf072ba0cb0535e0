"""Runs the demo and `amends up` as programs, and checks their output, their exit codes and their cleanup."""

from __future__ import annotations

import os
import shutil
import signal
import sqlite3
import subprocess
import sys
import threading
from pathlib import Path

import pytest
from tests.integration.console_fixtures import Amends
from tests.integration.demo_runs import run_demo
from tests.support.processes import left_running, new_mark

from amends.local.servers.kafka import KafkaServer
from amends.local.supervision.components import AMENDS

TRAVEL = Path(__file__).parents[1] / "support" / "sqlite_travel.py"
LIMIT_S = 170


@pytest.fixture
def given(kafka: KafkaServer, redis_url: str) -> list[str]:
    """The options that select the shared servers."""
    return ["--kafka", kafka.bootstrap_servers, "--redis", redis_url]


@pytest.mark.failure_case("C24")
@pytest.mark.kafka
@pytest.mark.redis
@pytest.mark.exhaustive
def test_a_service_that_stays_down_causes_a_dead_letter_and_blocks_nothing_else(given: list[str]) -> None:
    output = run_demo("--scene", "remote-down", *given)
    assert "Dead letter: shipping.buy_label" in output
    assert "Incident, open" in output
    assert "deleted the topics and groups of this run" in output


@pytest.mark.exhaustive
def test_the_demo_runs_on_the_downloaded_servers_alone() -> None:
    output = run_demo("--embedded")
    assert "Kafka: apache-kafka" in output
    assert "Redis: valkey" in output
    assert "SIGKILL to the agent" in output


@pytest.mark.exhaustive
@pytest.mark.parametrize("name", ["SIGINT", pytest.param("SIGKILL", marks=pytest.mark.exhaustive)])
def test_a_demo_that_is_ended_in_the_middle_leaves_nothing_running(name: str) -> None:
    mark, output = new_mark(), ""
    demo = subprocess.Popen(
        [*AMENDS, "demo", "--embedded"],
        env={**os.environ, **mark},
        stdout=subprocess.PIPE,
        stderr=subprocess.DEVNULL,
        text=True,
        start_new_session=True,
    )
    assert demo.stdout is not None
    with demo.stdout as lines:
        while "calls payments.charge" not in output:
            line = lines.readline()
            assert line, output
            output += line
        demo.send_signal(signal.Signals[name])
        assert demo.wait(60) != 0
    assert left_running(mark) == []
    assert "Kafka: apache-kafka" in output
    assert "Redis: valkey" in output


def test_an_unknown_scenario_is_rejected_with_the_valid_ones(amends: Amends) -> None:
    code, _, error = amends("demo", "--scene", "no-such")
    assert code == 2
    assert "killed" in error


def test_a_scenario_and_a_seed_together_are_rejected(amends: Amends) -> None:
    code, _, error = amends("demo", "--scene", "clean", "--seed", "3")
    assert code == 2
    assert "one of --scene and --seed" in error


@pytest.mark.parametrize("is_embedded", [False, pytest.param(True, marks=pytest.mark.exhaustive)])
def test_up_runs_a_users_own_tools_until_it_is_stopped(
    is_embedded: bool, given: list[str], topic_prefix: str, tmp_path: Path
) -> None:
    mark = new_mark()
    shutil.copy(TRAVEL, tmp_path / "travel.py")
    database = tmp_path / "bookings.sqlite"  # a path relative to where both commands are given
    kept = {name: value for name, value in os.environ.items() if not name.startswith(("AMENDS_", "BOOKINGS"))}
    environment = {**kept, **mark, "AMENDS_KAFKA__TOPIC_PREFIX": topic_prefix, "AMENDS_COMPENSATOR__PROCESSES": "1"}
    servers = ["--embedded"] if is_embedded else [*given, "--no-console"]
    up = subprocess.Popen(
        [*AMENDS, "up", *servers, "--module", "travel", "--lane", "bookings"],
        env=environment, cwd=tmp_path, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True,
    )  # fmt: skip
    watchdog = threading.Timer(LIMIT_S, up.kill)
    watchdog.start()
    try:
        exports = read_exports(up)
        agent = subprocess.run(
            [sys.executable, "travel.py", "fail"],
            env={**environment, **exports}, cwd=tmp_path, capture_output=True, text=True, timeout=60, check=False,
        )  # fmt: skip
        assert "RuntimeError: the guest changed her mind" in agent.stderr, agent.stderr
        assert wait_for_states(database) == [("AM 42", "cancelled"), ("Harbour Inn", "cancelled")]
        up.send_signal(signal.SIGTERM)
        assert up.wait(60) == 0
    finally:
        watchdog.cancel()
        up.kill()
        up.wait()
        assert up.stdout is not None
        up.stdout.close()
    assert left_running(mark) == []


def read_exports(up: subprocess.Popen[str]) -> dict[str, str]:
    """Read what `amends up` prints, up to the last of its `export` lines."""
    exports: dict[str, str] = {}
    assert up.stdout is not None
    printed = ""
    for line in up.stdout:
        printed += line
        if line.strip().startswith("export "):
            name, _, value = line.strip().removeprefix("export ").partition("=")
            exports[name] = value
            if name == "AMENDS_COMPENSATOR__REDIS_URL":
                return exports
    pytest.fail(f"`amends up` ended before it was ready:\n{printed}")


def wait_for_states(database: Path) -> list[tuple[str, str]]:
    """Return what stands in the example's database once nothing is booked any more, or at the deadline."""
    waited = threading.Event()
    rows: list[tuple[str, str]] = []
    for _ in range(300):
        connection = sqlite3.connect(database)
        rows = [
            (str(what), str(state))
            for what, state in connection.execute("SELECT what, state FROM bookings ORDER BY what")
        ]
        connection.close()
        if rows and all(state == "cancelled" for _, state in rows):
            return rows
        waited.wait(0.1)
    return rows
