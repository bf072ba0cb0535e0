"""Read a recorded value as its parameter's annotation does. No validators run, and no value is ever rejected.

Arguments and results are recorded as follows:

- JSON types, `bytes`, `Decimal`, `UUID`, dates and times keep their value. Times keep their offset, not their zone
  name.
- An enum is recorded as its value.
- Paths, URLs, IP addresses and time zones are recorded as text. So are id objects whose class is named like one, such
  as `ObjectId` or `ULID`.
- Dataclasses, pydantic models, attrs classes and named tuples are recorded as their fields.
- Tuples and sets become lists.
- A numpy scalar becomes the plain value, and an array of up to 1,000 items a list. pandas' `NA` and `NaT` become null.
- Anything else is recorded as its type and a digest of its repr (`Opaque`), which cannot be an undo argument.

These rules apply when a recorded value is read or compared:

- An undo's expressions can read public fields of an opaque object, as in `output.id` on a Stripe object, an ORM row or
  a pandas row. Only the fields that they name are recorded; `step.output` and a resumed agent see the placeholder.
- A handler receives each value as its annotation reads it, so `str` accepts an integer. Annotate a parameter that
  receives an id object with its class or with `str`; amends does not guess which one the handler needs.
- Calls are compared in the same way: for an `int` parameter, `3`, `"3"` and `numpy.int64(3)` are the same call.
- A pydantic argument is rebuilt from the parameter's annotation, validators included. A re-sent call preserves which
  fields were set; undos and captures see all fields as set.
- A result returned from the ledger is rebuilt from the return annotation if that is lossless and unambiguous, and is
  plain data otherwise. If no result was recorded, the call raises `Rejected`, unless the tool is annotated `-> None`.
- Pass ids, not objects such as clients or ORM rows. A resumed agent assumes that an opaque argument is the same object
  as before, and a call that may differ from a recorded one only in such objects raises `OutcomeUnknown`. Calls that
  need approval cannot have opaque arguments, except masked secrets.
- Methods, partials and callable objects can be tools; put `@staticmethod` or `@classmethod` above the decorator. `self`
  is not recorded, so a compensator cannot re-send such a call. A call with a `tool_call_id` that differs from an
  earlier one only in `self` or in an argument's class is rejected, so put the distinguishing value in the arguments.
  `self` and opaque arguments stay in memory until the `with` block ends.
"""

from __future__ import annotations

import dataclasses
import functools
import sys
import types
import typing
from collections.abc import Callable, Collection, Mapping
from datetime import date, datetime, time
from decimal import Decimal
from typing import TYPE_CHECKING, Any
from uuid import UUID

from amends.schemas.payload.stand_ins import is_array_class, is_id_class, library_of
from amends.tools.arguments.pydantic_types import is_model_class

if TYPE_CHECKING:
    from pydantic import TypeAdapter

_FROM_TEXT: dict[type, TypeAdapter[Any]] = {}
_PARSED = (int, float, bool, Decimal, UUID, date, datetime, time)


def for_handler(hint: Any, value: Any) -> Any:
    """Apply the conversions that pydantic lacks: an integer or UUID to `str`, and plain values to library types."""
    return _walk(hint, value, _rebuilt)


def for_comparison(hints: Mapping[str, Any], arguments: Mapping[str, Any]) -> dict[str, Any]:
    """Return a call's decoded arguments in a form in which `3` and `"3"` are equal if the annotation makes them so."""
    compared = dict(arguments)
    for name, value in arguments.items():
        if type(value) is not (hint := hints.get(name, Any)):
            compared[name] = _walk(hint, value, _parsed)
    return compared


def is_vague(hint: Any) -> bool:
    """Return whether an annotation leaves the type of a value, or of the items in it, open."""
    if hint in (Any, object, list, dict, tuple, set) or isinstance(hint, str):
        return True
    arguments = typing.get_args(hint)
    return any(map(is_vague, arguments[:1] if typing.get_origin(hint) is typing.Annotated else arguments))


def _walk(hint: Any, value: Any, convert: Callable[[type, Any], Any]) -> Any:
    if type(value) is hint or hint is Any or value is None:
        return value
    origin = typing.get_origin(hint)
    arguments = typing.get_args(hint)
    if origin is typing.Annotated:
        # A validator may tell apart values that the bare type would not.
        has_validator = any(hasattr(mark, "func") for mark in arguments[1:])
        return value if has_validator else _walk(arguments[0], value, convert)
    if origin in (typing.Union, types.UnionType):
        members = [member for member in arguments if member is not type(None)]
        return _walk(members[0], value, convert) if len(members) == 1 else value
    if hasattr(hint, "__supertype__"):
        return _walk(hint.__supertype__, value, convert)
    kind = origin or hint
    if not isinstance(kind, type):
        return value
    try:
        if type(value) is dict and (fields := _field_hints(kind)):
            return {name: _walk(fields.get(name, Any), item, convert) for name, item in value.items()}
        if type(value) is dict and issubclass(kind, Mapping) and len(arguments) == 2:
            part = arguments[1]
            return dict(value) if part is Any else {name: _walk(part, item, convert) for name, item in value.items()}
        if type(value) is list and arguments and issubclass(kind, Collection) and not is_array_class(kind):
            each = arguments if kind is tuple and ... not in arguments else arguments[:1] * len(value)
            return [_walk(part, item, convert) for part, item in zip(each, value, strict=True)]
        return convert(kind, value)
    except Exception:  # a constructor may raise anything; the value is then checked or compared as it is
        return value


@functools.lru_cache(maxsize=1_000)
def _field_hints(kind: type) -> dict[str, Any]:
    """Return the field types of a TypedDict, a dataclass or a model without validators, or else {}."""
    marks = getattr(kind, "__pydantic_decorators__", None)
    if marks is not None and (marks.field_validators or marks.model_validators or marks.validators):
        return {}
    if is_model_class(kind):
        return {name: field.rebuild_annotation() for name, field in kind.model_fields.items()}
    has_fields = typing.is_typeddict(kind) or dataclasses.is_dataclass(kind)
    return typing.get_type_hints(kind, include_extras=True) if has_fields else {}


def _as_text(value: Any) -> Any:
    return str(value) if type(value) in (int, UUID) else value


def _rebuilt(kind: type, value: Any) -> Any:
    if kind is str:
        return _as_text(value)
    if is_array_class(kind):
        return sys.modules["numpy"].array(value) if type(value) is list else value
    if library_of(kind) == "numpy" and type(value) in (bool, int, float):
        return kind(value) if kind(value) == value else value
    if is_id_class(kind) and isinstance(value, str):
        made = getattr(kind, "from_str", kind)(str(value))
        return made if str(made) == value else value
    return kind(value) if type(value) is int and is_id_class(kind) else value


def _parsed(kind: type, value: Any) -> Any:
    if kind is str:
        return _as_text(value)
    if kind not in _PARSED or type(value) is not str:
        return value
    if kind not in _FROM_TEXT:
        from pydantic import TypeAdapter  # slow to import, and declaring a tool does not need it

        _FROM_TEXT[kind] = TypeAdapter(kind)
    return _FROM_TEXT[kind].validate_python(value)
