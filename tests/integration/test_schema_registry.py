"""All components with a schema registry on Apache Kafka: both framings on one topic, and registry outages.

The tests use the fake in `tests/contract/schema_registry_server.py`, because they must control its outages.
"""

from __future__ import annotations

import json
import subprocess
import sys
from collections.abc import Callable, Iterator
from dataclasses import dataclass, field
from http.client import HTTPConnection
from pathlib import Path
from typing import Any

import pytest
from tests.contract.schema_registry_server import FakeSchemaRegistry
from tests.integration.undo_tools import lines_of
from tests.support.kafka_helpers import ROOT, eventually, settings_of
from tests.support.record_samples import avro_body

from amends.kafka import KafkaSettings
from amends.kafka.admin.topics import create_topics
from amends.kafka.consume.base import HEAD
from amends.kafka.consume.partition_reader import PartitionReader
from amends.kafka.produce.publisher import Publisher
from amends.kafka.records import Record
from amends.kafka.schema_registry.client import SchemaRegistryClient
from amends.kafka.schema_registry.settings import SchemaRegistrySettings
from amends.kafka.schema_registry.subjects import register, schema_json
from amends.local.servers.kafka import KafkaServer
from amends.local.supervision.child_process import free_port
from amends.local.supervision.components import AMENDS, ManagedProcess, ManagedProcesses
from amends.local.supervision.components import environment as variables_of
from amends.processors.runtime.watchdog import EXIT_CODE
from amends.schemas.attributes.workflows import RETENTION
from amends.schemas.commands import Phase, StatusRecord
from amends.schemas.facts import UndoEvent, WorkflowEvent, WorkflowStatus
from amends.schemas.keys import PAUSE_SNAPSHOT_KEY
from amends.schemas.serialization.codec import UnreadableRecord, decode
from amends.schemas.serialization.registry_framing import frame, framed_id
from amends.schemas.topics import FAUST, TRANSACTIONS

pytestmark = [pytest.mark.kafka, pytest.mark.redis]

MODULE = "tests.integration.undo_tools"
AGENT = """
import sys
from amends.producers import workflow
from tests.integration.undo_tools import plain

world, name = sys.argv[1:]
with workflow(name):
    plain(world, name)
    raise RuntimeError("the agent fails")
"""
EXPIRY = """
from amends.kafka.schema_registry.lifecycle import open_schema_registry
from amends.kafka.settings import KafkaSettings, load_settings
from amends.processors.runtime.expiry import expire

open_schema_registry()
expire(load_settings(KafkaSettings, "kafka"), [0], 0)
"""


@dataclass
class Deployment:
    """Topics of one test, a registry, and parts that are started by hand."""

    kafka: KafkaSettings
    registry: FakeSchemaRegistry
    parts: ManagedProcesses
    world: str
    health_port: int = field(default_factory=free_port)

    @property
    def url(self) -> dict[str, str]:
        return {"AMENDS_SCHEMA_REGISTRY__URL": self.registry.url}

    def command(self, *arguments: str, **environment: str) -> subprocess.CompletedProcess[str]:
        return self._run([*AMENDS, *arguments], **environment)

    def agent(self, name: str, **environment: str) -> None:
        ended = self._run([sys.executable, "-c", AGENT, self.world, name], **environment)
        assert "the agent fails" in ended.stderr, ended.stderr

    def _run(self, command: list[str], **environment: str) -> subprocess.CompletedProcess[str]:
        env = {**self.parts.environment, **environment}
        return subprocess.run(command, cwd=ROOT, env=env, capture_output=True, text=True, timeout=120, check=False)

    def processor(self, **environment: str) -> ManagedProcess:
        port = {"AMENDS_PROCESSOR__HEALTH_PORT": str(self.health_port)}
        return self.parts.amends("processor", "processor", environment={**self.url, **port, **environment})

    def compensator(self) -> ManagedProcess:
        return self.parts.amends("compensator", "compensator", MODULE, environment=self.url)

    def encoding(self) -> str | None:
        """Return what the processor writes now, None while it does not answer."""
        asks = HTTPConnection("127.0.0.1", self.health_port, timeout=10)
        try:
            asks.request("GET", "/healthz")
            encoding: str = json.loads(asks.getresponse().read())["schema_registry"]["encoding"]
        except OSError:
            return None
        finally:
            asks.close()
        return encoding

    def read(self, topic: str) -> list[Record]:
        with PartitionReader(self.kafka) as reader:
            ends = reader.ends(topic, range(self.kafka.partitions))
            return [record for batch in reader.read(dict.fromkeys(ends, HEAD), ends) for record in batch]

    def phase(self, name: str) -> Phase | None:
        statuses = [decode(r.value, r) for r in self.read(self.kafka.topics.workflows) if r.key == name.encode()]
        return next((status.phase for status in reversed(statuses) if isinstance(status, StatusRecord)), None)

    def compensated(self, name: str) -> Callable[[], bool]:
        return lambda: self.phase(name) is Phase.COMPENSATED

    def framings(self, topic: str, name: str = "") -> set[bool]:
        """Return whether values are framed: of a workflow, or all."""
        return {
            framed_id(r.value) is not None
            for r in self.read(topic)
            if r.value is not None and name.encode() in (b"", r.key)
        }

    def register_schemas(self) -> None:
        with SchemaRegistryClient(SchemaRegistrySettings(url=(self.registry.url,))) as client:
            assert not [subject for subject in register(client) if subject.problems]

    def strangers(self, name: str, schema: dict[str, Any]) -> tuple[int, bytes]:
        """Register another program's schema; return its id and the STARTED of a workflow, written with it."""
        with SchemaRegistryClient(SchemaRegistrySettings(url=(self.registry.url,))) as client:
            number = client.register("amends.WorkflowEvent", json.dumps(schema))
        return number, frame(number) + body_of(name)

    def write(self, name: str, value: bytes) -> None:
        with Publisher(self.kafka) as publisher:
            publisher.publish_sync(self.kafka.topics.ledger, key=name.encode(), value=value)


