"""Encode and decode records in Avro single-object encoding: `C3 01`, the schema's CRC-64-AVRO fingerprint, the body.

Each record identifies its own schema, so the ledger can be read without a schema registry. The schemas of all releases
are packaged, and older records are resolved to the current schema. With a schema registry (`use_framing`), topic values
are written in its framing instead (`00` and a 4-byte id). Readers accept both formats.

Statuses are strings on the wire. An unknown value makes the record unreadable instead of becoming a default status.
"""

from __future__ import annotations

import typing
from collections.abc import Callable, Mapping
from functools import cache
from typing import Any

from amends.schemas.commands import (
    DeadLetter,
    Incident,
    ProbeCommand,
    ResendCommand,
    StatusRecord,
    UndoCommand,
)
from amends.schemas.contract import Contract
from amends.schemas.facts import Resolution, Snapshot, StepEvent, Timeout, UndoEvent, WorkflowEvent
from amends.schemas.serialization import codegen
from amends.schemas.serialization.avro_primitives import Reader
from amends.schemas.serialization.registry_framing import FRAME_BYTES, SCHEMA_HEADER, Framing, HasHeaders, framed_id
from amends.schemas.serialization.released_schemas import current, released, released_versions

Record = (
    StepEvent
    | WorkflowEvent
    | UndoEvent
    | Resolution
    | Timeout
    | Snapshot
    | UndoCommand
    | ProbeCommand
    | ResendCommand
    | StatusRecord
    | Incident
    | DeadLetter
    | Contract
)
RECORDS: tuple[type[Record], ...] = typing.get_args(Record)

WIRE_NAMES: Mapping[type, str] = {
    StepEvent: "StepEvent",
    WorkflowEvent: "WorkflowEvent",
    UndoEvent: "UndoEvent",
    Resolution: "Resolution",
    Timeout: "Timeout",
    Snapshot: "Carry",
    UndoCommand: "UndoCommand",
    ProbeCommand: "ProbeCommand",
    ResendCommand: "ResendCommand",
    StatusRecord: "WorkflowEcho",
    Incident: "Incident",
    DeadLetter: "DeadLetter",
    Contract: "Contract",
}
"""The name of each record outside Python, which never changes, whatever its class is called.

It names the `.avsc` file, and appears in `ce_type`, in signed bytes, in the console's JSON, in error messages and in
the declarations of attributes. A field has the same name in Python as in its schema.
"""
_BY_NAME = {name: record for record, name in WIRE_NAMES.items()}

ON_TOPICS: tuple[type[Record], ...] = tuple(record for record in RECORDS if record is not Contract)
"""The records that are topic values. A contract is only a field of other records and never has registry framing."""

FINGERPRINTS: Mapping[type[Record], str] = {
    StepEvent: "17acd897a5ae7c70",
    WorkflowEvent: "f89e75828331a8ba",
    UndoEvent: "e684203d11d1e87b",
    Resolution: "89611c01f7284c91",
    Timeout: "805b4a93e5c364e2",
    Snapshot: "66b9f7f83b50eaf4",
    UndoCommand: "e5188ed1475ec269",
    ProbeCommand: "15064c99b20f38da",
    ResendCommand: "b2dad88865c35dd3",
    StatusRecord: "b5f4f3cfca63075a",
    Incident: "4a1fe017cb5d8666",
    DeadLetter: "8797431fa218c131",
    Contract: "6bae4714a0dbfe52",
}
"""The fingerprints of the current schemas, which a test checks. With them, current records need no fastavro."""

_SINGLE_OBJECT = b"\xc3\x01"
_HEADER_BYTES = 10


def _once[A, R](function: Callable[[A], R]) -> Callable[[A], R]:
    """`functools.cache` with the signature preserved, because type checkers do not treat classes as hashable."""
    return cache(function)


class UnreadableRecord(ValueError):  # noqa: N818 - named after the condition
    """The bytes cannot be decoded: they are not Avro, have an unknown schema, or hold a value from a newer version."""

    _recorded_module = "amends.schemas.codec"  # the ledger records exception types by this path


@_once
def schema_of(record: type[Record]) -> dict[str, Any]:
    """Return the current schema of `record` from its `.avsc` file."""
    return current(WIRE_NAMES[record])


def fingerprint_of(schema: Mapping[str, Any]) -> bytes:
    """Return the 8 bytes that identify `schema` on the wire (CRC-64-AVRO of its canonical form, little-endian)."""
    from fastavro.schema import fingerprint, to_parsing_canonical_form

    return bytes.fromhex(fingerprint(to_parsing_canonical_form(dict(schema)), "CRC-64-AVRO"))


_CURRENT = {bytes.fromhex(text): record for record, text in FINGERPRINTS.items()}
_readers: dict[bytes, tuple[Reader, type[Record]]] = {}
"""The readers that this process has needed so far, by single-object header."""


def _find_reader(fingerprint: bytes) -> tuple[Reader, type[Record]] | None:
    """Return the reader for a current or released schema, building it on first use."""
    header = _SINGLE_OBJECT + fingerprint
    if header not in _readers:
        if (record := _CURRENT.get(fingerprint)) is not None:
            _readers[header] = codegen.reader_of(record), record
        elif (schema := _released_schemas().get(fingerprint)) is not None:
            record = _BY_NAME[schema["name"]]
            _readers[header] = _resolving_reader(record, schema), record
    return _readers.get(header)


@cache
def _released_schemas() -> dict[bytes, dict[str, Any]]:
    schemas = (item for version in released_versions() for item in released(version).items())
    return {fingerprint_of(schema): schema for name, schema in schemas if name in _BY_NAME}


