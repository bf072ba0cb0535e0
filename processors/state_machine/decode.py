"""Decode a ledger record into an event, rejecting any that would break the workflow's output records."""

from __future__ import annotations

from amends.processors.model.messages import LedgerRecord
from amends.processors.store import changelog
from amends.processors.store.snapshots import has_valid_parts
from amends.schemas.attributes.decisions import BREAKER_RESET_TOOL
from amends.schemas.facts import (
    Decision,
    LedgerEvent,
    Party,
    Resolution,
    Snapshot,
    StepEvent,
    Timeout,
    UndoEvent,
    WorkflowEvent,
)
from amends.schemas.keys import breaker_reset_key
from amends.schemas.payload.codec import RESULT_BYTES_MAX
from amends.schemas.serialization.codec import WIRE_NAMES, UnreadableRecord, decode

_EVENT_TYPES = (StepEvent, UndoEvent, WorkflowEvent, Resolution, Timeout, Snapshot)
ORIGINAL_OFFSET_HEADER = "amends-original-offset"
ARGUMENTS_BYTES_MAX = 16_384
KEY_BYTES_MAX = 4_096
"""Maximum size of a workflow id. Producers allow 512 bytes. The id is repeated in every output record, so a much longer
one could exceed the record size limit.
"""
NAME_CHARACTERS_MAX = 4_096
"""Maximum length of a step id, attempt name, owner or traceparent."""


def read_event(record: LedgerRecord) -> LedgerEvent:
    """Return the event in a ledger record.

    Raises:
        UnreadableRecord: The record holds no event, or one that must not be applied.
    """
    if record.key is None:
        raise UnreadableRecord("the record has no key, so its workflow is unknown")
    if not _may_be_workflow_key(record.key):
        raise UnreadableRecord("the record's key is not a valid workflow id")
    found = decode(record.value, record)
    if not isinstance(found, _EVENT_TYPES):
        raise UnreadableRecord(f"a {WIRE_NAMES[type(found)]} is not a ledger event")
    if found.workflow_id.encode() != record.key:
        raise UnreadableRecord("the record's key differs from the event's workflow id")
    if record.value is not None and len(record.value) > NAME_CHARACTERS_MAX:
        _check_names(found)
    if type(found) is Snapshot and not has_valid_parts(found):
        raise UnreadableRecord("the snapshot's part numbers are not numbers")
    if (type(found) is StepEvent or type(found) is Resolution) and found.undo_arguments is not None:
        is_edit = type(found) is Resolution and found.decision is Decision.EDIT_ARGS
        _check_arguments(found.undo_arguments, RESULT_BYTES_MAX if is_edit else ARGUMENTS_BYTES_MAX)
    return found


def original_offset(record: LedgerRecord) -> int | None:
    """Return the offset of the unreadable record that this one replaces, or None if it is not a redrive."""
    text = next((value for name, value in record.headers if name == ORIGINAL_OFFSET_HEADER), b"")
    return int(text) if text.isdigit() else None


def read_breaker_retry(record: LedgerRecord) -> Resolution | None:
    """Return the operator's `retry` of a circuit breaker in this record, or None if it holds anything else."""
    try:
        found = decode(record.value, record)
    except UnreadableRecord:
        return None
    if not isinstance(found, Resolution) or found.decision is not Decision.RETRY or found.writer is not Party.PERSON:
        return None
    return found if record.key == breaker_reset_key(found.attributes.get(BREAKER_RESET_TOOL, "")) else None


def is_workflow_key(key: bytes) -> bool:
    try:
        return _may_be_workflow_key(key) and bool(key.decode())
    except UnicodeDecodeError:
        return False


def _may_be_workflow_key(key: bytes) -> bool:
    if len(key) > KEY_BYTES_MAX:
        return False
    return 0 not in key or not (key.startswith(changelog.SEPARATOR) or changelog.SEPARATOR * 2 in key)


def _check_names(event: LedgerEvent) -> None:
    """Reject names so long that the workflow's output would not fit into a record."""
    for name in ("step_id", "attempt", "owner", "traceparent"):
        text = getattr(event, name, None)
        if isinstance(text, str) and len(text) > NAME_CHARACTERS_MAX:
            raise UnreadableRecord(f"{name} has {len(text)} characters; the limit is {NAME_CHARACTERS_MAX}")


def _check_arguments(data: bytes, bytes_max: int) -> None:
    """Reject undo arguments that cannot be stored as text. The compensator parses the JSON and reports errors in it.

    The size limit keeps a batch of undos within one record. Producers use at most a quarter of it. A large edit stays
    in the ledger.
    """
    if len(data) > bytes_max:
        raise UnreadableRecord(f"the undo arguments have {len(data)} bytes; the limit is {bytes_max}")
    try:
        text = data.decode()
    except ValueError as error:
        raise UnreadableRecord(f"the undo arguments are not valid UTF-8: {error}") from error
    if text[:1] != "{" or text[-1:] != "}":
        raise UnreadableRecord("the undo arguments are not a JSON object")
