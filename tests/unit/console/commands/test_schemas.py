"""`amends schemas`: its text and JSON output about the schema registry, and its exit codes."""

from __future__ import annotations

import json
from collections.abc import Callable, Iterator

import pytest
from tests.contract.schema_registry_server import FakeSchemaRegistry

from amends.console.cli.app import run
from amends.kafka.schema_registry.client import SchemaRegistryClient
from amends.kafka.schema_registry.settings import SchemaRegistrySettings
from amends.kafka.schema_registry.subjects import LEVEL, schema_json
from amends.schemas.facts import StepEvent
from amends.schemas.serialization.codec import ON_TOPICS

CommandResult = tuple[int, str, str]


@pytest.fixture
def server(monkeypatch: pytest.MonkeyPatch) -> Iterator[FakeSchemaRegistry]:
    with FakeSchemaRegistry() as server:
        monkeypatch.setenv("AMENDS_SCHEMA_REGISTRY__URL", server.url)
        yield server


@pytest.fixture
def amends(capsys: pytest.CaptureFixture[str]) -> Callable[..., CommandResult]:
    def call(*arguments: str) -> CommandResult:
        code = run(["schemas", *arguments])
        output = capsys.readouterr()
        return code, " ".join(output.out.split()), " ".join(output.err.split())

    return call


def test_missing_schemas_are_listed_and_then_registered(
    server: FakeSchemaRegistry, amends: Callable[..., CommandResult]
) -> None:
    code, out, _ = amends("check")
    assert (code, "run `amends schemas register`" in out) == (4, True)
    code, out, _ = amends("register")
    assert (code, out) == (0, f"the schema registry has all {len(ON_TOPICS)} schemas; each subject is {LEVEL}")
    code, out, _ = amends("list")
    assert (code, out.count(LEVEL)) == (0, len(ON_TOPICS))
    assert amends("check")[0] == 0


def test_programs_get_subjects_ids_and_problems(
    server: FakeSchemaRegistry, amends: Callable[..., CommandResult]
) -> None:
    amends("register")
    with SchemaRegistryClient(SchemaRegistrySettings(url=(server.url,))) as client:
        client.set_compatibility("amends.StepEvent", "BACKWARD")
    code, out, _ = amends("check", "--json")
    subjects = {row["subject"]: row for row in json.loads(out)["subjects"]}
    assert code == 4
    assert len({row["id"] for row in subjects.values()}) == len(ON_TOPICS)
    assert subjects["amends.StepEvent"]["compatibility"] == "BACKWARD"
    assert "must be FULL_TRANSITIVE" in subjects["amends.StepEvent"]["problems"][0]
    assert json.loads(amends("list", "--json")[1])["subjects"] == list(subjects.values())


def test_an_incompatible_schema_is_named_and_nothing_is_registered(
    server: FakeSchemaRegistry, amends: Callable[..., CommandResult]
) -> None:
    other = json.loads(schema_json(StepEvent))
    other["fields"] = [{**field, "type": "long"} if field["name"] == "step_id" else field for field in other["fields"]]
    with SchemaRegistryClient(SchemaRegistrySettings(url=(server.url,))) as client:
        client.register("amends.StepEvent", json.dumps(other))
        code, out, _ = amends("register", "--json")
        (row,) = (row for row in json.loads(out)["subjects"] if row["subject"] == "amends.StepEvent")
        assert code == 4
        assert 'version 1: StepEvent.step_id was "long" and became "string"' in row["problems"][0]
        assert client.versions("amends.Timeout") == []


def test_each_registry_failure_has_its_exit_code_and_message(
    server: FakeSchemaRegistry, amends: Callable[..., CommandResult], monkeypatch: pytest.MonkeyPatch
) -> None:
    server.fault = (503, b"down for repair")
    code, _, err = amends("register")
    assert (code, "down for repair" in err) == (1, True)
    server.fault = (401, b"")
    code, _, err = amends("list")
    assert (code, "AMENDS_SCHEMA_REGISTRY__PASSWORD" in err) == (2, True)
    monkeypatch.delenv("AMENDS_SCHEMA_REGISTRY__URL")
    code, _, err = amends("register")
    assert (code, "AMENDS_SCHEMA_REGISTRY__URL" in err) == (2, True)
    code, out, _ = amends("check")
    assert (code, "all can be read" in out) == (0, True)
