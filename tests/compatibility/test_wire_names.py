"""What other programs know a record by, and what a signature covers, stays the same when Python's names change."""

from __future__ import annotations

import hashlib

import pytest
from tests.compatibility.golden_records import GOLDEN

from amends.console.client.messages import Event
from amends.console.views.steps import LedgerEntry
from amends.schemas.serialization.codec import RECORDS, WIRE_NAMES, Record, decode, schema_of
from amends.schemas.serialization.headers import headers_of
from amends.schemas.signing.decisions import signed_bytes

EVENTS = ("StepEvent", "WorkflowEvent", "UndoEvent", "Resolution", "Timeout", "Carry")
OTHERS = ("UndoCommand", "ProbeCommand", "ResendCommand", "WorkflowEcho", "Incident", "DeadLetter", "Contract")

SIGNED_DIGESTS = {
    "Resolution.full": "42a5c53147a99d7d4979704a002f4e15e1bb8be617444364f642b9101d77c6db",
    "Resolution.least": "ab9381e262c0757a7e19ce2d78f151e171f2c23e5465c83785145cf25be7b448",
    "WorkflowEvent.full": "77e5824022e115839645ba56cee84520df0792ef3067139cef89f663b0199647",
    "WorkflowEvent.least": "a4614b716afda9a066c5f011cd9e25a8322f95b682dbe448d9ca199158cbacd6",
}
"""The SHA-256 of the bytes that 0.9.0 signs for these of its golden records."""


def read_golden(stem: str) -> Record:
    return decode((GOLDEN / "0.9.0" / f"{stem}.bin").read_bytes())


def test_every_record_has_a_wire_name() -> None:
    assert tuple(WIRE_NAMES[record] for record in RECORDS) == (*EVENTS, *OTHERS)


@pytest.mark.parametrize("name", [*EVENTS, *OTHERS])
def test_the_schema_and_the_headers_have_the_wire_name(name: str) -> None:
    record = read_golden(f"{name}.least")
    assert schema_of(type(record))["name"] == name
    assert dict(headers_of(record, source="/test", event_id="1"))["ce_type"] == f"amends.{name}.v1".encode()


@pytest.mark.parametrize("name", EVENTS)
def test_the_consoles_json_has_the_wire_name(name: str) -> None:
    entry = LedgerEntry(7, 1_000, read_golden(f"{name}.full"))
    sent = Event.from_entry(entry)
    body = sent.model_dump(mode="json")
    assert (body["type"], list(body)) == (name, ["offset", "appended_at_ms", "type", "fact"])
    assert Event.model_validate_json(sent.model_dump_json()).to_entry() == entry


@pytest.mark.parametrize("stem", SIGNED_DIGESTS)
def test_a_stored_decision_has_the_bytes_that_were_signed(stem: str) -> None:
    signed = signed_bytes(read_golden(stem), "amends.ledger", b"order-1", 3, 1_000)
    assert hashlib.sha256(signed).hexdigest() == SIGNED_DIGESTS[stem], signed