def _resolving_reader(record: type[Record], schema: Mapping[str, Any]) -> Reader:
    from amends.schemas.serialization import schema_resolution

    return schema_resolution.reader_of(record, schema, schema_of(record))


@_once
def _writer(record: type[Record]) -> tuple[bytes, codegen.RecordWriter]:
    return _SINGLE_OBJECT + bytes.fromhex(FINGERPRINTS[record]), codegen.writer_of(record)


_framing: Framing | None = None


def use_framing(framing: Framing | None) -> Framing | None:
    """Set this process's schema registry, or None for none, and return the previous one.

    The setting is global, like the packaged schemas, because a schema id means the same to every reader.
    """
    global _framing
    before, _framing = _framing, framing
    return before


def schema_named(record: type[Record]) -> bytes:
    """Return the value of a record's `SCHEMA_HEADER`, or b"" if no schema registry is in use."""
    return b"" if _framing is None else FINGERPRINTS[record].encode()


def encode(record: Record, timestamp_ms: int | None = None) -> bytes:
    """Encode `record`. If `timestamp_ms` is given, it replaces the record's own.

    Raises:
        TypeError, AttributeError, KeyError, ValueError: A field has the wrong type, which is a bug in the caller.
    """
    header, write = _writer(type(record))
    return header + write(record, timestamp_ms)


def encode_value(record: Record, timestamp_ms: int | None = None) -> bytes:
    """Like `encode`, but use the schema registry's framing once its ids are known. Never contacts the registry."""
    header, write = _writer(type(record))
    if _framing is not None:
        header = _framing.frames.get(type(record), header)
    return header + write(record, timestamp_ms)


def decode(data: bytes | None, stored: HasHeaders | None = None) -> Record:
    """Decode a record.

    Args:
        stored: The Kafka record whose value is `data`. If `data` has an unknown registry id, the record's headers may
            identify the schema. Otherwise the schema registry is queried, if there is one.

    Raises:
        UnreadableRecord: The bytes are invalid in any way. No other exception is raised.
    """
    if data is None:
        raise UnreadableRecord("expected a record but found no value (a tombstone)")
    found = _readers.get(data[:_HEADER_BYTES])
    at = _HEADER_BYTES
    if found is not None:
        read, record = found
    elif data[:2] == _SINGLE_OBJECT:
        if (found := _find_reader(data[2:_HEADER_BYTES])) is None:
            raise UnreadableRecord(f"unknown schema fingerprint {data[2:_HEADER_BYTES].hex()}: a newer version?")
        read, record = found
    else:
        read, record = _framed(data, stored)
        at = FRAME_BYTES
    try:
        value, end = read(data, at)
    except Exception as error:  # the input is untrusted, so any exception means that it is unreadable
        raise UnreadableRecord(f"not a {WIRE_NAMES[record]} this version can read: {error}") from error
    if end != len(data):
        raise UnreadableRecord(f"a {WIRE_NAMES[record]} of {end} bytes in a value of {len(data)}")
    return value  # type: ignore[no-any-return]  # the readers are generated, and a cast would cost a call


def _framed(data: bytes, stored: HasHeaders | None) -> tuple[Reader, type]:
    """Return the reader for a record in schema registry framing."""
    number = framed_id(data)
    if number is None:
        raise UnreadableRecord("neither Avro single-object encoding nor a registry's framing")
    found = _framing.known.get(number) if _framing is not None else None
    if found is None and stored is not None:
        found = _named(stored)
    return found or _fetch_reader(number, _framing)


def _named(stored: HasHeaders) -> tuple[Reader, type] | None:
    """Return the reader for the schema named in the record's headers, if it is known."""
    text = next((value for name, value in stored.headers if name == SCHEMA_HEADER), b"")
    try:
        return _find_reader(bytes.fromhex(text.decode("ascii")))
    except ValueError:
        return None


def _fetch_reader(number: int, framing: Framing | None) -> tuple[Reader, type]:
    if framing is None:
        raise UnreadableRecord(
            f"schema id {number} needs a schema registry, but AMENDS_SCHEMA_REGISTRY__URL is not set"
        )
    try:
        schema = framing.look_up(number)
    except Exception as error:
        raise UnreadableRecord(f"schema id {number} could not be looked up: {error}") from error
    if schema is None:
        raise UnreadableRecord(f"schema id {number} is not in the schema registry")
    found = framing.known[number] = _reader_of(number, schema)
    return found


def _reader_of(number: int, schema: Mapping[str, Any]) -> tuple[Reader, type]:
    name = str(schema.get("name", "")).rpartition(".")[2]
    record = _BY_NAME.get(name)
    if record is None:
        raise UnreadableRecord(f"schema id {number} describes {name!r}, which is not an amends record")
    try:
        return _find_reader(fingerprint_of(schema)) or (_resolving_reader(record, schema), record)
    except Exception as error:
        raise UnreadableRecord(f"schema id {number} is not a valid Avro schema: {error}") from error


def decode_as[T: Record](record: type[T], data: bytes | None, stored: HasHeaders | None = None) -> T:
    """Like `decode`, but require a record of the type `record`.

    Raises:
        UnreadableRecord: The bytes are unreadable or hold another type of record.
    """
    found = decode(data, stored)
    if not isinstance(found, record):
        raise UnreadableRecord(f"a {WIRE_NAMES[type(found)]} where a {WIRE_NAMES[record]} was expected")
    return found
