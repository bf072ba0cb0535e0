"""A process opens its schema registry client once, closes it, and reports its state to monitoring."""

from __future__ import annotations

from collections.abc import Iterator

import pytest
from tests.contract.schema_registry_server import FakeSchemaRegistry
from tests.support.kafka_helpers import DEADLINE_S
from tests.support.record_samples import full

from amends.common.monitoring.health_server import Health
from amends.kafka.errors import SettingsWrong
from amends.kafka.schema_registry.lifecycle import (
    close_schema_registry,
    open_schema_registry,
    with_schema_registry,
    with_schema_registry_metrics,
)
from amends.schemas.facts import StepEvent
from amends.schemas.serialization.codec import encode_value
from amends.schemas.serialization.registry_framing import framed_id


@pytest.fixture
def server(monkeypatch: pytest.MonkeyPatch) -> Iterator[FakeSchemaRegistry]:
    close_schema_registry()
    with FakeSchemaRegistry() as server:
        monkeypatch.setenv("AMENDS_SCHEMA_REGISTRY__URL", server.url)
        monkeypatch.setenv("AMENDS_SCHEMA_REGISTRY__AUTO_REGISTER", "true")
        monkeypatch.setenv("AMENDS_SCHEMA_REGISTRY__REQUEST_MS", str(DEADLINE_S * 1000))
        monkeypatch.setenv("AMENDS_SCHEMA_REGISTRY__START_WITHIN_MS", str(DEADLINE_S * 1000))
        yield server
        close_schema_registry()


def healthy() -> Health:
    return Health(True, "", {"open": 3})


def is_framed() -> bool:
    return framed_id(encode_value(full(StepEvent))) is not None


def test_no_registry_is_opened_unless_configured(server: FakeSchemaRegistry, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.delenv("AMENDS_SCHEMA_REGISTRY__URL")
    assert open_schema_registry() is None
    assert with_schema_registry(healthy)() == healthy()
    assert with_schema_registry_metrics(None) is None


def test_it_is_opened_once_until_it_is_closed(server: FakeSchemaRegistry) -> None:
    opened = open_schema_registry()
    assert opened is not None
    assert is_framed()
    asked = len(server.asked)
    assert open_schema_registry() is opened
    assert len(server.asked) == asked
    close_schema_registry()
    assert not is_framed()


def test_a_read_only_registry_sends_no_request_until_it_must_write(server: FakeSchemaRegistry) -> None:
    opened = open_schema_registry(learns=False)
    assert opened is not None
    assert (server.asked, is_framed()) == ([], False)
    assert opened.try_learn(DEADLINE_S * 1000) == ""
    assert is_framed()


def test_a_registry_that_rejects_the_start_is_not_opened(
    server: FakeSchemaRegistry, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("AMENDS_SCHEMA_REGISTRY__AUTO_REGISTER", "false")
    with pytest.raises(SettingsWrong):
        open_schema_registry()
    assert with_schema_registry(healthy)() == healthy()


def test_health_and_metrics_show_the_registry_state_and_an_outage_is_not_unhealthy(server: FakeSchemaRegistry) -> None:
    server.fault = (503, b"away")
    opened = open_schema_registry()
    assert opened is not None
    seen = with_schema_registry(healthy)()
    assert seen.healthy
    assert seen.detail["open"] == 3
    told = seen.detail["schema_registry"]
    assert isinstance(told, dict)
    assert (told["encoding"], "HTTP 503" in told["trouble"]) == ("single-object", True)
    metrics = with_schema_registry_metrics(lambda: b"a 1\n")
    assert metrics is not None
    lines = metrics().decode().splitlines()
    assert lines[0] == "a 1"
    assert "amends_schema_registry_known 0" in lines
    server.fault = None
    assert opened.try_learn(DEADLINE_S * 1000) == ""
    assert with_schema_registry(healthy)().detail["schema_registry"] == {"encoding": "registry", "trouble": ""}
    assert "amends_schema_registry_known 1" in metrics().decode().splitlines()
