"""Convert any Python object to a JSON value and back.

JSON types are unchanged. Other types become an object whose reserved key `$amends` names the format:

- `bytes`, `decimal`, `datetime`, `date`, `time`, `timedelta`, `uuid`, `float`, `int` and `text` decode to the original
  value.
- `items` is a mapping with keys that JSON does not allow.
- `opaque`, `cut`, `secret` and `reference` decode to placeholders.

Enums become their value. Dataclasses, attrs classes, named tuples and pydantic models become their fields. Tuples and
sets become lists, sets in canonical order. Generators are never consumed, and decoding never imports a class.
Library values that stand for a plain one become that value (see `stand_ins`).

Encoding never fails: an object that raises, refers to itself or nests deeper than `DEPTH_MAX` is recorded as opaque.
"""

from __future__ import annotations

import base64
import dataclasses
import json
import math
from collections import deque
from collections.abc import Callable, Mapping, Set
from datetime import date, datetime, time, timedelta
from decimal import Decimal
from enum import Enum
from hashlib import sha256
from pathlib import PurePath
from typing import Any
from uuid import UUID

from amends.schemas.payload.canonical import canonical_value
from amends.schemas.payload.placeholders import (
    FORM,
    OPAQUE_TEXT_CHARACTERS,
    Cut,
    NotKept,
    Opaque,
    Reference,
    ResultReference,
    SecretDigest,
    UnreadablePayload,
)
from amends.schemas.payload.stand_ins import NOT_PLAIN, plain_value

DEPTH_MAX = 100
INTEGER_MIN = -(2**63)
INTEGER_MAX = 2**63 - 1


_THEIR_OWN_TEXT = frozenset({"ipaddress", "zoneinfo", "pydantic.networks"})
"""Modules whose values are fully described by `str()`. They are listed by name to avoid importing them."""


def is_plain(value: Any, depth: int = 0, float_end: float = math.inf) -> bool:
    """Return whether `value` needs no conversion: only JSON types, finite numbers and no more than `DEPTH_MAX` deep.

    The magnitude of each float must be below `float_end`.
    """
    # This runs several times for each tool call, so it checks leaves in place and recurses only into containers.
    if type(value) is dict:
        for key in value:
            if type(key) is not str:
                return False
        if FORM in value:
            return False
        value = value.values()
    elif type(value) is not list:
        value = (value,)
    for item in value:
        kind = type(item)
        if kind is str:
            continue
        if kind is int:
            if not INTEGER_MIN <= item <= INTEGER_MAX:
                return False
        elif kind is dict or kind is list:
            if depth + 1 >= DEPTH_MAX or not is_plain(item, depth + 1, float_end):
                return False
        elif not (-float_end < item < float_end if kind is float else kind is bool or item is None):
            return False
    return True


def to_json_value(value: object, *, convert: bool = True) -> Any:
    """Return the JSON form of any object. Exceptions from the object's own code are not propagated.

    Without `convert`, library values that stand for a plain one are opaque, as they were in release 0.2.0.
    """
    return _value(value, (), convert)


def _value(value: object, above: tuple[int, ...], convert: bool) -> Any:
    if type(value) is str and value.isascii():
        return value
    try:
        scalar = _SCALARS.get(type(value))
        if scalar is not None:
            return scalar(value)
        if id(value) in above:
            return _opaque(value, "refers to itself")
        if len(above) >= DEPTH_MAX:
            return _opaque(value, f"nested deeper than {DEPTH_MAX}")
        return _container(value, (*above, id(value)), convert)
    except Exception as error:  # the object's own code may raise anything; record what is available
        return _opaque(value, f"could not be read: {type(error).__name__}")


