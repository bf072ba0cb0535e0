"""The schema registry contract, run against the fake registry and against Apicurio.

A real registry never reassigns an id, so each test puts its record names in a namespace of its own.
"""

from __future__ import annotations

import contextlib
import json
import uuid
from collections.abc import Iterator
from typing import Any

import pytest
from tests.contract.apicurio import apicurio
from tests.contract.schema_registry_server import FakeSchemaRegistry
from tests.support.record_samples import avro_body, full

from amends.kafka.errors import SettingsWrong
from amends.kafka.schema_registry import subjects as registering
from amends.kafka.schema_registry.cache import SchemaRegistry
from amends.kafka.schema_registry.client import SchemaRegistryClient
from amends.kafka.schema_registry.responses import NoSchemaRegistry, SchemaRegistryAnswered
from amends.kafka.schema_registry.settings import SchemaRegistrySettings
from amends.kafka.schema_registry.subjects import (
    LEVEL,
    Subject,
    examine,
    find_schema_ids,
    register,
    schema_json,
    schema_subject,
)
from amends.local.errors import ServerUnavailable
from amends.schemas.facts import StepEvent, Timeout
from amends.schemas.serialization.codec import (
    ON_TOPICS,
    Record,
    UnreadableRecord,
    decode,
    encode_value,
    schema_of,
    use_framing,
)
from amends.schemas.serialization.registry_framing import frame, framed_id


@pytest.fixture(scope="module", params=["ours", pytest.param("apicurio", marks=pytest.mark.kafka)])
def url(request: pytest.FixtureRequest) -> Iterator[str]:
    with contextlib.ExitStack() as stack:
        if request.param == "ours":
            yield stack.enter_context(FakeSchemaRegistry()).url
            return
        try:
            url = stack.enter_context(apicurio())
        except ServerUnavailable as error:
            pytest.skip(f"no Apicurio Registry: {error}")
        yield url


@pytest.fixture
def settings(url: str) -> SchemaRegistrySettings:
    return SchemaRegistrySettings(url=(url,), request_ms=60_000, start_within_ms=300_000)


@pytest.fixture
def client(settings: SchemaRegistrySettings, monkeypatch: pytest.MonkeyPatch) -> Iterator[SchemaRegistryClient]:
    """A client, and subjects that no other test has."""
    namespace = f"amends.t{uuid.uuid4().hex[:8]}"

    def schema(record: type[Record]) -> dict[str, Any]:
        return {**schema_of(record), "namespace": namespace}

    monkeypatch.setattr(registering, "schema_of", schema)
    with SchemaRegistryClient(settings) as client:
        yield client


@pytest.fixture
def registry(settings: SchemaRegistrySettings, client: SchemaRegistryClient) -> Iterator[SchemaRegistry]:
    before = use_framing(None)
    registry = SchemaRegistry(settings)
    yield registry
    use_framing(before)
    registry.stop()


def of(subjects: list[Subject], record: type[Record]) -> Subject:
    return next(subject for subject in subjects if subject.subject == schema_subject(record))


def changed(record: type[Record], **field: Any) -> str:
    schema = json.loads(schema_json(record))
    schema["fields"].append(field)
    return json.dumps(schema)


def test_nothing_is_registered_at_first_and_each_subject_says_what_to_do(client: SchemaRegistryClient) -> None:
    assert find_schema_ids(client) == {}
    for subject in examine(client):
        assert (subject.id, subject.version, subject.versions) == (None, None, ())
        assert "amends schemas register" in subject.problems[0]


def test_registering_sets_the_level_assigns_ids_and_is_idempotent(client: SchemaRegistryClient) -> None:
    subjects = register(client)
    assert [subject.problems for subject in subjects] == [()] * len(ON_TOPICS)
    assert {subject.compatibility for subject in subjects} == {LEVEL}
    ids = find_schema_ids(client)
    assert len(set(ids.values())) == len(ON_TOPICS)
    assert of(subjects, Timeout).id == ids[Timeout]
    assert register(client) == subjects == examine(client)


