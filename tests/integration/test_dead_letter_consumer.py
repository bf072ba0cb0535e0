"""Another team's consumer reads dead letters with the printed schemas and without importing amends."""

import json
import runpy
import subprocess
import sys
from dataclasses import replace
from pathlib import Path

import pytest
from tests.integration.console_fixtures import STEP, ManualProcessor, call
from tests.support.kafka_helpers import ROOT, with_topics

from amends.compensators.service.dead_letter import headers_for
from amends.console.cli.exit_codes import NOT_FOUND, OK
from amends.kafka.consume.partition_reader import PartitionReader
from amends.kafka.produce.publisher import Publisher
from amends.schemas.commands import DeadLetter, Incident, IncidentState
from amends.schemas.facts import Failure, StepStatus, UndoEvent, UndoStatus, WorkflowEvent, WorkflowStatus
from amends.schemas.serialization.codec import decode, encode, fingerprint_of, schema_of
from amends.schemas.serialization.registry_framing import SCHEMA_HEADER, frame

CONSUMER = ROOT / "examples/dead_letter_consumer/consumer.py"
WITHOUT_AMENDS = (
    "import runpy, sys; sys.modules['amends'] = None; del sys.argv[0]; runpy.run_path(sys.argv[0], run_name='__main__')"
)


@pytest.fixture
def real(kafka, topic_prefix, amends, monkeypatch, tmp_path):
    """A processor on Apache Kafka, and a working directory with the printed schemas."""
    settings = with_topics(kafka, topic_prefix, partitions=1)
    for name in ("topic_prefix", "partitions", "replication_factor", "bootstrap_servers"):
        monkeypatch.setenv(f"AMENDS_KAFKA__{name.upper()}", str(getattr(settings, name)))
    monkeypatch.chdir(tmp_path)
    for name in ("DeadLetter", "Incident"):
        Path(f"{name}.avsc").write_text(amends("schemas", "show", name)[1])
    with Publisher(settings) as publisher, PartitionReader(settings) as reader:
        yield ManualProcessor(settings, publisher, reader)


def waiting(processor):
    settings = processor.settings
    command = [sys.executable, "-c", WITHOUT_AMENDS, CONSUMER, settings.bootstrap_servers, "default"]
    done = subprocess.run([*command, settings.topic_prefix], capture_output=True, text=True, timeout=120)
    assert done.returncode == 0, done.stderr
    return [json.loads(line) for line in done.stdout.splitlines()]


def failed_attempt(generation, attempt, message):
    started = UndoEvent("order-1", STEP, generation, attempt, UndoStatus.STARTED, "o")
    return started, replace(started, status=UndoStatus.FAILED, retryable=False, error=Failure("Gone", message))


def abandon_an_undo(processor):
    processor.write(
        WorkflowEvent("order-1", 0, WorkflowStatus.STARTED),
        call(StepStatus.STARTED),
        call(StepStatus.SUCCEEDED),
        WorkflowEvent("order-1", 0, WorkflowStatus.FAILED),
        *failed_attempt(0, 0, "first failure"),
    )


@pytest.mark.kafka
def test_a_dead_letter_is_listed_until_its_incident_closes_and_again_if_the_retry_fails(real: ManualProcessor, amends):
    def decide(decision):
        resolve = ("incidents", "resolve", real.incident().incident_id, "--reason", "tested", "--yes")
        code, _, error = amends(*resolve, "--decision", decision)
        assert code == OK, error
        real.turn()

    abandon_an_undo(real)
    (first,) = waiting(real)
    assert (first["workflow_id"], first["tool_name"], first["arguments"]) == ("order-1", "pay.charge", {})
    assert "first failure" in first["last_error"]

    decide("retry")
    assert waiting(real) == []

    retried = decode(real.read(real.settings.topics.undo("default"))[-1].value).entries[0]
    real.write(*failed_attempt(retried.generation, retried.attempt, "second failure"))
    (second,) = waiting(real)
    assert "second failure" in second["last_error"]
    (listed,) = json.loads(amends("dead-letters", "list", "--open", "--json")[1])
    assert listed["id"] == second["dead_letter_id"] != first["dead_letter_id"]

    decide("accept-loss")
    assert waiting(real) == []


@pytest.mark.kafka
def test_the_consumer_reads_registry_framing_and_skips_unreadable_commands(real: ManualProcessor):
    abandon_an_undo(real)
    topic = real.settings.topics.undo_dead_letters("default")
    (record,) = real.read(topic)
    framed = frame(7) + record.value[10:].replace(b"first failure", b"later failure")
    named = [(SCHEMA_HEADER, fingerprint_of(schema_of(DeadLetter)).hex().encode())]
    real.publisher.publish_sync(topic, key=record.key, value=framed, headers=named)
    headers = headers_for(record, group="g", lane="default", reason="not Avro", now_ms=1)
    real.publisher.publish_sync(topic, key=b"junk", value=b"junk", headers=headers)
    (found,) = waiting(real)
    assert "later failure" in found["last_error"]


@pytest.mark.kafka
def test_the_consumer_lists_incidents_without_a_letter_unless_they_are_another_lanes(real: ManualProcessor):
    for name, lane in {"ours": "default", "theirs": "mail", "shared": ""}.items():
        incident = Incident(name, "irreversible", IncidentState.OPEN, 1, "", "", lane=lane, attributes={"amount": "5"})
        real.publisher.publish_sync(real.settings.topics.incidents, key=name.encode(), value=encode(incident))
    found = {each["incident_id"]: (each["amount"], each["dead_letter_id"]) for each in waiting(real)}
    assert found == {"ours": ("5", None), "shared": ("5", None)}


def test_a_closed_incident_does_not_settle_a_later_dead_letter():
    is_settled = runpy.run_path(str(CONSUMER))["is_settled"]
    assert is_settled({"folded_to": 5}, {"state": "CLOSED", "folded_to": 6})
    assert not is_settled({"folded_to": 9}, {"state": "CLOSED", "folded_to": 6})
    assert not is_settled({"folded_to": 9}, None)


def test_the_manual_names_every_field_and_header_of_a_dead_letter(processor: ManualProcessor):
    abandon_an_undo(processor)
    (record,) = processor.read(processor.settings.topics.undo_dead_letters("default"))
    processor.write(b"junk")
    (copy,) = processor.read(processor.settings.topics.ledger_dead_letters)
    headers = [*headers_for(record, group="g", lane="default", reason="why", now_ms=1), *copy.headers]
    names = {field["name"] for field in schema_of(DeadLetter)["fields"]} | {name for name, _ in headers}
    manual = (ROOT / "docs/operations/dead-letters.md").read_text("utf-8")
    assert [name for name in sorted(names) if f"`{name}`" not in manual] == []


def test_a_schema_is_printed_by_any_spelling_and_for_each_release(amends):
    assert json.loads(amends("schemas", "show", "dead-letter")[1]) == schema_of(DeadLetter)
    old = json.loads(amends("schemas", "show", "StepEvent", "--release", "0.1.0")[1])
    assert "approval" not in {field["name"] for field in old["fields"]}
    code, _, error = amends("schemas", "show", "Letter")
    assert (code, "DeadLetter" in error) == (NOT_FOUND, True)
    code, _, error = amends("schemas", "show", "Incident", "--release", "../..")
    assert (code, "0.2.0" in error) == (NOT_FOUND, True)