def body_of(name: str) -> bytes:
    """Return the STARTED of a workflow as another program writes it."""
    event = WorkflowEvent(name, 0, WorkflowStatus.STARTED, agent_id="go", lease_ms=600_000)
    return avro_body(event, with_a_mood(), mood="blue")


def with_a_mood() -> dict[str, Any]:
    schema: dict[str, Any] = json.loads(schema_json(WorkflowEvent))
    schema["fields"].append({"name": "mood", "type": ["null", "string"], "default": None})
    return schema


@pytest.fixture
def deployment(kafka: KafkaServer, redis_url: str, topic_prefix: str, tmp_path: Path) -> Iterator[Deployment]:
    settings = settings_of(kafka, topic_prefix, partitions=1).model_copy(update={"lanes": ("files",)})
    for engine in (TRANSACTIONS, FAUST):
        create_topics(settings, engine)
    environment = {
        **variables_of(settings, redis_url),
        "AMENDS_COMPENSATOR__REGISTRY_PREFIX": topic_prefix,
        "AMENDS_PROCESSOR__APPLICATION_ID": topic_prefix,
        "AMENDS_COMPENSATOR__PROCESSES": "1",
        # With an instance id, a restarted component need not wait for the session of a killed one to end.
        "AMENDS_COMPENSATOR__INSTANCE_ID": "only",
        "AMENDS_PROCESSOR__INSTANCE_ID": "only",
        "AMENDS_SCHEMA_REGISTRY__AGAIN_MS": "200",
    }
    parts = ManagedProcesses(environment, tmp_path, where=ROOT)
    with FakeSchemaRegistry() as registry:
        yield Deployment(settings, registry, parts, str(tmp_path / "world"))
        parts.stop()


@pytest.mark.exhaustive
@pytest.mark.parametrize("engine", [TRANSACTIONS, pytest.param(FAUST, marks=pytest.mark.exhaustive)])
def test_the_expiry_s_empty_records_disturb_no_undo_in_either_framing(deployment: Deployment, engine: str) -> None:
    topics, environment = deployment.kafka.topics, {"AMENDS_PROCESSOR__ENGINE": engine}
    deployment.register_schemas()
    deployment.processor(**environment)
    deployment.agent("waiting", **deployment.url)
    for registry in (deployment.url, {}):  # they lie between the call and its undo, where the compensator reads
        ended = deployment._run([sys.executable, "-c", EXPIRY], **registry)
        assert ended.returncode == 0, ended.stderr
    deployment.compensator()
    eventually(deployment.compensated("waiting"), 90)
    assert deployment.framings(topics.ledger, PAUSE_SNAPSHOT_KEY.decode()) == {False, True}
    assert lines_of(deployment.world) == ["do waiting", "begin waiting", "undo waiting"]
    for topic in (topics.ledger_dead_letters, topics.undo_dead_letters("files"), topics.incidents):
        assert not deployment.read(topic)
    statuses = [decode(each.value, each) for each in deployment.read(topics.workflows) if each.value]
    assert statuses[0].attributes[RETENTION] == str(deployment.kafka.ledger_retention_ms)


