"""Which ledger events are operator decisions, and the bytes that their signature covers."""

from __future__ import annotations

import base64
import dataclasses
import json
import re
from collections.abc import Mapping
from functools import cache
from typing import Any, NamedTuple, TypeGuard

from amends.schemas.attributes.children import CHILD_STARTED_OFFSET
from amends.schemas.attributes.decisions import KIND, SIGNATURE
from amends.schemas.facts import (
    Decision,
    Party,
    Resolution,
    StepEvent,
    Timeout,
    UndoEvent,
    WorkflowEvent,
    WorkflowStatus,
)
from amends.schemas.serialization.codec import FINGERPRINTS, WIRE_NAMES, UnreadableRecord, decode
from amends.schemas.serialization.registry_framing import HasHeaders

SHOWN_CHARACTERS_MAX = 200

OperatorEvent = Resolution | WorkflowEvent

_EVIDENCE = frozenset({Decision.PRESENT, Decision.ABSENT, Decision.UNKNOWN})
_FORMAT = re.compile(r"v1\.([0-9a-f]{16})\.([0-9]{1,15})\.([A-Za-z0-9+/]{86}==)")


class Signature(NamedTuple):
    """The parts of the `SIGNATURE` attribute."""

    key_id: str
    signed_at_ms: int
    value: bytes


def needs_signature(event: object) -> TypeGuard[OperatorEvent]:
    """Return whether an event would act as an operator's decision.

    A writer chooses its own `writer` field, so the answer depends mostly on what the event would do.
    """
    if isinstance(event, Resolution):
        return not _is_evidence(event)
    if not isinstance(event, WorkflowEvent):
        return False
    if event.writer is Party.PARENT and event.status is WorkflowStatus.ROLLBACK_REQUESTED:
        # A request that names no parent is not limited to a child, and would roll back any workflow.
        return event.parent_workflow_id is None or CHILD_STARTED_OFFSET not in event.attributes
    return event.writer is Party.PERSON


def _is_evidence(event: Resolution) -> bool:
    """Return whether an event only reports what a probe or a callback found out about a call."""
    return (
        event.decision in _EVIDENCE
        and event.writer is not Party.PERSON
        and event.unread_offset is None
        and event.approved_by is None
        and KIND not in event.attributes
    )


def read_decision(value: bytes | None, stored: HasHeaders) -> OperatorEvent | None:
    """Return the event in a ledger record if it needs a signature, and None for any other record."""
    if value is None or value.startswith(_frequent_prefixes()):
        return None
    try:
        event = decode(value, stored)
    except UnreadableRecord:
        return None
    return event if needs_signature(event) else None


@cache
def _frequent_prefixes() -> tuple[bytes, ...]:
    """Return the first bytes of the events that are never decisions, which are not worth decoding."""
    return tuple(b"\xc3\x01" + bytes.fromhex(FINGERPRINTS[record]) for record in (StepEvent, UndoEvent, Timeout))


def describe_decision(event: OperatorEvent) -> str:
    """Return a short description of an untrusted decision that is safe to log."""
    what = event.decision if isinstance(event, Resolution) else event.status.lower()
    subject = f" on workflow {event.workflow_id[:SHOWN_CHARACTERS_MAX]!r}" if event.workflow_id else ""
    return f"the decision `{what}`{subject} in the name of {deciding_operator(event)[:SHOWN_CHARACTERS_MAX]!r}"


def deciding_operator(event: OperatorEvent) -> str:
    """Return the operator who makes a decision. In a confirmation, `by` only repeats the first operator's name."""
    return (event.approved_by if isinstance(event, Resolution) else None) or event.by


def signed_bytes(event: OperatorEvent, installation: str, key: bytes, partition: int, signed_at_ms: int) -> bytes:
    """Return the message that a signature covers: the whole event, and where and when it is to be written."""
    attributes = {name: value for name, value in event.attributes.items() if name != SIGNATURE}
    body = dataclasses.replace(event, attributes=attributes)
    parts = ["amends decision v1", installation, key, partition, signed_at_ms, WIRE_NAMES[type(event)], body]
    return json.dumps(parts, default=_as_json, sort_keys=True, separators=(",", ":")).encode()


def _as_json(value: Any) -> object:
    if isinstance(value, bytes):
        return base64.b64encode(value).decode()
    if isinstance(value, Mapping):
        return dict(value)
    # Leaving out defaults keeps a signature valid when a later release adds a field.
    fields = ((field, getattr(value, field.name)) for field in dataclasses.fields(value))
    return {field.name: given for field, given in fields if given != _default(field)}


def _default(field: dataclasses.Field[Any]) -> object:
    return field.default if field.default_factory is dataclasses.MISSING else field.default_factory()


def with_signature[Event: OperatorEvent](event: Event, signature: Signature) -> Event:
    """Return the event with its `SIGNATURE` attribute set."""
    text = f"v1.{signature.key_id}.{signature.signed_at_ms}.{base64.b64encode(signature.value).decode()}"
    return dataclasses.replace(event, attributes={**event.attributes, SIGNATURE: text})


def parse_signature(text: str) -> Signature | None:
    """Return the parts of a `SIGNATURE` attribute, or None if it is malformed."""
    found = _FORMAT.fullmatch(text)
    return None if found is None else Signature(found[1], int(found[2]), base64.b64decode(found[3]))
