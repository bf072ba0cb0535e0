"""Generate a specialized Avro writer and reader for each record class from its type annotations.

Every event is encoded once and decoded by every ledger reader, so this is the hottest code in amends. fastavro works
with dicts and checks every union, which costs more than the encoding itself. For a `StepEvent` with 1 kB of output, it
takes 16 µs to write and 21 µs to read, against about 5 and 6 µs here.

The bytes are identical to fastavro's for the class's `.avsc`, which tests verify for every record. These readers handle
only the current schema; `schema_resolution` reads older ones.
"""

from __future__ import annotations

import dataclasses
import typing
from collections.abc import Callable, Mapping
from enum import Enum
from types import UnionType
from typing import Any

from amends.schemas.serialization import avro_primitives
from amends.schemas.serialization.avro_primitives import Reader, Writer

RecordWriter = Callable[..., bytes]
"""Takes a record and an optional `timestamp_ms`, and returns the Avro body."""

_PIECES = (
    "SMALL",
    "SMALL_END",
    "more",
    "read_array",
    "read_map",
    "write_array",
    "write_long",
    "write_map",
)


class _Source:
    """The source lines of a generated function, and the objects that they refer to."""

    def __init__(self) -> None:
        self.lines: list[str] = []
        self.names: dict[str, Any] = {name: getattr(avro_primitives, name) for name in _PIECES}

    def add(self, depth: int, *lines: str) -> None:
        self.lines += ["    " * depth + line for line in lines]

    def bind(self, value: Any) -> str:
        name = f"c{len(self.names)}"
        self.names[name] = value
        return name

    def compiled(self, name: str) -> Any:
        # Safe, as in `dataclasses`: the source is built only from the record classes' field names.
        exec("\n".join(self.lines), self.names)  # noqa: S102
        return self.names[name]


def _optional(hint: Any) -> Any:
    """Return X of `X | None`, else None."""
    if typing.get_origin(hint) not in (typing.Union, UnionType):
        return None
    (inner,) = [arg for arg in typing.get_args(hint) if arg is not type(None)]
    return inner


def _is_enum(hint: Any) -> bool:
    return isinstance(hint, type) and issubclass(hint, Enum)


def writer_of(record: type) -> RecordWriter:
    """Generate the function that encodes the Avro body of a `record`.

    Its optional `timestamp_ms` replaces the record's own. Compensators stamp every event, and copying the record to do
    so would cost more than encoding it.
    """
    source, hints = _Source(), typing.get_type_hints(record)
    source.add(0, "def write(r, timestamp_ms=None):")
    for index, field in enumerate(dataclasses.fields(record)):
        source.add(1, f"v = r.{field.name}")
        if field.name == "timestamp_ms":
            source.add(1, "if timestamp_ms is not None:", "    v = timestamp_ms")
        inner = _optional(hints[field.name])
        if inner is None:
            source.add(1, f"b{index} = {_written(source, hints[field.name], 'v')}")
        else:
            source.add(1, f'b{index} = b"\\x00" if v is None else b"\\x02" + {_written(source, inner, "v")}')
    parts = ", ".join(f"b{index}" for index in range(len(dataclasses.fields(record))))
    source.add(1, f'return b"".join(({parts},))')
    return typing.cast(RecordWriter, source.compiled("write"))


def _written(source: _Source, hint: Any, value: str) -> str:
    """Return the source expression that encodes `value`."""
    origin = typing.get_origin(hint)
    if origin is tuple:
        item = source.bind(_item_writer(typing.get_args(hint)[0]))
        return f"(write_array({value}, {item}) if {value} else b'\\x00')"
    if origin is Mapping:
        return f"(write_map({value}) if {value} else b'\\x00')"
    if _is_enum(hint):
        return f"{source.bind({member: avro_primitives.text(member.value) for member in hint})}[{value}]"
    if dataclasses.is_dataclass(hint):
        return f"{source.bind(writer_of(typing.cast(type, hint)))}({value})"
    if hint is int:
        return f"(SMALL[{value}] if -1 <= {value} < SMALL_END else write_long({value}))"
    # Inlined, because calling `text` would double the cost.
    sized = "((SMALL[n] if (n := len(e)) < SMALL_END else write_long(n)) + e)"
    return {
        str: sized.replace("len(e)", f"len(e := {value}.encode())"),
        bytes: sized.replace("len(e)", f"len(e := {value})"),
        bool: f'(b"\\x01" if {value} else b"\\x00")',
    }[hint]


def _item_writer(hint: Any) -> Writer:
    return avro_primitives.text if hint is str else writer_of(hint)


def reader_of(record: type) -> Reader:
    """Generate the function that decodes the Avro body of a `record`."""
    source, hints = _Source(), typing.get_type_hints(record)
    source.add(0, "def read(data, at):")
    for index, field in enumerate(dataclasses.fields(record)):
        target, inner = f"f{index}", _optional(hints[field.name])
        if inner is None:
            _read(source, 1, target, hints[field.name])
            continue
        source.add(1, "n = data[at]", "at += 1", "if n == 2:")
        _read(source, 2, target, inner)
        source.add(1, "elif n == 0:", f"    {target} = None")
        source.add(1, "else:", f"    raise ValueError('no such branch of {field.name}')")
    values = ", ".join(f"f{index}" for index in range(len(dataclasses.fields(record))))
    source.add(1, f"return {source.bind(record)}({values}), at")
    return typing.cast(Reader, source.compiled("read"))


def _read(source: _Source, depth: int, target: str, hint: Any) -> None:
    """Add the lines that read a value of `hint` into `target`."""
    origin = typing.get_origin(hint)
    if origin is tuple:
        item = source.bind(_item_reader(typing.get_args(hint)[0]))
        source.add(depth, "if data[at] == 0:", "    at += 1", f"    {target} = ()")
        source.add(depth, "else:", f"    {target}, at = read_array(data, at, {item})")
    elif origin is Mapping:
        source.add(depth, "if data[at] == 0:", "    at += 1", f"    {target} = {{}}")
        source.add(depth, "else:", f"    {target}, at = read_map(data, at)")
    elif dataclasses.is_dataclass(hint):
        source.add(depth, f"{target}, at = {source.bind(reader_of(typing.cast(type, hint)))}(data, at)")
    elif hint is bool:
        source.add(depth, f"{target} = {source.bind((False, True))}[data[at]]", "at += 1")
    else:
        source.add(depth, "n = data[at]", "at += 1")
        if hint is int:
            source.add(depth, "if n > 127:", "    n, at = more(data, at, n)", f"{target} = (n >> 1) ^ -(n & 1)")
        else:
            _read_sized(source, depth, target, hint)


def _read_sized(source: _Source, depth: int, target: str, hint: Any) -> None:
    is_text = hint is str
    if is_text:  # most string fields are empty in most events
        source.add(depth, "if n == 0:", f"    {target} = ''", "else:")
        depth += 1
    source.add(depth, "if n > 127:", "    n, at = more(data, at, n)")
    source.add(depth, "if n & 1:", "    raise ValueError('a negative length')", "e = at + (n >> 1)")
    if _is_enum(hint):
        source.add(depth, f"{target} = {source.bind(avro_primitives.Members(hint))}[data[at:e]]")
    else:
        source.add(depth, f"{target} = data[at:e]" + (".decode()" if is_text else ""))
    # Slicing past the end does not raise. The next index, or the caller's length check, detects the truncation.
    source.add(depth, "at = e")


def _item_reader(hint: Any) -> Reader:
    return avro_primitives.read_text if hint is str else reader_of(hint)