def _container(value: object, above: tuple[int, ...], convert: bool) -> Any:
    if isinstance(value, Enum):
        return _value(value.value, above, convert)
    fields = fields_of(value)
    if fields is not None:
        return _mapping(fields, above, convert)
    if getattr(type(value), "__pydantic_root_model__", False):
        return _value(getattr(value, "root", None), above, convert)
    if isinstance(value, Mapping):
        return _mapping(value, above, convert)
    if isinstance(value, list | tuple | deque):
        return [_value(item, above, convert) for item in value]
    if isinstance(value, Set):
        return sorted((_value(item, above, convert) for item in value), key=_order)
    for kind, scalar in _SUBCLASSES:
        if isinstance(value, kind) and not (convert and type(value).__name__ == "NaTType"):  # pandas' null datetime
            return scalar(value)
    if type(value).__module__ in _THEIR_OWN_TEXT:
        return _of_text(str(value))
    plain = plain_value(value) if convert else NOT_PLAIN
    return _opaque(value, None) if plain is NOT_PLAIN else _value(plain, above, convert)


def fields_of(value: object) -> dict[object, object] | None:
    """Return the fields of a dataclass, attrs class, named tuple or pydantic model; None for anything else."""
    kind = type(value)
    if kind in (dict, list):
        return None
    if dataclasses.is_dataclass(value):
        if isinstance(value, NotKept | Reference):
            return None
        return {f.name: getattr(value, f.name) for f in dataclasses.fields(value)}
    if getattr(kind, "__pydantic_root_model__", False):
        return None
    model = getattr(kind, "__pydantic_fields__", None)
    if isinstance(model, Mapping):
        extra = getattr(value, "__pydantic_extra__", None) or {}
        return {**{name: getattr(value, name) for name in model}, **extra}
    attributes = getattr(kind, "__attrs_attrs__", None)
    if attributes is not None:
        return {attribute.name: getattr(value, attribute.name) for attribute in attributes}
    names = getattr(kind, "_fields", None)
    if isinstance(value, tuple) and isinstance(names, tuple):
        return dict(zip(names, value, strict=True))
    return None


def _mapping(value: Mapping[object, object], above: tuple[int, ...], convert: bool) -> Any:
    items = [(_value(key, above, convert), _value(item, above, convert)) for key, item in value.items()]
    names = {key for key, _ in items if type(key) is str}
    if len(names) == len(items) and FORM not in names:
        return dict(items)
    return {FORM: "items", "value": [[key, item] for key, item in items]}


def _opaque(value: object, why: str | None) -> dict[str, Any]:
    kind = type(value)
    try:
        text = repr(value)
    except Exception as error:  # the object must be recorded even if its repr raises
        text = f"<repr raised {type(error).__name__}>"
    if why is not None:
        text = f"({why}) {text}"
    raw = text.encode("utf-8", "backslashreplace")
    shown = raw.decode()[:OPAQUE_TEXT_CHARACTERS]
    name = f"{kind.__module__}.{kind.__qualname__}".encode("utf-8", "backslashreplace").decode()
    return {FORM: "opaque", "type": name, "text": shown, "digest": sha256(raw).hexdigest()}


def _order(value: Any) -> tuple[str, str]:
    """Sort key for set members, so that equal sets give equal lists however their members are represented."""
    return json.dumps(canonical_value(value), sort_keys=True), json.dumps(value, sort_keys=True)


# --- scalars, exact types first -------------------------------------------------------------------------------------


def _form(name: str, value: str) -> dict[str, str]:
    return {FORM: name, "value": value}


def _of_text(value: str) -> Any:
    text = str.__str__(value)
    try:
        text.encode()
    except UnicodeEncodeError:  # a lone surrogate, which UTF-8 cannot encode
        return _form("text", base64.b64encode(text.encode("utf-8", "surrogatepass")).decode())
    return text


def _of_int(value: int) -> Any:
    number = int.__int__(value)
    return number if INTEGER_MIN <= number <= INTEGER_MAX else _form("int", hex(number))


def _of_float(value: float) -> Any:
    number = float.__float__(value)
    return number if math.isfinite(number) else _form("float", repr(number))


def _of_bytes(value: bytes | bytearray | memoryview) -> Any:
    return _form("bytes", base64.b64encode(bytes(value)).decode())


def _of_datetime(value: datetime) -> Any:
    plain = datetime.combine(
        date(value.year, value.month, value.day),
        time(value.hour, value.minute, value.second, value.microsecond, value.tzinfo, fold=value.fold),
    )
    return _form("datetime", plain.isoformat())


