"""Runs every command that has `--json` against in-memory topics, and collects the keys that it prints."""

from __future__ import annotations

import contextlib
import dataclasses
import enum
import io
import json
import os
import tempfile
import types
import typing
from collections.abc import Callable, Iterable, Iterator, Mapping
from typing import Any, Self
from unittest import mock

from tests.compatibility.command_line import commands, options
from tests.compatibility.isolation import replaced
from tests.support.partition_ledger import Entry, Ledger, contract_of

from amends.console.cli.app import run
from amends.console.client.local_rewinds import open_local_rewinds
from amends.console.operations.cluster import existing_lanes
from amends.console.rewind.model import Member, Rewind
from amends.console.store.rows import Page
from amends.integrations.postgres.checks import Report
from amends.kafka import KafkaSettings
from amends.kafka.access.connection_check import require_connection_once
from amends.kafka.access.reachability import why_unreachable
from amends.kafka.admin.cluster_facts import TopicLister
from amends.kafka.admin.topics import TopicsReport, connect_with_acls, create_topics, examine_topics
from amends.kafka.consume.partition_reader import PartitionReader
from amends.kafka.produce.publisher import Publisher
from amends.kafka.records import Ack, Record, TopicPartition
from amends.kafka.schema_registry.subjects import Subject, examine, register
from amends.kafka.signing.check import cluster_id
from amends.kafka.signing.processors import Verification, compare_processors
from amends.producers.execution.lane_watch import find_lane_problem
from amends.schemas.commands import DeadLetter, Incident, Phase, StatusRecord
from amends.schemas.facts import LedgerEvent, Party, StepEvent, StepStatus, UndoStatus, WorkflowEvent, WorkflowStatus
from amends.schemas.rules.operator_actions import Target
from amends.schemas.serialization.codec import encode
from amends.schemas.serialization.released_schemas import incompatibilities

TEXT = "x"
"""Every text field of the sample records, so also the id of the workflow and of its step."""

IN_BACKOFF = "waiting"
"""The id of a workflow whose undo has failed and waits for its next attempt."""

DECIDE = "--reason test --by operator --yes"
KEYS = "--trust-file {directory}/trust.json"
TOKENS = "--file {directory}/tokens.json"
ONE_AND_ALL = [f"failed {DECIDE}", f"--all --wait 0s {DECIDE}"]
INVOCATIONS = {
    "amends acls": [""],
    "amends approvals approve": [f"approval.0 {DECIDE}"],
    "amends approvals list": [""],
    "amends approvals reject": [f"approval.0 {DECIDE}"],
    "amends approvals show": ["approval"],
    "amends audit": [""],
    "amends report": ["--since 1970-01-01T00:00Z"],
    "amends check": ["amends.local.story.tools", "stripe"],
    "amends config show": [""],
    "amends contain": [f"--agent {TEXT} {DECIDE}"],
    "amends dead-letters list": [""],
    "amends dead-letters redrive": [f"default:0:0 --accept-risk {DECIDE}", f"--all --wait 0s {DECIDE}"],
    "amends dead-letters show": ["default:0:0"],
    "amends discover mcp": [],  # this and `openapi` print the same record as `python`
    "amends discover openapi": [],
    "amends discover python": ["tests.unit.inspection.discover.travel_tools"],
    "amends doctor": ["--no-canary"],
    "amends incidents accept-harmless": [f"email {DECIDE}", ONE_AND_ALL[1]],
    "amends incidents accept-loss": ONE_AND_ALL,
    "amends incidents acknowledge": ONE_AND_ALL,
    "amends incidents list": [""],
    "amends incidents mark-absent": [ONE_AND_ALL[1]],
    "amends incidents mark-undone": ONE_AND_ALL,
    "amends incidents resolve": [f"failed --decision retry --accept-risk {DECIDE}"],
    "amends incidents retry": [f"failed --accept-risk {DECIDE}", ONE_AND_ALL[1]],
    "amends incidents show": ["failed"],
    "amends keys init": [f"{KEYS} --key-file {{directory}}/first.pem"],
    "amends keys rotate": [f"{KEYS} --key-file {{directory}}/second.pem"],
    "amends keys add": [f"{KEYS} --key-file {{directory}}/third.pem"],
    "amends keys revoke": [f"{{key_id}} {KEYS}"],
    "amends keys show": [KEYS],
    "amends ledger dump": ["", "--payloads"],
    "amends ledger export": [""],
    "amends block": [f"--agent {TEXT} --accept-risk {DECIDE}"],
    "amends unblock": [f"--agent bad {DECIDE}"],
    "amends pause": [f"--tool {TEXT} --accept-risk {DECIDE}"],
    "amends postgres check": [""],
    "amends resume": [f"--lane default {DECIDE}"],
    "amends rewind": ["--since 1h --dry-run --by operator"],
    "amends rewind list": [""],
    "amends rewind show": [TEXT],
    "amends rewind workflows": [TEXT],
    # These print the same record as `show`.
    **{f"amends rewind {name}": [] for name in ("continue", "follow", "leave-out", "pause", "start", "stop")},
    "amends schemas check": [""],
    "amends schemas list": [""],
    "amends schemas register": [""],
    "amends tokens create": [f"robot --role viewer --valid-for 1d {TOKENS}"],
    "amends tokens list": [TOKENS],
    "amends topics check": [""],
    "amends topics create": [""],
    "amends workflows list": [""],
    "amends workflows retry": [f"{TEXT} --accept-risk {DECIDE}"],
    "amends workflows resolve": [f"{IN_BACKOFF} --decision mark-undone {DECIDE}"],
    "amends workflows retry-now": [f"{IN_BACKOFF} {DECIDE}"],
    "amends workflows search": [TEXT],
    "amends workflows show": [TEXT],
    "amends workflows undo": [f"{TEXT} {DECIDE}"],
}
"""The arguments that each command is run with, in this order. A new command with `--json` needs an entry.

`{directory}` stands for a temporary directory, and `{key_id}` for the signing key that was created last.
"""


