"""How agents and commands find the `amends up` of their directory."""

import os

import pytest

from amends.common.errors import SettingsWrong
from amends.compensators.settings import CompensatorSettings
from amends.console.commands.config import effective_settings
from amends.console.operations.processor_settings import load_processor_settings
from amends.kafka.access.default_broker import load_kafka_settings
from amends.kafka.settings import KafkaSettings, load_settings
from amends.local.dev_server.project import open_project
from amends.producers.callbacks.bootstrap import endpoint_from_environment
from amends.producers.execution.kafka_ledger import runtime_from_environment

BROKER = "127.0.0.1:20001"
MINE, DEFAULTS = ("mine", "mine", "mine"), ("amends", "amends", "amends-processor")


@pytest.fixture
def stopped(tmp_path, monkeypatch):
    (tmp_path / "below").mkdir()
    monkeypatch.chdir(tmp_path / "below")
    monkeypatch.setattr(os, "environ", {})
    with open_project(tmp_path) as project:
        kafka = {"bootstrap_servers": BROKER, "topic_prefix": "mine"}
        others = {"compensator": {"registry_prefix": "mine"}, "processor": {"application_id": "mine"}}
        project.publish({"kafka": kafka, **others})
        yield project


@pytest.fixture
def running(stopped):
    with stopped.ready({}):
        yield stopped


def load_names(**explicit):
    kafka = load_settings(KafkaSettings, "kafka", **explicit)
    compensator = load_settings(CompensatorSettings, "compensator", beside=kafka)
    return kafka.topic_prefix, compensator.registry_prefix, load_processor_settings(kafka).application_id


def test_a_running_server_is_used_from_below_and_announced_once(running, caplog):
    assert load_names() == load_names() == MINE
    assert caplog.text.count("uses the `amends up` of") == 1
    origins = {each.name: each.origin for each in effective_settings(KafkaSettings, "kafka", os.environ)}
    assert origins["bootstrap_servers"] == f"amends up ({running.folder / 'settings.json'})"


@pytest.mark.parametrize("in_file", [False, True])
@pytest.mark.parametrize("setting", [("kafka", "bootstrap_servers", BROKER), ("console", "url", "http://127.0.0.1:1")])
def test_nothing_is_taken_if_a_broker_or_console_is_configured(running, tmp_path, setting, in_file):
    section, name, value = setting
    (file := tmp_path / "amends.toml").write_text(f"[{section}]\n{name} = '{value}'")
    os.environ.update({"AMENDS_CONFIG_FILE": str(file)} if in_file else {f"AMENDS_{section}__{name}".upper(): value})
    assert load_names() == DEFAULTS


@pytest.mark.parametrize("broker", [BROKER, "127.0.0.1:20002"])
def test_nothing_is_taken_for_an_explicit_broker(running, broker, caplog):
    assert load_names(bootstrap_servers=broker) == DEFAULTS
    assert not caplog.text


def test_another_prefix_is_not_combined_with_the_servers_broker(running):
    os.environ["AMENDS_KAFKA__TOPIC_PREFIX"] = "team"
    with pytest.raises(SettingsWrong, match="give both the same prefix"):
        load_names()


def test_a_file_that_others_can_write_is_ignored(running):
    (running.folder / "settings.json").chmod(0o666)
    assert load_names() == DEFAULTS


def test_another_users_file_is_ignored(running, monkeypatch):
    monkeypatch.setattr(os, "geteuid", lambda: os.getuid() + 1)
    assert load_names() == DEFAULTS


@pytest.mark.parametrize("text", ["", "[]", "{}"])
def test_a_damaged_file_is_named(running, text):
    (running.folder / "settings.json").write_text(text)
    with pytest.raises(SettingsWrong, match="is damaged: restart"):
        load_names()


@pytest.mark.parametrize("start", [load_kafka_settings, runtime_from_environment])
def test_a_stopped_server_is_not_used_and_the_error_says_to_start_it(stopped, monkeypatch, start):
    monkeypatch.setattr("amends.kafka.access.default_broker._listens", lambda _: False)
    assert load_names() == DEFAULTS
    with pytest.raises(SettingsWrong, match="start `amends up`"):
        start()


@pytest.mark.parametrize("start", [runtime_from_environment, endpoint_from_environment])
def test_a_program_that_needs_no_broker_to_start_warns_that_the_server_is_stopped(stopped, monkeypatch, caplog, start):
    os.environ.update(AMENDS_MODE="observe")
    os.environ.update(AMENDS_CALLBACKS__TOKEN_SECRETS="t" * 32, AMENDS_CALLBACKS__SIGNING_SECRETS="s" * 32)
    monkeypatch.setattr("amends.producers.callbacks.bootstrap.KafkaLedger", lambda *_, **__: None)  # it would connect
    start()
    assert "uses the broker at the default address" in caplog.text