def test_the_registry_enforces_the_compatibility_level(client: SchemaRegistryClient) -> None:
    register(client)
    with pytest.raises(SchemaRegistryAnswered) as refused:
        client.register(schema_subject(Timeout), changed(Timeout, name="mood", type="string"))
    assert refused.value.status == 409


def test_a_schema_comes_back_by_its_id_as_it_was_registered(client: SchemaRegistryClient) -> None:
    register(client)
    for record, number in find_schema_ids(client).items():
        found = client.schema(number)
        assert found is not None
        assert json.loads(found["schema"]) == json.loads(schema_json(record))


def test_a_missing_schema_is_none_and_not_an_error(client: SchemaRegistryClient) -> None:
    assert client.schema(2_000_000_000) is None
    assert client.versions("amends.nothing") == []
    assert client.compatibility("amends.nothing") == ""
    assert client.find("amends.nothing", schema_json(Timeout)) is None
    register(client)
    assert client.version(schema_subject(Timeout), 99) is None
    assert client.find(schema_subject(Timeout), changed(Timeout, name="mood", type="string")) is None


def test_an_incompatibility_is_named_by_subject_version_and_field_and_nothing_is_changed(
    client: SchemaRegistryClient,
) -> None:
    client.register(schema_subject(StepEvent), changed(StepEvent, name="mood", type="string"))
    subjects = register(client)
    (problem, *_) = of(subjects, StepEvent).problems
    assert "version 1: StepEvent.mood is gone, and had no default" in problem
    assert find_schema_ids(client) == {}
    assert client.versions(schema_subject(Timeout)) == []


def test_a_compatible_newer_version_may_exist_beside_ours(client: SchemaRegistryClient) -> None:
    client.register(schema_subject(Timeout), changed(Timeout, name="mood", type=["null", "string"], default=None))
    subject = of(register(client), Timeout)
    assert (subject.version, subject.versions, subject.problems) == (2, (1, 2), ())


def test_a_lowered_compatibility_level_is_a_problem_until_it_is_set_again(client: SchemaRegistryClient) -> None:
    register(client)
    client.set_compatibility(schema_subject(Timeout), "NONE")
    (problem,) = of(examine(client), Timeout).problems
    assert problem.startswith("its compatibility is NONE, and must be FULL_TRANSITIVE")
    assert of(register(client), Timeout).problems == ()


def test_a_process_learns_its_ids_and_reads_framed_and_unframed_records(
    client: SchemaRegistryClient, registry: SchemaRegistry
) -> None:
    plain = encode_value(full(StepEvent))
    register(client)
    use_framing(registry.start().framing)
    framed = encode_value(full(StepEvent))
    assert framed_id(framed) == find_schema_ids(client)[StepEvent]
    assert decode(framed) == decode(plain) == full(StepEvent)


def test_a_third_party_schema_id_is_looked_up_and_an_unknown_one_is_unreadable(
    client: SchemaRegistryClient, registry: SchemaRegistry
) -> None:
    register(client)
    newer = changed(Timeout, name="mood", type=["null", "string"], default=None)
    number = client.register(schema_subject(Timeout), newer)
    use_framing(registry.start().framing)
    assert decode(frame(number) + avro_body(full(Timeout), json.loads(newer), mood="blue")) == full(Timeout)
    with pytest.raises(UnreadableRecord, match="not in the schema registry"):
        decode(frame(2_000_000_000) + b"\x02a")


def test_a_start_with_nothing_registered_is_refused(registry: SchemaRegistry) -> None:
    with pytest.raises(SettingsWrong, match="amends schemas register"):
        registry.start()


def test_a_url_with_a_wrong_path_is_reported(client: SchemaRegistryClient, settings: SchemaRegistrySettings) -> None:
    with (
        SchemaRegistryClient(settings.model_copy(update={"url": (f"{settings.url[0]}/wrong",)})) as lost,
        pytest.raises(NoSchemaRegistry, match="no registry at this path"),
    ):
        lost.versions(schema_subject(Timeout))
