"""The interface that SQLite and PostgreSQL both implement.

The store opens a transaction and sends it SQL, without knowing which database runs it. Write each statement once, in
the SQL that SQLite and PostgreSQL share:

- Parameters are `?` or `?1`. One whose type does not follow from its use needs a cast: `CAST(?1 AS TEXT) IS NULL`.
- Column types are INT, TEXT, BLOB and BOOL. Bind a `bool` to a BOOL; SQLite returns it as 0 or 1.
- Upserts use `ON CONFLICT (columns)`, and subqueries in FROM have an alias.
- SQLite's hints are allowed, and are removed for PostgreSQL: `INDEXED BY`, `+column`, `CROSS JOIN ... ON` and
  `WITHOUT ROWID`. So is `json_each(?)` over a list of texts.
"""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections import namedtuple
from collections.abc import Iterable, Iterator, Sequence
from contextlib import AbstractContextManager
from functools import cache
from itertools import batched
from operator import itemgetter
from typing import Any

from amends.console.store.database.schema import INTEGER_MAX, SCHEMA, TABLES
from amends.schemas.text import valid_text


class StoreError(Exception):
    """The database cannot be used. The message never contains a password."""


class RowRejectedError(StoreError):
    """The database cannot hold a value, such as a key that is too long for an index. A retry would fail again."""


class Reader(ABC):
    """Runs queries in a transaction. Parameters may be any text or integer that a user can type.

    Rows are named tuples whose fields are the query's columns, so name a computed column with `AS`.
    """

    @abstractmethod
    def _run(self, sql: str, parameters: Sequence[object]) -> Any:
        """Run a statement and return its cursor."""

    def each(self, sql: str, *parameters: object) -> Iterator[Any]:
        return _name_rows(self._run(sql, [*map(_bindable, parameters)]))

    def all(self, sql: str, *parameters: object) -> list[Any]:
        return list(self.each(sql, *parameters))

    def one(self, sql: str, *parameters: object) -> Any:
        """Return the first column of the first row, or None if there is no row."""
        return next((first for first, *_ in self.all(sql, *parameters)), None)

    def read_note(self, name: str) -> str:
        """Return the value of a row of the table `meta`, or "" if there is none."""
        return str(self.one("SELECT value FROM meta WHERE name = ?", name) or "")

    def among(self, sql: str, keys: Sequence[object]) -> Iterator[Any]:
        """Run a query that ends with `IN` for any number of keys, with few statements of few different sizes."""
        for some in batched(keys, 256, strict=False):
            size = next(size for size in (1, 8, 64, 256) if size >= len(some))
            padded = [*some, *[some[0]] * (size - len(some))]
            yield from _name_rows(self._run(f"{sql} ({', '.join('?' * size)})", padded))


class Transaction(Reader):
    """Reads and writes. In PostgreSQL, other transactions run at the same time, and each statement sees their commits.

    So call `lock` before reading a row in order to change it, or make the change in one conditional statement.
    """

    def execute(self, sql: str, *parameters: object) -> int:
        """Run a statement and return how many rows it changed."""
        return int(self._run(sql, [*map(_bindable, parameters)]).rowcount)

    @abstractmethod
    def many(self, sql: str, rows: Iterable[Sequence[object]]) -> None:
        """Run a statement once for each row of parameters."""

    @abstractmethod
    def insert(self, table: str, rows: Sequence[Sequence[object]], on_conflict: str = "") -> None:
        """Insert whole rows, as fast as the database can. With `replacing`, no two of them may have the same key."""

    def insert_row(self, table: str, on_conflict: str = "", **row: object) -> None:
        """Insert one row, given its values by column."""
        self.insert(f"{table} ({', '.join(row)})", [[*row.values()]], on_conflict)

    def write_note(self, name: str, value: str) -> None:
        """Insert or replace a row of the table `meta`."""
        self.insert("meta", [(name, value)], replacing("name", "value"))

    @abstractmethod
    def lock(self, *names: str) -> None:
        """Wait until no other transaction holds these names, and hold them until this one ends."""

    @abstractmethod
    def run_script(self, script: str) -> None:
        """Run statements that are separated by semicolons, such as CREATE TABLE."""


class Database(ABC):
    """An open database. All methods are thread-safe and raise StoreError. Do not nest transactions."""

    is_shared: bool
    """Whether other processes may use it at the same time."""

    @abstractmethod
    def reading(self) -> AbstractContextManager[Reader]:
        """Read one consistent state, without waiting for writers."""

    @abstractmethod
    def writing(self, *, alone: bool = False) -> AbstractContextManager[Transaction]:
        """Run a transaction that is committed unless the block raises. Changing tables requires `alone`."""

    @abstractmethod
    def close(self) -> None: ...

    def erase_deleted(self) -> None:  # noqa: B027 - PostgreSQL's autovacuum does this by itself
        """Remove the remains of deleted rows from the disk."""

    def create_tables(self, script: str) -> None:
        """Run `CREATE ... IF NOT EXISTS` statements for tables outside the read model. A rebuild keeps those tables."""
        with self.writing(alone=True) as db:
            db.run_script(script)


def empty_read_model(db: Transaction) -> None:
    """Replace the tables of the read model with empty ones, in a transaction that runs alone."""
    db.run_script(";".join([*(f"DROP TABLE IF EXISTS {name}" for name in TABLES), SCHEMA]))


def replacing(key: str, columns: str) -> str:
    """Return the ON CONFLICT clause that overwrites `columns` of the row with the same `key`. Both list columns."""
    changes = ", ".join(f"{name} = excluded.{name}" for name in columns.split(", "))
    return f"ON CONFLICT ({key}) DO UPDATE SET {changes}"


def from_row[T](kind: type[T], row: Any, **converted: object) -> T:
    """Build a record from the columns that are named like its fields. `converted` adds or replaces fields."""
    return kind(**{name: getattr(row, name) for name in row._fields if name in kind.__match_args__} | converted)  # type: ignore[attr-defined]


def _name_rows(cursor: Any) -> Iterator[Any]:
    return map(_define_row(*map(itemgetter(0), cursor.description or ()))._make, cursor)


@cache
def _define_row(*columns: str) -> Any:
    return namedtuple("Row", columns, rename=True)


def _bindable(parameter: object) -> object:
    if isinstance(parameter, str):
        return valid_text(parameter)
    return max(-INTEGER_MAX, min(parameter, INTEGER_MAX)) if type(parameter) is int else parameter
