"""The base class of immutable records: a frozen msgspec `Struct` that has the fields of a dataclass.

A `Struct` is constructed, compared and copied in C, which matters because one tool call creates about two dozen
records. Records and dataclasses contain each other, and the Avro readers, the signatures and pydantic, which builds the
console's API, read both by `dataclasses.fields`. `dataclasses.replace` works too, but on a hot path use this module's
`replace`, which is about 40 times faster.

A record cannot be extended with `@dataclass`, an `__init__` or an abstract base class. Public classes are therefore
plain dataclasses, except for the few that are created or copied for every event.
"""

from __future__ import annotations

import dataclasses
import functools
import inspect
from typing import TYPE_CHECKING, Any, dataclass_transform

import msgspec
from msgspec import field
from msgspec.structs import replace

__all__ = ["Record", "field", "replace"]


@functools.cache
def _build_dataclass(kind: type[msgspec.Struct]) -> type:
    """Return a frozen dataclass with the same fields and defaults as `kind`."""
    annotations = {name: hint for base in kind.__mro__[::-1] for name, hint in inspect.get_annotations(base).items()}
    keyword_only = {name for name, each in inspect.signature(kind).parameters.items() if each.kind is each.KEYWORD_ONLY}
    names = kind.__struct_fields__
    defaults = dict(zip(names[::-1], kind.__struct_defaults__[::-1], strict=False))
    fields = [
        (name, annotations[name], _build_field(defaults.get(name, msgspec.NODEFAULT), name in keyword_only))
        for name in names
    ]
    return dataclasses.make_dataclass(kind.__name__, fields, frozen=True)


def _build_field(default: Any, kw_only: bool) -> Any:
    if default is msgspec.NODEFAULT:
        return dataclasses.field(kw_only=kw_only)
    if type(default).__module__ == "msgspec._core":  # msgspec wraps a default factory
        return dataclasses.field(default_factory=default.factory, kw_only=kw_only)
    return dataclasses.field(default=default, kw_only=kw_only)


class _FromDataclass:
    """A class attribute that is read from an equivalent dataclass, built on first use to keep imports fast."""

    def __set_name__(self, owner: type, name: str) -> None:
        self._name = name

    def __get__(self, record: object, kind: type[msgspec.Struct]) -> Any:
        return getattr(_build_dataclass(kind), self._name)


@dataclass_transform(frozen_default=True, field_specifiers=(field,))
class Record(msgspec.Struct, frozen=True):
    """An immutable record whose fields are declared by annotations."""

    if not TYPE_CHECKING:
        __dataclass_fields__ = _FromDataclass()
        __dataclass_params__ = _FromDataclass()


def _allocate(kind: type[Record]) -> Record:
    """Return a record with placeholder values. pydantic creates a dataclass this way and then fills it."""
    return kind(**{each.name: None for each in dataclasses.fields(kind) if each.default is dataclasses.MISSING})


if not TYPE_CHECKING:
    Record.__new__ = staticmethod(_allocate)  # msgspec rejects `__new__` in a class body and never calls it
