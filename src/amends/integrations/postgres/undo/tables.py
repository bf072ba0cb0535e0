"""Describes a table for the statements that restore its rows. In these, `t` is the table and `n` is `NET`."""

from __future__ import annotations

from collections.abc import Collection, Iterable, Sequence
from dataclasses import dataclass
from functools import lru_cache
from typing import Any

from amends.integrations.postgres.database import Database, identifier, literal
from amends.integrations.postgres.transactions import BLOCK_IN_TAG
from amends.schemas.keys import digest
from amends.tools.runner import is_dry_check

NET = "pg_temp.amends_net"
"""The net effect of one transaction, with a `problem` for each row that is not restored.

`is_rewritten` is null unless a row was written outside any workflow since, and true if that is a conflict.
`is_recounted` is true if it has a counter to restore, and someone else has written it since.
"""

LOG = "pg_temp.amends_log"
"""The log, with its images in the tables' current definitions. See `log.py`."""

BY_OUTSIDER = "was written again outside any workflow, probably with the same value"
BY_UNKNOWN = "has been written again, and without a primary key amends cannot tell whose row it is now"
"""The `problem` of a row whose `is_rewritten` is true, in a table with and without a primary key."""

INSERTED = "n.before is null"
DELETED = "n.after is null"
UPDATED = "n.before is not null and n.after is not null"
IMAGE = "coalesce(n.after, n.before)"
"""The last image of a row in `NET`."""

IN_EFFECT = "not exists (select from amends.closed u where u.tag = c.tag and is_undone and remainder is null)"
"""The condition that the transaction of the log entry `c` has not been undone, or only in part."""

KEYS_SHOWN = 5
_KEY_CHARACTERS_MAX = 80
_DIFFERENCES_SHOWN = 3


class ConflictError(Exception):
    """Something stands in the way of an undo. The message names tables, keys and columns, and no other values.

    Attributes:
        checks: The names of the checks that the message reports, which `undo-anyway` then overrules.
        tag: In a dry check of several transactions, the one that is in the way.
    """

    def __init__(self, message: str, *checks: str, tag: str = "") -> None:
        super().__init__(message)
        self.checks = checks
        self.tag = tag


class RewrittenError(ConflictError):
    """A row has been written again outside any workflow. Yet another write would not repair that."""


class DefinitionError(ConflictError):
    """The conflict is with a table's definition, so skipping rows would not help."""


def require_overruled(differences: Iterable[str], overruled: Collection[str], advice: str = "") -> None:
    """Raise a DefinitionError that names the first few differences which no operator has overruled."""
    named = {digest(text.encode())[:6]: text for text in differences}
    if checks := [check for check in named if check not in overruled][:_DIFFERENCES_SHOWN]:
        advice = advice or "If the old rows are still right, use undo-anyway, which overrules only this"
        raise DefinitionError(", and ".join(named[check] for check in checks) + advise(f". {advice}"), *checks)


def advise(advice: str) -> str:
    """Return advice for an operator, except in a dry check, whose conflict is told to the application."""
    return "" if is_dry_check() else advice


@dataclass(frozen=True, slots=True)
class Column:
    name: str
    type: str
    is_generated: bool
    is_key: bool
    declared: str  # "counter", "ignore" or ""
    is_new: bool = False  # it was added after the write
    initial: str | None = None  # what existing rows got then
    had_default: bool = False

    @property
    def sql(self) -> str:
        return identifier(self.name)

    @property
    def is_loose(self) -> bool:
        """Whether an undo leaves the column out of its comparison."""
        return self.is_generated or self.declared == "ignore"

    def text_in(self, image: str) -> str:
        return f"({image} -> {literal(self.name)})"

    def value_in(self, image: str) -> str:
        return f"{self.text_in(image)}::{self.type}"

    @property
    def is_changed(self) -> str:
        return f"{self.text_in('n.before')} is distinct from {self.text_in('n.after')}"

    @property
    def is_as_written(self) -> str:
        return f"{self.text_in('hstore(t.*)')} is not distinct from {self.text_in('n.after')}"


