"""The default broker address. A container started without settings reports at once what to set."""

from __future__ import annotations

import os
import socket
import subprocess
import sys
from pathlib import Path

import pytest

from amends.kafka.access.default_broker import load_kafka_settings
from amends.kafka.errors import SettingsWrong

DEFAULT = ("127.0.0.1", 9092)
WORDS = "AMENDS_KAFKA__BOOTSTRAP_SERVERS is not set, and no broker is listening at the default address 127.0.0.1:9092"


def someone_listens() -> bool:
    with socket.socket() as probe:
        return probe.connect_ex(DEFAULT) == 0


needs_nobody_there = pytest.mark.skipif(someone_listens(), reason="somebody listens at 127.0.0.1:9092")


@pytest.mark.slow
@needs_nobody_there
def test_an_unreachable_default_broker_is_an_error_that_names_the_setting() -> None:
    with pytest.raises(SettingsWrong) as raised:
        load_kafka_settings(env={})
    assert WORDS in str(raised.value)


def test_a_reachable_default_broker_is_used() -> None:
    with socket.socket() as server:
        server.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        try:
            server.bind(DEFAULT)
        except OSError:
            pass  # somebody else listens there, which serves as well
        else:
            server.listen()
        assert load_kafka_settings(env={}).bootstrap_servers == "127.0.0.1:9092"


def test_a_configured_broker_is_not_checked(tmp_path: Path) -> None:
    named = load_kafka_settings(env={"AMENDS_KAFKA__BOOTSTRAP_SERVERS": "127.0.0.1:9092"})
    assert named.bootstrap_servers == "127.0.0.1:9092"
    assert load_kafka_settings("127.0.0.1:1", env={}).bootstrap_servers == "127.0.0.1:1"
    file = tmp_path / "amends.toml"
    file.write_text('[kafka]\nbootstrap_servers = "127.0.0.1:2"\n', "utf-8")
    assert load_kafka_settings(env={"AMENDS_CONFIG_FILE": str(file)}).bootstrap_servers == "127.0.0.1:2"


@pytest.mark.slow
@needs_nobody_there
@pytest.mark.parametrize("command", [["processor"], ["compensator", "shop"], ["topics", "create"]])
def test_each_command_reports_a_missing_broker_before_it_waits(command: list[str], tmp_path: Path) -> None:
    environment = {name: value for name, value in os.environ.items() if not name.startswith("AMENDS_")}
    run = subprocess.run(
        [sys.executable, "-m", "amends.console.main", *command],
        cwd=tmp_path,
        env=environment,
        capture_output=True,
        text=True,
        check=False,
        timeout=60,
    )
    assert (run.returncode, WORDS in run.stderr) == (2, True), run.stderr