def _of_timedelta(value: timedelta) -> Any:
    return _form("timedelta", f"{value.days}:{value.seconds}:{value.microseconds}")


def _of_decimal(value: Decimal) -> Any:
    return _form("decimal", str(value))


def _of_not_kept(value: NotKept) -> dict[str, Any]:
    name = {Opaque: "opaque", Cut: "cut", SecretDigest: "secret"}[type(value)]
    return {FORM: name, **dataclasses.asdict(value)}


_SCALARS: dict[type, Callable[[Any], Any]] = {
    type(None): lambda value: value,
    bool: lambda value: value,
    str: _of_text,
    int: _of_int,
    float: _of_float,
    bytes: _of_bytes,
    Decimal: _of_decimal,
    datetime: _of_datetime,
    date: lambda value: _form("date", value.isoformat()),
    time: lambda value: _form("time", value.isoformat()),
    timedelta: _of_timedelta,
    UUID: lambda value: _form("uuid", str(value)),
    Opaque: _of_not_kept,
    Cut: _of_not_kept,
    SecretDigest: _of_not_kept,
    Reference: lambda value: {FORM: "reference", **dataclasses.asdict(value)},
    ResultReference: lambda value: {FORM: "result", **dataclasses.asdict(value)},
}

_SUBCLASSES: tuple[tuple[Any, Callable[[Any], Any]], ...] = (
    (str, _of_text),
    (int, _of_int),
    (float, _of_float),
    ((bytes, bytearray, memoryview), _of_bytes),
    (Decimal, _of_decimal),
    (datetime, _of_datetime),
    (date, lambda value: _form("date", date(value.year, value.month, value.day).isoformat())),
    (timedelta, _of_timedelta),
    (UUID, lambda value: _form("uuid", str(UUID(int=value.int)))),
    (PurePath, lambda value: _of_text(str(value))),
)


# --- decoding -------------------------------------------------------------------------------------------------------


def _timedelta(text: str) -> timedelta:
    days, seconds, microseconds = (int(part) for part in text.split(":"))
    return timedelta(days=days, seconds=seconds, microseconds=microseconds)


_READERS: dict[str, Callable[[Any], Any]] = {
    "bytes": lambda value: base64.b64decode(value, validate=True),
    "decimal": Decimal,
    "datetime": datetime.fromisoformat,
    "date": date.fromisoformat,
    "time": time.fromisoformat,
    "timedelta": _timedelta,
    "uuid": UUID,
    "float": float,
    "int": lambda value: int(value, 16),
    "text": lambda value: base64.b64decode(value, validate=True).decode("utf-8", "surrogatepass"),
}
_MARKS: dict[str, type] = {
    "opaque": Opaque,
    "cut": Cut,
    "secret": SecretDigest,
    "reference": Reference,
    "result": ResultReference,
}


def from_json_value(value: Any) -> Any:
    """Convert a JSON form back to a Python value.

    Raises:
        UnreadablePayload: A format is unknown to this version or has an invalid value.
    """
    if type(value) is list:
        return [from_json_value(item) for item in value]
    if type(value) is not dict:
        return value
    if FORM not in value:
        return {key: from_json_value(item) for key, item in value.items()}
    form = value[FORM]
    try:
        if form == "items":
            return {_hashable(from_json_value(key)): from_json_value(item) for key, item in value["value"]}
        mark = _MARKS.get(form)
        if mark is not None:
            return mark(**{key: item for key, item in value.items() if key != FORM})
        return _READERS[form](value["value"])
    except UnreadablePayload:
        raise
    except Exception as error:  # the input is untrusted, so any exception means that it is unreadable
        raise UnreadablePayload(f"cannot read the {form!r} value in a payload: {type(error).__name__}") from error


def _hashable(key: Any) -> Any:
    if isinstance(key, dict):
        return tuple((name, _hashable(item)) for name, item in key.items())
    return tuple(_hashable(item) for item in key) if isinstance(key, list) else key
