"""Generate a specialized Avro writer and reader for each record class from its type annotations.

Every event is encoded once and decoded by every ledger reader, so this is the hottest code in amends. fastavro works
with dicts and checks every union, which costs more than the encoding itself.
It takes two to three times as long as the generated code.

The bytes are identical to fastavro's for the class's `.avsc`, which tests verify for every record. These readers handle
only the current schema; `schema_resolution` reads older ones.
"""

from __future__ import annotations

import typing
from collections.abc import Callable, Mapping
from enum import Enum
from types import UnionType
from typing import Any

from amends.schemas.serialization import avro_primitives
from amends.schemas.serialization.avro_primitives import Reader, Writer

RecordWriter = Callable[..., bytes]
"""Takes a record and an optional `timestamp_ms`, and returns the Avro body."""


class _Source:
    """The source lines of a generated function, and the objects that they refer to."""

    def __init__(self) -> None:
        self.lines: list[str] = []
        self.names: dict[str, Any] = dict(vars(avro_primitives))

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


def _is_record(hint: Any) -> bool:
    return hasattr(hint, "__match_args__")  # `dataclasses.is_dataclass` is slow the first time for a `Record`


def writer_of(record: type) -> RecordWriter:
    """Generate the function that encodes the Avro body of a `record`.

    Its optional `timestamp_ms` replaces the record's own. Compensators stamp every event, and copying the record to do
    so would cost more than encoding it.
    """
    source = _Source()
    hints = typing.get_type_hints(record)
    source.add(0, "def write(r, timestamp_ms=None):")
    source.add(1, 'return b"".join((')
    for name, hint in hints.items():
        value = f"r.{name}"
        if name == "timestamp_ms":
            value = f"{value} if timestamp_ms is None else timestamp_ms"
        inner = _optional(hint)
        if inner is None:
            source.add(2, f"{_written(source, hint, f'(v := {value})')},")
        else:
            source.add(2, f'b"\\x00" if (v := {value}) is None else b"\\x02" + ({_written(source, inner, "v")}),')
    source.add(1, "))")
    return typing.cast(RecordWriter, source.compiled("write"))


def _written(source: _Source, hint: Any, value: str) -> str:
    """Return the source expression that encodes `value`. It evaluates `value` first, which must leave it in `v`."""
    origin = typing.get_origin(hint)
    if origin is tuple:
        item = source.bind(_item_writer(typing.get_args(hint)[0]))
        return f"write_array(v, {item}) if {value} else b'\\x00'"
    if origin is Mapping:
        return f"write_map(v) if {value} else b'\\x00'"
    if _is_enum(hint):
        return f"{source.bind({member: avro_primitives.text(member.value) for member in hint})}[{value}]"
    if _is_record(hint):
        return f"{source.bind(writer_of(hint))}({value})"
    # Inlined, because calling `text` would double the cost. Most string fields are empty in most events.
    sized = "(SMALL[n] if (n := len(e := {})) < SMALL_END else write_long(n)) + e"
    return {
        int: f"SMALL[v] if -1 <= {value} < SMALL_END else write_long(v)",
        str: f"b'\\x00' if {value} == '' else {sized.format('v.encode("utf-8", REPLACE_SURROGATES)')}",
        bytes: sized.format(value),
        bool: f"b'\\x01' if {value} else b'\\x00'",
    }[hint]


def _item_writer(hint: Any) -> Writer:
    return avro_primitives.text if hint is str else writer_of(hint)


def reader_of(record: type) -> Reader:
    """Generate the function that decodes the Avro body of a `record`."""
    source = _Source()
    hints = typing.get_type_hints(record)
    source.add(0, "def read(data, at):")
    for name, hint in hints.items():
        target = f"f_{name}"
        inner = _optional(hint)
        if inner is None:
            _read(source, 1, target, hint)
            continue
        source.add(1, "n = data[at]", "at += 1", "if n == 0:", f"    {target} = None", "elif n == 2:")
        _read(source, 2, target, inner)
        source.add(1, "else:", f"    raise ValueError('no such branch of {name}')")
    source.add(1, f"return {source.bind(record)}({', '.join(f'f_{name}' for name in hints)}), at")
    return typing.cast(Reader, source.compiled("read"))


def _read(source: _Source, depth: int, target: str, hint: Any) -> None:
    """Add the lines that read a value of `hint` into `target`. Values whose varint has one byte need no call."""
    origin = typing.get_origin(hint)
    if origin is tuple:
        item = source.bind(_item_reader(typing.get_args(hint)[0]))
        source.add(depth, "if data[at] == 0:", "    at += 1", f"    {target} = ()")
        source.add(depth, "else:", f"    {target}, at = read_array(data, at, {item})")
    elif origin is Mapping:
        source.add(depth, "if data[at] == 0:", "    at += 1", f"    {target} = {{}}")
        source.add(depth, "else:", f"    {target}, at = read_map(data, at)")
    elif _is_record(hint):
        source.add(depth, f"{target}, at = {source.bind(reader_of(hint))}(data, at)")
    elif hint is bool:
        source.add(depth, f"{target} = (False, True)[data[at]]", "at += 1")
    elif hint is int:
        source.add(depth, f"{target} = NUMBERS[data[at]]", f"if {target} is None:")
        source.add(depth, f"    {target}, at = read_long(data, at)", "else:", "    at += 1")
    else:
        converted = "{}.decode()" if hint is str else "{}"
        if _is_enum(hint):
            converted = source.bind(avro_primitives.Members(hint)) + "[{}]"
        source.add(depth, "n = SIZES[data[at]]", "at += 1", "if n > 0:")
        source.add(depth + 1, f"{target} = {converted.format('data[at:(at := at + n)]')}")
        if hint is str:
            source.add(depth, "elif n == 0:", f"    {target} = ''")
        source.add(depth, "else:", "    e, at = read_bytes(data, at - 1)", f"    {target} = {converted.format('e')}")


def _item_reader(hint: Any) -> Reader:
    return avro_primitives.read_text if hint is str else reader_of(hint)