def collect_json_keys() -> dict[str, list[str]]:
    """Return the key paths that each command prints, such as `[].steps[].step_id`."""
    names = {name for name, command in commands().items() if any("--json" in each.opts for each in options(command))}
    assert names == set(INVOCATIONS), f"INVOCATIONS is out of date for {sorted(names ^ set(INVOCATIONS))}"
    found: dict[str, set[str]] = {name: set() for name in names}
    with _fake_cluster(), tempfile.TemporaryDirectory() as directory:
        values = {"directory": directory}
        for name, invocations in INVOCATIONS.items():
            for arguments in invocations:
                words = [word.format(**values) for word in arguments.split()]
                for document in _run([*name.split()[1:], *words, "--json"]):
                    found[name].update(key_paths(document))
                    if name.startswith("amends keys"):
                        values["key_id"] = document["keys"][-1]["key_id"]
            assert found[name] or not invocations, f"{name} printed no keys: add a sample that it lists"
    return {name: sorted(paths) for name, paths in found.items()}


def key_paths(value: object, prefix: str = "") -> Iterator[str]:
    """Yield the path of every key in a JSON document."""
    if isinstance(value, dict):
        for key, item in value.items():
            path = f"{prefix}.{key}" if prefix else key
            yield path
            yield from key_paths(item, path)
    elif isinstance(value, list):
        for item in value:
            yield from key_paths(item, f"{prefix}[]")


def _run(arguments: list[str]) -> Iterator[Any]:
    variables = {
        "schemas": {"AMENDS_SCHEMA_REGISTRY__URL": "http://registry.invalid"},
        "postgres": {"AMENDS_POSTGRES__URL": "postgresql://database.invalid"},
    }
    with (
        mock.patch.dict(os.environ, variables.get(arguments[0], {})),
        mock.patch("amends.integrations.postgres.database.connect"),
        mock.patch("amends.integrations.postgres.checks.check_database", return_value=Report(TEXT, [])),
        contextlib.redirect_stdout(io.StringIO()) as output,
        contextlib.redirect_stderr(io.StringIO()) as errors,
    ):
        code = run(arguments)
    text = output.getvalue().strip()
    assert text, f"amends {' '.join(arguments)} printed nothing and exited with {code}: {errors.getvalue()}"
    while text:
        document, end = json.JSONDecoder().raw_decode(text)
        # A refused action prints a result too, but without the keys of its events.
        assert not isinstance(document, dict) or document.get("events") != [], f"amends {arguments}: {document}"
        # `ledger dump` prints several event types under one key, so each type keeps its own paths.
        is_event = isinstance(document, dict) and "fact" in document
        yield {f"({document['type']})": document} if is_event else document
        text = text[end:].lstrip()


@contextlib.contextmanager
def _fake_cluster() -> Iterator[None]:
    substitutes: list[tuple[object, object]] = [
        (PartitionReader, _MemoryTopics(_sample_topics())),
        (Publisher, _MemoryTopics({})),
        (require_connection_once, _returning(None)),
        (why_unreachable, _returning("")),
        (cluster_id, _returning(TEXT)),
        (TopicLister, _returning(types.SimpleNamespace(list=_returning((TEXT, {}))))),
        (existing_lanes, _returning(["default"])),
        (find_lane_problem, _returning(None)),
        (connect_with_acls, _returning(None)),
        (create_topics, _returning([TEXT])),
        (examine_topics, _returning(_sample(TopicsReport))),
        (examine, _returning([_sample(Subject)])),
        (register, _returning([_sample(Subject)])),
        (open_local_rewinds, _returning(contextlib.nullcontext(_sample_rewinds()))),
        (compare_processors, _returning(Verification())),
        (incompatibilities, _returning([TEXT])),
    ]
    with contextlib.ExitStack() as stack:
        # Without this setting, the commands check whether a broker listens at the default address.
        stack.enter_context(mock.patch.dict(os.environ, AMENDS_KAFKA__BOOTSTRAP_SERVERS="kafka.invalid:9092"))
        for original, substitute in substitutes:
            stack.enter_context(replaced(original, substitute))
        yield


def _sample_rewinds() -> object:
    rewind, members = _sample(Rewind), Page((_sample(Member),), None, 1)
    return types.SimpleNamespace(preview=_returning(rewind), recent=_returning([rewind]), members=_returning(members))