def test_both_framings_share_a_topic_and_a_registry_outage_stops_nothing(
    deployment: Deployment,
) -> None:
    topics = deployment.kafka.topics
    assert deployment.command("schemas", "register", **deployment.url).returncode == 0
    processor, compensator = deployment.processor(), deployment.compensator()
    deployment.agent("without")
    deployment.agent("within", **deployment.url)
    eventually(lambda: deployment.compensated("without")() and deployment.compensated("within")(), 90)
    assert deployment.framings(topics.ledger, "without") == {False, True}, "of the agent, and of the others"
    assert deployment.framings(topics.ledger, "within") == {True}
    assert deployment.framings(topics.undo("files")) == deployment.framings(topics.workflows) == {True}

    for part in (processor, compensator):
        part.kill()
    deployment.registry.fault = (503, b"away")
    deployment.processor()
    deployment.compensator()
    deployment.agent("away", **deployment.url)
    eventually(deployment.compensated("away"), 90)
    assert deployment.encoding() == "single-object"
    assert deployment.framings(topics.ledger, "away") == {False}

    deployment.registry.fault = None
    eventually(lambda: deployment.encoding() == "registry", 60)
    deployment.agent("back", **deployment.url)
    eventually(deployment.compensated("back"), 90)
    assert deployment.framings(topics.ledger, "back") == {True}
    names = ("without", "within", "away", "back")
    assert sorted(lines_of(deployment.world)) == sorted(
        f"{what} {name}" for name in names for what in ("do", "begin", "undo")
    )
    assert not deployment.read(topics.ledger_dead_letters)
    undone = [event for r in deployment.read(topics.ledger) if isinstance(event := decode(r.value, r), UndoEvent)]
    assert {event.workflow_id for event in undone} == set(names)
    shown = deployment.command("workflows", "list", "--json")
    assert {row["workflow_id"] for row in json.loads(shown.stdout)} == set(names), shown.stderr


@pytest.mark.parametrize("engine", [TRANSACTIONS, pytest.param(FAUST, marks=pytest.mark.exhaustive)])
def test_third_party_records_are_read_and_an_unknown_schema_id_is_dead_lettered_byte_for_byte(
    deployment: Deployment, engine: str
) -> None:
    deployment.register_schemas()
    deployment.processor(AMENDS_SCHEMA_REGISTRY__UNKNOWN_WITHIN_MS="500", AMENDS_PROCESSOR__ENGINE=engine)
    known, value = deployment.strangers("stranger", with_a_mood())
    nobodys = frame(4711) + value[5:]
    deployment.write("nobody", nobodys)
    deployment.write("stranger", value)
    eventually(lambda: deployment.phase("stranger") is Phase.RUNNING, 90)
    (letter,) = deployment.read(deployment.kafka.topics.ledger_dead_letters)
    assert (letter.key, letter.value) == (b"nobody", nobodys)
    with pytest.raises(UnreadableRecord):
        decode(letter.value, letter)

    unknown, late = deployment.strangers("late", {**with_a_mood(), "doc": "another"})
    assert unknown != known
    deployment.registry.fault = (503, b"away")
    deployment.write("late", late)
    deployment.write("known", frame(known) + body_of("known"))
    eventually(lambda: deployment.phase("known") is Phase.RUNNING, 60)
    assert [record.value for record in deployment.read(deployment.kafka.topics.ledger_dead_letters)] == [nobodys, late]


def test_a_processor_that_never_reached_the_registry_exits_and_loses_nothing(deployment: Deployment) -> None:
    deployment.register_schemas()
    _, value = deployment.strangers("stranger", with_a_mood())
    deployment.write("stranger", value)
    deployment.registry.fault = (503, b"away")
    processor = deployment.processor(AMENDS_SCHEMA_REGISTRY__UNKNOWN_WITHIN_MS="500")
    assert processor.child.wait(90_000) == EXIT_CODE
    assert "the schema registry has not responded since startup" in processor.log_tail()
    assert not deployment.read(deployment.kafka.topics.ledger_dead_letters)
    deployment.registry.fault = None
    deployment.processor()
    eventually(lambda: deployment.phase("stranger") is Phase.RUNNING, 60)
    assert not deployment.read(deployment.kafka.topics.ledger_dead_letters)


@pytest.mark.parametrize("part", ["processor", f"compensator {MODULE}"])
def test_a_component_exits_with_the_fix_if_schemas_are_missing_or_its_login_is_rejected(
    deployment: Deployment, part: str
) -> None:
    refused = deployment.command(*part.split(), **deployment.url)
    assert (refused.returncode, refused.stdout) == (2, "")
    assert "run `amends schemas register`" in refused.stderr
    deployment.registry.user = "agent:right"
    user = {"AMENDS_SCHEMA_REGISTRY__USER": "agent", "AMENDS_SCHEMA_REGISTRY__PASSWORD": "very-wrong"}
    refused = deployment.command(*part.split(), **deployment.url, **user)
    assert refused.returncode == 2
    assert "AMENDS_SCHEMA_REGISTRY__PASSWORD" in refused.stderr
    assert "very-wrong" not in refused.stderr + refused.stdout
