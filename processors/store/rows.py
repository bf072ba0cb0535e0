"""Convert a record of the state to its stored row, which lists its fields by position, and back.

A row leaves out the optional fields at its end that have their default. An unused group before those is an empty list.
"""

from __future__ import annotations

from functools import cache
from typing import Any

from msgspec import ValidationError, convert, inspect
from msgspec.structs import astuple, fields, force_setattr

from amends.processors.model.state.base import Row

_describe = cache(inspect.type_info)


class RowFormat[R: Row]:
    """The rows of one kind of record.

    Args:
        first_optional: The first field that a row may leave out. Most records use none of the fields from there on.
    """

    def __init__(self, kind: type[R], first_optional: str) -> None:
        self._kind = kind
        self._required = kind.__struct_fields__.index(first_optional)
        optional = fields(kind)[self._required :]
        self._defaults = tuple(each.default for each in optional)
        self._blanks = [() if isinstance(each, Row) else each for each in self._defaults]
        self._unused_groups = [(each.name, each.default) for each in optional if isinstance(each.default, Row)]

    def write(self, record: R) -> list[Any]:
        values = astuple(record)
        row = list(values[: self._required])
        optional = values[self._required :]
        if optional == self._defaults:
            return row
        length = len(optional)
        while optional[length - 1] == self._defaults[length - 1]:
            length -= 1
        columns = zip(optional[:length], self._defaults, self._blanks, strict=False)
        return row + [blank if value == default else value for value, default, blank in columns]

    def read(self, row: list[Any]) -> R:
        try:
            record = convert(row, self._kind)
        except ValidationError:  # one mistyped value must not make a partition unreadable
            record = _convert_unchecked(row, _describe(self._kind))
        if len(row) > self._required:
            for name, unused in self._unused_groups:
                if getattr(record, name) == unused:
                    force_setattr(record, name, unused)  # shared, to save memory
        return record


def _convert_unchecked(value: Any, kind: inspect.Type) -> Any:
    """Convert a row's lists and enums as `convert` does, but accept any other value as it is."""
    match kind:
        case inspect.UnionType() if value is not None:
            return _convert_unchecked(value, kind.types[0])
        case inspect.StructType() | inspect.NamedTupleType() if isinstance(value, list):
            return kind.cls(*map(_convert_unchecked, value, [each.type for each in kind.fields]))
        case inspect.VarTupleType():
            return tuple(_convert_unchecked(each, kind.item_type) for each in value)
        case inspect.TupleType():
            return tuple(value)
        case inspect.EnumType():
            return kind.cls(value)
    return value