def _returning(value: object) -> object:
    return lambda *_, **__: value


class _MemoryTopics:
    """Stands in for `PartitionReader` and `Publisher`. Each topic has one partition, and writes are discarded."""

    def __init__(self, topics: Mapping[str, list[Record]]) -> None:
        self._topics = topics

    def __call__(self, *_: object, **__: object) -> Self:
        return self

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        pass

    def partitions_of(self, topic: str, *_: int) -> int:
        return 1

    def watermarks(self, partition: TopicPartition, *_: int) -> tuple[int, int]:
        return 0, len(self._topics[partition.topic])

    def offset_at(self, *_: object) -> int:
        return 0

    def beginnings(self, partitions: Iterable[TopicPartition], *_: int) -> dict[TopicPartition, int]:
        return dict.fromkeys(partitions, 0)

    def ends(self, topic: str, partitions: Iterable[int], *_: int) -> dict[TopicPartition, int]:
        return {TopicPartition(topic, 0): len(self._topics[topic])}

    def read(
        self, starts: Mapping[TopicPartition, int], ends: Mapping[TopicPartition, int], **_: int
    ) -> Iterator[list[Record]]:
        for partition, start in starts.items():
            yield self._topics[partition.topic][max(start, 0) : ends[partition]]

    def send(self, *_: object, on_done: Callable[[Ack], None], **__: object) -> None:
        on_done(Ack(0, 0, 0))

    def close(self, *_: object) -> None:
        pass


def _sample_topics() -> dict[str, list[Record]]:
    """Return one running workflow with a step, a child, a failed undo, an approval request and unreadable records.

    There is also a paused lane, a blocked agent and the workflow `IN_BACKOFF`.
    """
    topics = KafkaSettings().topics
    request = {"epoch": "0", "version": "0", "argument_digest": TEXT, "requested_by": TEXT, "requested_offset": "1"}
    request["until_ms"] = str(2**62)
    ledger = [
        _sample(WorkflowEvent, status=WorkflowStatus.STARTED),
        _sample(StepEvent, status=StepStatus.STARTED),
        _sample(WorkflowEvent, status=WorkflowStatus.CHILD_STARTED),
        *(_sample(event) for event in typing.get_args(LedgerEvent)),
    ]
    incidents = [
        _sample(Incident, incident_id="failed", kind="undo_failed"),
        _sample(Incident, incident_id="email", kind="irreversible"),
        _sample(Incident, incident_id="approval", kind="approval", attributes=request),
        _sample(Incident, incident_id=Target("lane", "default").incident_id, kind="paused", workflow_id="", version=1),
        _sample(Incident, incident_id=Target("agent", "bad").incident_id, kind="blocked", workflow_id="", version=1),
    ]
    unreadable = (TEXT, b"not Avro")
    records = [*((TEXT, encode(event)) for event in ledger), unreadable]
    values = {
        topics.ledger: [*records, *((IN_BACKOFF, value) for value in _events_of_a_failed_undo(len(records)))],
        topics.workflows: [(TEXT, encode(_sample(StatusRecord, phase=Phase.RUNNING)))],
        topics.incidents: [(incident.incident_id, encode(incident)) for incident in incidents],
        topics.undo_dead_letters("default"): [(TEXT, encode(_sample(DeadLetter, incident_id="failed")))],
        topics.ledger_dead_letters: [unreadable],
    }
    return {
        topic: [Record(topic, 0, offset, 0, key.encode(), value, ()) for offset, (key, value) in enumerate(pairs)]
        for topic, pairs in values.items()
    }


def _events_of_a_failed_undo(offset: int) -> list[Any]:
    """Return the encoded events of the workflow `IN_BACKOFF`, which starts at `offset`."""
    ledger = Ledger(workflow_id=IN_BACKOFF, entries=[Entry(number, 0, None, None) for number in range(offset)])
    ledger.start()
    ledger.did("step", contract_of(TEXT))
    ledger.report(WorkflowStatus.ROLLBACK_REQUESTED, writer=Party.PERSON)
    ledger.undo("step", UndoStatus.STARTED)
    ledger.undo("step", UndoStatus.FAILED)
    return [entry.value for entry in ledger.entries[offset:]]


def _sample(annotation: Any, **fields: object) -> Any:
    """Build a value in which no optional field is None and no sequence is empty, so that every key is printed."""
    origin, parameters = typing.get_origin(annotation), typing.get_args(annotation)
    if origin in (types.UnionType, typing.Union):
        return _sample(parameters[0])
    if origin in (tuple, list):
        return origin([_sample(parameters[0])])
    if origin in (Mapping, dict):
        return {}
    if dataclasses.is_dataclass(annotation) and isinstance(annotation, type):
        hints = typing.get_type_hints(annotation)
        return annotation(
            **{field.name: _sample(hints[field.name]) for field in dataclasses.fields(annotation)} | fields
        )
    if issubclass(annotation, enum.Enum):
        return next(iter(annotation))
    return {str: TEXT, bytes: b"{}", int: 0, bool: False}[annotation]
