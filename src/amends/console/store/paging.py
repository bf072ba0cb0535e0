"""Builds the conditions and cursors of list queries.

A client reads one page, the console ingests more rows, and the client asks for the next page. A cursor therefore holds
the sort values of the last row, because a row number would have shifted.
"""

# ruff: noqa: S608 - SQL is composed only of constants; values are always parameters

from __future__ import annotations

import base64
from collections.abc import Callable, Mapping, Sequence
from typing import Any, NamedTuple

import msgspec

from amends.console.store.database import Reader
from amends.console.store.filters import InvalidCursorError
from amends.console.store.rows import Page
from amends.console.views.lists.order import AMOUNT, Order

NO_LIMIT = 2**63 - 1
_LAST_CHARACTER = "\U0010ffff"


class Where:
    """Conditions that must all hold. Values only ever become parameters."""

    def __init__(self, **equal: object) -> None:
        """Start with a condition for each column whose value is not None."""
        self._conditions: list[str] = []
        self.parameters: list[object] = []
        for column, value in equal.items():
            if value is not None:
                self.add(f"t.{column} = ?", value)

    def add(self, condition: str, *parameters: object) -> None:
        self._conditions.append(condition)
        self.parameters.extend(parameters)

    def add_period(self, column: str, since: object, until: object) -> None:
        """Require a column to be at least `since` and less than `until`. None leaves that end open."""
        for operator, value in ((">=", since), ("<", until)):
            if value is not None:
                self.add(f"{column} {operator} ?", value)

    def __str__(self) -> str:
        return " AND ".join(self._conditions) or "TRUE"


class SortKey(NamedTuple):
    """The SQL expression that a list is sorted by. It is never NULL."""

    sql: str
    type: type
    parameters: tuple[object, ...] = ()


def choose_sort_key(order: Order, columns: Mapping[str, SortKey], amounts: str = "") -> SortKey:
    """Return the key of an order. `amounts` is a query for the columns `amount` and `currency` of one row."""
    if order.key != AMOUNT:
        return columns[order.key]
    # PostgreSQL adds NUMERIC values exactly, so the key is the same for every page whichever plan it chooses.
    total = f"SELECT sum(abs(CAST(amount AS NUMERIC))) FROM ({amounts}) AS amounts WHERE currency = ?"
    last = "-1" if order.is_descending else "1e300"
    return SortKey(f"coalesce(CAST(({total}) AS DOUBLE PRECISION), {last})", float, (order.currency,))


def read_sorted_page[T](
    db: Reader,
    source: tuple[str, Sequence[object]],
    columns: Mapping[str, type],
    order: Order,
    after: str | None,
    limit: int | None,
    convert: Callable[[Any], T],
    total: int | None = None,
) -> Page[T]:
    """Return a page of a query, sorted by `columns`, which together must identify a row.

    The cursor holds the values of the last row, so rows that come or go between two pages do not shift the others.
    """
    sql, parameters = source
    names = ", ".join(columns)
    where = Where()
    if after:
        values = _parse_cursor(after, order, tuple(columns.values()))
        where.add(f"({names}) {'<' if order.is_descending else '>'} ({', '.join('?' * len(values))})", *values)
    by = ", ".join(f"{name} {'DESC' if order.is_descending else 'ASC'}" for name in columns)
    sql = f"SELECT {names} FROM ({sql}) AS listed WHERE {where} ORDER BY {by} LIMIT ?"
    rows = db.all(sql, *parameters, *where.parameters, rows_wanted(limit))
    return build_page(rows, limit, convert, lambda row: _format_cursor(order, row), total)


def _format_cursor(order: Order, row: Sequence[Any]) -> str:
    return base64.urlsafe_b64encode(msgspec.msgpack.encode((str(order), *row))).decode()


def _parse_cursor(cursor: str, order: Order, types: tuple[type, ...]) -> Sequence[object]:
    try:
        name, *values = msgspec.msgpack.decode(base64.urlsafe_b64decode(cursor), type=tuple[(str, *types)])  # type: ignore[valid-type]
    except (ValueError, msgspec.DecodeError):
        raise _invalid(cursor) from None
    if name != str(order):
        raise _invalid(cursor)
    return tuple(values)


def prefix_range(prefix: str) -> tuple[str, str]:
    """Return the bounds of the texts that start with `prefix`, for BETWEEN. Unlike LIKE, it has no wildcards."""
    return prefix, prefix + _LAST_CHARACTER * 2


def build_page[T](
    rows: Sequence[Any], limit: int | None, convert: Callable[[Any], T], cursor: Callable[[Any], str], total: int | None
) -> Page[T]:
    """Build a page from the result of a query with the limit `rows_wanted(limit)`."""
    shown = rows if limit is None else rows[: max(limit, 0)]
    return Page(tuple(map(convert, shown)), cursor(shown[-1]) if shown and len(rows) > len(shown) else None, total)


def rows_wanted(limit: int | None) -> int:
    """Return the SQL limit for a page: one more row than it shows, to learn whether another page follows."""
    return NO_LIMIT if limit is None else max(limit, 0) + 1


def parse_sort_cursor(cursor: str) -> bytes:
    try:
        return bytes.fromhex(cursor)
    except ValueError:
        raise _invalid(cursor) from None


def _invalid(cursor: str) -> InvalidCursorError:
    return InvalidCursorError(f"{cursor[:100]!r} is not a position in this list: start again from the first page")
