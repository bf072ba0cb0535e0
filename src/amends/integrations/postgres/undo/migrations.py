"""Decides whether an undo understands what has become of a table since a transaction wrote to it. No I/O.

The log keeps each table's name, columns, keys and triggers. An undo goes ahead only after these changes:

- A column was added. A deleted row comes back with the value that the other rows got: NULL or the constant default.
- A column was renamed, or the table was and its old name is free.
- A type was widened: an integer to a larger integer or to `numeric`, `numeric` to more digits, or `varchar` to a longer
  one or to `text`. A USING clause may only cast to the new type. amends cannot see that clause without event triggers,
  or in dynamic SQL, so a change that rewrites the table is not understood.
- An index, a constraint or a default has changed, an enum has a new label, or a trigger is gone. The restored rows must
  meet the constraints.

Any other change opens a `changed_since` incident that names it. `undo-anyway` overrules only what was named:

| The change | With `undo-anyway` |
|---|---|
| Another table has the name now | The rows are restored in that table, by column name. |
| The table, a partition or a column is gone | It is left out. |
| A column has another type, was converted or lost an enum's label | The old values are read as the new type. |
| The primary key has changed | Rows are found by the new key, or by the old one if the new one has a new column. |
| A trigger or rule is new or has changed | It does not run, so correct what it maintains yourself. |
| A trigger or rule is enabled for replicas, unless it is a trigger named `amends_...` | It runs during the undo. |
| A new column has been filled | It stays as it is, and deleted rows get its first value. |

A new column counts as filled if an updated row has another value in it, or, if the transaction deleted rows, any row
has. amends cannot tell a backfill from an application's write.

A backfill is noticed as `backfills.sql` describes. Without a superuser's installation, only the version tables of
Django and Alembic show one, which misses a Django migration that also adds an indexed field. A table that is truncated
and filled again is missed too, and a table that was derived from the rows is not corrected.

To restore another value than the log has, use `edit-args` with `{"values": {"orders.priority": 3}}`, and write the name
as the incident does. It applies to all deleted rows, and to those in which the transaction changed that column. Each
`edit-args` replaces the earlier decisions, so give all values at once, and use `undo-anyway` last.

The event triggers add about 30 ms to a DDL statement, and more to `ALTER TYPE` in a database with many tables.

A backfill that matches no remaining row does not count as a migration, so a deleted row comes back without its change.
"""

from __future__ import annotations

import re
from collections.abc import Iterator, Sequence
from itertools import pairwise
from math import inf
from typing import NamedTuple

from msgspec import Struct

_INTEGER_DIGITS = {"smallint": 5, "integer": 10, "bigint": 19}
_TYPE = re.compile(r"(numeric|character varying|text)(?:\((\d+)(?:,(\d+))?\))?")


class Field(Struct, frozen=True):
    """A column in a table's definition.

    Attributes:
        version: Changes whenever the column is altered.
        cast: Its type without a length.
        declared: "counter", "ignore" or "".
        initial: What existing rows got when it was added. PostgreSQL forgets that when it rewrites the table.
        labels: Those of its enum.
    """

    number: int
    name: str
    version: str
    type: str
    cast: str
    is_key: bool
    is_generated: bool
    declared: str
    initial: str | None
    labels: tuple[str, ...] = ()
    has_default: bool = False


class Shape(Struct, frozen=True):
    """A table's definition, as `describe.sql` returns it.

    Attributes:
        file: Changes whenever its rows are rewritten.
        triggers: The name, a summary, and whether it is enabled for replicas, of each enabled trigger and rule.
        casts: For each column that got a type with this shape, whether that was a plain cast. None if not known.
    """

    oid: int
    name: str
    file: int | None
    columns: tuple[Field, ...]
    triggers: tuple[tuple[str, str, bool], ...]
    casts: dict[str, bool] | None = None

    @property
    def is_backfill(self) -> bool:
        """Whether the shape only notes that a migration has changed rows. See `backfills.sql`."""
        return "BACKFILL" in (self.casts or {})


