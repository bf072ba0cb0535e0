"""The AsyncAPI document is current, and is enough to read and write what amends reads and writes."""

import io
import json
import re
from hashlib import sha256

import fastavro
import pytest
from docs.generators.asyncapi import COMMAND, DOCUMENT, NODE_SCHEMAS, render, render_node_schemas
from fastavro.schema import fingerprint, to_parsing_canonical_form
from tests.architecture.source_roots import ROOT
from tests.support.record_samples import full

from amends.compensators.service.dead_letter import headers_for
from amends.kafka.access.acls import AclRole, Operation, Resource, required_acls
from amends.kafka.records import Record
from amends.kafka.settings import KafkaSettings
from amends.processors.model.config import PartitionConfig
from amends.processors.output.outbox import dead_record
from amends.schemas.contract import Contract
from amends.schemas.serialization.codec import ON_TOPICS, RECORDS, WIRE_NAMES, UnreadableRecord, decode, encode
from amends.schemas.serialization.headers import headers_of
from amends.tools.overrides.from_data import contract_from

API = json.loads(DOCUMENT.read_text("utf-8"))
SCHEMAS, MESSAGES = API["components"]["schemas"], API["components"]["messages"]
SETTINGS = KafkaSettings(topic_prefix="amends", lanes=("shop",))
ADDRESSES = {name: channel["address"].format(lane="shop") for name, channel in API["channels"].items()}


def body(name, fields):
    output = io.BytesIO()
    fastavro.schemaless_writer(output, SCHEMAS[name]["schema"], fields)
    return output.getvalue()


def single_object(name, fields):
    return bytes.fromhex("c301" + SCHEMAS[name]["x-fingerprint"]) + body(name, fields)


def fields_of(record):
    return fastavro.schemaless_reader(io.BytesIO(encode(record)[10:]), SCHEMAS[WIRE_NAMES[type(record)]]["schema"])


def test_the_document_is_up_to_date():
    assert DOCUMENT.read_text("utf-8") == render(), f"docs/reference/asyncapi.json is out of date. Run `{COMMAND}`."


@pytest.mark.parametrize("kind", RECORDS)
def test_a_documented_schema_gives_the_bytes_that_amends_writes(kind):
    documented, record = SCHEMAS[WIRE_NAMES[kind]], full(kind)
    assert fingerprint(to_parsing_canonical_form(documented["schema"]), "CRC-64-AVRO") == documented["x-fingerprint"]
    assert single_object(WIRE_NAMES[kind], fields_of(record)) == encode(record)


@pytest.mark.parametrize("kind", ON_TOPICS)
def test_a_record_in_the_documented_registry_framing_is_read(kind):
    name, record = WIRE_NAMES[kind], full(kind)
    value = b"\x00" + (7).to_bytes(4, "big") + body(name, fields_of(record))
    header = MESSAGES[name]["headers"]["properties"]["amends-schema"]["const"]
    assert decode(value, Record("t", 0, 0, 0, b"w", value, [("amends-schema", header.encode())])) == record


@pytest.mark.parametrize(
    ("name", "field"),
    [
        *((name, "status") for name in ("WorkflowEvent", "StepEvent", "UndoEvent")),
        ("Resolution", "decision"),
        ("Timeout", "kind"),
        ("WorkflowEcho", "phase"),
        ("Incident", "state"),
        ("Contract", "effect"),
    ],
)
def test_the_allowed_values_are_read_and_another_is_not(name, field):
    fields = fields_of(full(next(kind for kind in RECORDS if WIRE_NAMES[kind] == name)))
    (allowed,) = (each["x-allowed-values"] for each in SCHEMAS[name]["schema"]["fields"] if each["name"] == field)
    assert [getattr(decode(single_object(name, fields | {field: value})), field) for value in allowed] == allowed
    with pytest.raises(UnreadableRecord):
        decode(single_object(name, fields | {field: "other"}))


@pytest.mark.parametrize("kind", ON_TOPICS)
def test_the_headers_of_a_record_are_documented(kind):
    documented = MESSAGES[WIRE_NAMES[kind]]["headers"]["properties"]
    for name, value in headers_of(full(kind), source="/test", event_id="1", time_ms=1):
        assert documented[name].get("const", value.decode()) == value.decode()


def test_the_headers_of_an_unreadable_record_are_documented():
    record = Record("t", 0, 0, 0, b"w", b"?")
    written = [
        *headers_for(record, group="g", lane="shop", reason="why", now_ms=1),
        *dead_record(PartitionConfig(SETTINGS.topics, frozenset()), 0, record, "why").headers,
    ]
    assert {name for name, _ in written} == set(MESSAGES["Unreadable"]["headers"]["properties"])


def test_every_topic_and_message_has_a_channel():
    optional = SETTINGS.topics.status, SETTINGS.topics.audit
    assert set(ADDRESSES.values()) == {*optional, *(t.name for t in SETTINGS.topics.specifications())}
    assert {name for channel in API["channels"].values() for name in channel["messages"]} == set(MESSAGES)


@pytest.mark.parametrize(
    ("component", "role"),
    [
        ("producer", AclRole.AGENTS),
        ("processor", AclRole.PROCESSOR),
        ("compensator", AclRole.COMPENSATOR),
        ("console", AclRole.WEB_CONSOLE),
        ("notifier", AclRole.NOTIFIER),
    ],
)
def test_a_component_sends_and_receives_exactly_where_its_acls_allow(component, role):
    documented = {
        (operation["action"], ADDRESSES[operation["channel"]["$ref"].rpartition("/")[2]])
        for operation in API["operations"].values()
        if operation["tags"] == [{"name": component}]
    }
    actions = {Operation.WRITE: "send", Operation.READ: "receive"}
    topics = [acl for acl in required_acls(role, SETTINGS) if acl.resource is Resource.TOPIC]
    assert documented == {(actions[each], acl.name) for acl in topics for each in acl.operations if each in actions}


def test_the_guides_formulas_give_the_test_vector():
    def hashed(*parts):
        encoded = [str(part).encode() for part in parts]
        return sha256(b"".join(len(part).to_bytes(4, "big") + part for part in encoded)).hexdigest()[:32]

    step = API["x-test-vectors"]["step"]
    names = ("workflow_id", "workflow_offset", "call", "epoch", "separate", "scope")
    assert hashed("step", *(step[name] for name in names)) == step["step_id"]
    assert "amends-do-" + hashed("do", step["step_id"]) == step["idempotency_key"]


def test_the_node_example_has_the_current_schemas():
    assert NODE_SCHEMAS.read_text("utf-8") == render_node_schemas(), f"run `{COMMAND}`"


def test_the_guides_contract_is_what_python_builds_from_the_same_requests():
    guide = (ROOT / "docs" / "reference" / "wire-format.md").read_text("utf-8")
    fields = json.loads(re.search(r"```json\n(.*?)```", guide, re.DOTALL)[1])
    undo, probe = (fields[role].pop("specification") for role in ("undo", "probe"))
    written = decode(single_object("Contract", fields))
    entry = {"effect": "compensable", "idempotency": "key", "undo": undo | {"credentials": "shop"}, "probe": probe}
    built = contract_from("shop.order", entry)
    assert isinstance(written, Contract)
    for name in ("handler", "kind", "lane", "idempotency", "arguments"):
        assert getattr(written.undo, name) == getattr(built.undo, name)
    assert (written.probe.handler, written.probe.kind) == (built.probe.handler, built.probe.kind)
    assert (json.loads(built.undo.specification), json.loads(built.probe.specification)) == (undo, probe)
    assert written.attributes.keys() == built.attributes.keys()
