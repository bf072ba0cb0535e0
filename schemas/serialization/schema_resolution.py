"""Read records that were written with an older or third-party schema, using fastavro's schema resolution."""

from __future__ import annotations

import dataclasses
import typing
from collections.abc import Callable, Mapping
from enum import Enum
from functools import cache
from io import BytesIO
from types import UnionType
from typing import Any

import fastavro

from amends.schemas.serialization.avro_primitives import Reader


def reader_of(record: type, written: Mapping[str, Any], current: Mapping[str, Any]) -> Reader:
    """Return a reader for a `record` that was written with the schema `written`. It may raise any exception."""
    writer_schema = fastavro.parse_schema(dict(written))
    reader_schema = fastavro.parse_schema(dict(current))

    def read(data: bytes, at: int) -> tuple[Any, int]:
        body = BytesIO(data)
        body.seek(at)
        value = fastavro.schemaless_reader(body, writer_schema, reader_schema)
        return _model(record, typing.cast("dict[str, Any]", value)), body.tell()

    return read


def _model(record: type, value: dict[str, Any]) -> Any:
    for name, maker in _makers(record):
        value[name] = maker(value[name])
    return record(**value)


@cache
def _makers(record: type) -> tuple[tuple[str, Callable[[Any], Any]], ...]:
    hints = typing.get_type_hints(record)
    made = ((field.name, _maker(hints[field.name])) for field in dataclasses.fields(record))
    return tuple((name, maker) for name, maker in made if maker is not None)


def _maker(hint: Any) -> Callable[[Any], Any] | None:
    """Return the converter from fastavro's value to the field's type, or None if none is needed."""
    origin = typing.get_origin(hint)
    if origin in (typing.Union, UnionType):
        (inner,) = [arg for arg in typing.get_args(hint) if arg is not type(None)]
        maker = _maker(inner)
        return None if maker is None else lambda value: None if value is None else maker(value)
    if origin is tuple:
        item = _maker(typing.get_args(hint)[0])
        return tuple if item is None else lambda values: tuple(item(value) for value in values)
    if isinstance(hint, type) and issubclass(hint, Enum):
        return typing.cast("Callable[[Any], Any]", hint)
    if dataclasses.is_dataclass(hint):
        return lambda value: _model(typing.cast(type, hint), value)
    return None