class Source(NamedTuple):
    """What a column was in an earlier shape.

    Attributes:
        oldest: The column in that shape or, if it `is_new`, in the first shape that has it.
        conversion: Why its old values may not mean the same now, or "".
    """

    oldest: Field
    is_new: bool
    conversion: str = ""


def trace_columns(shapes: Sequence[Shape]) -> dict[str, Source]:
    """Return the source of each column of the first shape in the last one. The shapes are listed newest first."""
    return {field.name: _trace(field, shapes) for field in shapes[0].columns}


def _trace(field: Field, shapes: Sequence[Shape]) -> Source:
    conversion = ""
    for newer, older in pairwise(shapes):
        is_numbered = _has_same_numbers(older, newer)
        same = (it for it in older.columns if (it.number == field.number if is_numbered else it.name == field.name))
        if (earlier := next(same, None)) is None:
            return Source(field, is_new=True)
        conversion = conversion or _explain_conversion(older, earlier, newer, field)
        field = earlier
    return Source(field, is_new=False, conversion=conversion)


def _has_same_numbers(older: Shape, newer: Shape) -> bool:
    """Return whether column numbers can be compared. A restored dump closes the gaps that dropped columns left."""
    known = {each.number for each in older.columns}
    return older.oid == newer.oid and all(it.number in known or it.number > max(known) for it in newer.columns)


def _explain_conversion(older: Shape, was: Field, newer: Shape, now: Field) -> str:
    if was.type != now.type and not is_wider(was.type, now.type):
        return f"has been altered from {was.type} to {now.type}"
    if lost := [each for each in was.labels if each not in now.labels]:
        return f"has lost the label {lost[0]!r}"
    if older.file == newer.file:
        return ""
    is_untouched = newer.casts is not None or was.version == now.version or older.oid != newer.oid
    is_understood = (newer.casts or {}).get(now.name.lower(), was.type == now.type and is_untouched)
    return "" if is_understood else "has been altered, and its values may have been converted"


def is_wider(old: str, new: str) -> bool:
    """Return whether the type `new` holds every value of `old` with the same meaning."""
    if old.endswith("[]") and new.endswith("[]"):
        return is_wider(old[:-2], new[:-2])
    kind, *room = _measure(old)
    new_kind, *new_room = _measure(new)
    is_same_kind = kind == new_kind != "" or (kind, new_kind) == ("integer", "numeric")
    return is_same_kind and all(float(a) <= float(b) for a, b in zip(room, new_room, strict=True))


def _measure(type: str) -> tuple[str, float, float]:
    """Return a type's kind, and its room before and after the decimal point."""
    if type in _INTEGER_DIGITS:
        return "integer", _INTEGER_DIGITS[type], 0
    if (found := _TYPE.fullmatch(type)) is None:
        return "", 0, 0
    kind = "numeric" if found[1] == "numeric" else "text"
    scale = int(found[3] or 0)
    return (kind, inf, inf) if found[2] is None else (kind, int(found[2]) - scale, scale)


def list_differences(old: Shape, current: Shape, sources: dict[str, Source], name: str) -> Iterator[str]:
    """Yield the changes of the table `name` that an undo does not understand, apart from those of its name and rows."""
    kept = {each.oldest.name: now for now, each in sources.items() if not each.is_new}
    for field in old.columns:
        if field.name not in kept and not field.is_generated:
            yield f"the column {field.name} of {name} has been dropped, so the undo leaves any copy of it as it is"
    for now, source in sources.items():
        if source.conversion and not source.oldest.is_generated:
            yield f"the column {now} of {name} {source.conversion}"
    if {kept.get(each.name) for each in old.columns if each.is_key} != {it.name for it in current.columns if it.is_key}:
        yield f"the primary key of {name} has changed"
    for trigger in current.triggers:
        if trigger[2]:
            yield f"the {trigger[0]} of {name} is enabled for replicas, so the undo would run it again"
        elif trigger not in old.triggers:
            yield f"the {trigger[0]} of {name} is new or has changed, and the undo would not run it"