@dataclass(frozen=True, slots=True)
class Table:
    """A table, or a partitioned table with all its partitions."""

    oid: int
    name: str
    is_partitioned: bool
    columns: tuple[Column, ...]
    backfill_ns: int = 0  # when a migration last changed its rows, if that was after the write

    @property
    def sql(self) -> str:
        """The name without the tables that inherit from this one, which have their own log."""
        return self.name if self.is_partitioned else f"only {self.name}"

    @property
    def keys(self) -> list[Column]:
        return [each for each in self.columns if each.is_key]

    @property
    def rows(self) -> str:
        """The condition for this table's rows in `NET` that are still to be restored."""
        return f"n.relation = {self.oid} and n.problem is null"

    @property
    def entries(self) -> str:
        """The condition that the log entry `c` is for this table."""
        return f"coalesce(pg_partition_root(c.relation), c.relation)::oid = {self.oid}"

    @property
    def restored(self) -> str:
        """The SQL for the values that the transaction wrote to a row in `NET`, and that its undo compares."""
        skipped = names_of(each for each in self.columns if each.is_loose or each.declared == "counter")
        return f"n.after - coalesce(n.before, '') - {skipped}"

    def matches(self, image: str) -> str:
        """Return the condition that `t` has the primary key of an image."""
        return " and ".join(f"t.{each.sql} = {each.value_in(image)}" for each in self.keys)

    @property
    def key_text(self) -> str:
        """The SQL for the primary key of a row in `NET`, as `describe_row` takes it."""
        pairs = (f"{literal(each.name + ' = ')} || {each.text_in(IMAGE)}" for each in self.keys)
        return " || ', ' || ".join(pairs) or "null::text"

    def describe_row(self, key: str | None) -> str:
        return f"the row ({key[:_KEY_CHARACTERS_MAX]}) of {self.name}" if key else f"a row of {self.name}"

    def describe_rows(self, keys: Sequence[str | None], count: int) -> str:
        """Name `count` rows by the keys of the first few."""
        return self.describe_row(keys[0]) + (f" and {describe_more(keys[1:], count - 1)}" if count > 1 else "")


def describe_more(keys: Sequence[str | None], count: int) -> str:
    """Return a text such as "7 more (id = 2; id = 3; ...)", with as many of the keys as fit an incident's message."""
    shown = [each for each in keys if each]
    while len("; ".join(shown)) > _KEY_CHARACTERS_MAX:
        shown.pop()
    return f"{count} more" + (f" ({'; '.join(shown)}{'; ...' * (len(shown) < count)})" if shown else "")


def has_tag(tags: list[str]) -> str:
    """Return the condition that a row's `tag` is one of these."""
    return f"tag = any({literal(tags)}::uuid[])"


def is_of_block(tag: str) -> str:
    """Return the condition that the log entry `c` is from the same workflow block as a tag."""
    start = BLOCK_IN_TAG.start
    stop = BLOCK_IN_TAG.stop
    return f"substr(c.tag::text, {start + 1}, {stop - start}) = {literal(tag[BLOCK_IN_TAG])}"


@lru_cache(maxsize=512)
def read_definition(database: Database, query: str) -> Sequence[tuple[Any, ...]]:
    """Run a query about tables that are locked already, once until `LogView.forget` is called."""
    return database.execute(query).fetchall()


def search_log(database: Database, query: str) -> list[tuple[Any, ...]]:
    """Run SQL that looks up each row of `NET` in the log, and return its rows, if any."""
    # With statistics from a log of few rows, the planner would scan the whole log for each row.
    database.execute("set local enable_seqscan = off")
    cursor = database.execute(query)
    found = cursor.fetchall() if cursor.description is not None else []
    database.execute("set local enable_seqscan to default")
    return found


def names_of(columns: Iterable[Column]) -> str:
    """Return the names of some columns as an SQL array."""
    return f"array[{', '.join(literal(each.name) for each in columns)}]::text[]"
