"""Adds up what was recovered, what was lost and what is at risk. No I/O.

An operator asks for a report on a period. `report_queries.py` reads the calls, and this module adds each to one column:

- Recovered: Undone by amends, the agent or an operator. The time to undo runs from the start of the rollback.
- Lost: An operator accepted that the effect remains. Keeping a failed workflow or shared work counts all its calls, and
  its children's. If an operator has lowered an undo's amount, the rest is lost, and the call is in both columns.
- At risk: Still waiting, also in the children of a failed parent. Dated by the start of the rollback.
- Unconfirmed: Undone, but the call may never have happened, its refund went unconfirmed, a covering call has an
  amount too, or an operator has edited the undo and its amount is not known.
- Nothing to undo: The undo found no effect.

A row is partial if the period cuts it, or if entries may be missing. A child workflow without an agent of its own
counts under the agent of its nearest ancestor that has one.
"""

from __future__ import annotations

from bisect import bisect_left
from collections import Counter, defaultdict
from collections.abc import Iterable
from dataclasses import dataclass, field
from datetime import UTC, datetime, timedelta
from decimal import Decimal
from enum import StrEnum
from functools import lru_cache
from itertools import accumulate
from typing import NamedTuple

from amends.console.store.audit.coverage import Coverage, describe_gaps
from amends.console.store.audit.entries import Result
from amends.console.views.lists.csv_file import Cell, format_csv_time
from amends.console.views.lists.period import InvalidFilterError, Period
from amends.console.views.money import EXACT, Money, add_money
from amends.schemas._record import Record
from amends.schemas.inputs.durations import spell_duration
from amends.schemas.text import format_count
from amends.schemas.topics import DAY_MS

AT_RISK = "at_risk"
COLUMNS = (Result.RECOVERED.value, Result.LOST.value, AT_RISK, Result.UNCONFIRMED.value, Result.NOTHING_TO_UNDO.value)
DEFAULT_DAYS = 30
GROUPS_MAX = 20_000
CSV_COLUMNS = (
    *("from_utc", "before_utc", "complete", "currency", *COLUMNS, *(f"{name}_calls" for name in COLUMNS)),
    *("undo_median_ms", "undo_p95_ms", "undo_longest_ms"),
)
"""The columns after the first, which is named after the grouping."""


class Grouping(StrEnum):
    """What a report has one row for. Periods are in UTC, and weeks start on Monday."""

    DAY = "day"
    WEEK = "week"
    MONTH = "month"
    TENANT = "tenant"
    AGENT = "agent"
    TOOL = "tool"

    @property
    def is_period(self) -> bool:
        return self in (Grouping.DAY, Grouping.WEEK, Grouping.MONTH)


class ReportQuery(Record):
    """Selects the calls of a report. By default, its period is the 30 days that end with today."""

    since_ms: int | None = None
    until_ms: int | None = None  # exclusive
    by: Grouping = Grouping.DAY
    tenant: str | None = None
    agent: str | None = None
    tool: str | None = None

    def find_period(self, now_ms: int) -> tuple[int, int]:
        """Return the start and the end, which is not in the future. Raises InvalidFilterError."""
        Period(self.since_ms, self.until_ms)
        until_ms = now_ms if self.until_ms is None else min(self.until_ms, now_ms)
        if self.since_ms is None:
            return max(0, ((until_ms - 1) // DAY_MS - DEFAULT_DAYS + 1) * DAY_MS), until_ms
        if self.since_ms > now_ms:
            raise InvalidFilterError("The period starts in the future.")
        return self.since_ms, until_ms


class Figure(Record):
    """A number of calls, and the sum of their amounts."""

    calls: int = 0
    amount: Decimal = Decimal(0)


class CurrencyFigures(Record):
    """The calls in one currency. Only a call that was partly undone is in two figures.

    Attributes:
        currency: "" for amounts without a currency, and None for the calls without an amount.
        recovered: They took effect, and were undone by amends, by their agent or by an operator.
        lost: An operator accepted that their effect remains.
        at_risk: They still wait for an undo or for an operator. Each is dated by the start of its rollback.
        unconfirmed: Their effect is gone, but the ledger does not show that this amount came back.
        nothing_to_undo: Their undo found no effect.
    """

    currency: str | None
    recovered: Figure
    lost: Figure
    at_risk: Figure
    unconfirmed: Figure
    nothing_to_undo: Figure

    def money(self, column: str) -> Money:
        return Money(getattr(self, column).amount, self.currency or "")


class UndoTime(Record):
    """The time from the start of a rollback to the end of an undo, over the recovered calls."""

    median_ms: int
    p95_ms: int
    longest_ms: int


class ReportRow(Record):
    """The figures of one period, tenant, agent or tool, or of all. A period's name is its first day, or its month."""

    name: str
    since_ms: int
    until_ms: int
    complete: bool  # false if entries may be missing, or if it is only a part of its day, week or month
    currencies: tuple[CurrencyFigures, ...]
    undo_time: UndoTime | None

    def count_calls(self, column: str) -> int:
        return sum(getattr(each, column).calls for each in self.currencies)


@dataclass(frozen=True, slots=True)
class Report:
    """What became of the calls that had to be undone. A closed call is dated by its result."""

    by: Grouping
    total: ReportRow
    rows: tuple[ReportRow, ...]  # periods newest first, anything else by name
    at_risk_outside: tuple[Money, ...]  # at risk now, but since a time outside the period
    coverage: Coverage
    warnings: tuple[str, ...]  # why the figures may be incomplete, now or after a rebuild

    def list_csv_rows(self) -> Iterable[list[Cell]]:
        """Yield a line for each row and currency. The times to undo are those of the whole row."""
        for row in self.rows:
            time = row.undo_time
            for each in row.currencies:
                figures: list[Figure] = [getattr(each, column) for column in COLUMNS]
                yield [
                    *(row.name, format_csv_time(max(row.since_ms, 1)), format_csv_time(row.until_ms), row.complete),
                    each.currency,
                    *(None if each.currency is None else figure.amount for figure in figures),
                    *(figure.calls for figure in figures),
                    *((time.median_ms, time.p95_ms, time.longest_ms) if time else (None,) * 3),
                ]


class Calls(NamedTuple):
    """Calls that count alike. `group` is a name, or the number of a day since 1970."""

    group: str | int
    column: str
    amount: str | None
    currency: str | None
    took_ms: int | None
    number: int


@dataclass(slots=True)
class _Sums:
    figures: defaultdict[str | None, dict[str, Figure]] = field(default_factory=lambda: defaultdict(dict))
    times: Counter[int] = field(default_factory=Counter)

    def add(self, calls: Calls, amount: Decimal) -> None:
        figures = self.figures[None if calls.amount is None else calls.currency or ""]
        before = figures.get(calls.column, Figure())
        figures[calls.column] = Figure(before.calls + calls.number, EXACT.add(before.amount, amount))
        if calls.took_ms is not None:
            self.times[calls.took_ms] += calls.number

    def build_row(self, name: str, since_ms: int, until_ms: int, complete: bool) -> ReportRow:
        currencies = tuple(
            CurrencyFigures(currency, *(self.figures[currency].get(column, Figure()) for column in COLUMNS))
            for currency in sorted(self.figures, key=lambda each: (each is None, not each, each))
        )
        times = sorted(self.times)
        ranks = list(accumulate(self.times[each] for each in times))
        shares = (times[bisect_left(ranks, ranks[-1] * percent / 100)] for percent in (50, 95, 100))
        return ReportRow(name, since_ms, until_ms, complete, currencies, UndoTime(*shares) if times else None)


def build_report(
    by: Grouping,
    period: tuple[int, int],
    found: Iterable[Calls],
    outside: Iterable[Money],
    coverage: Coverage,
    unknown_children: int = 0,
) -> Report:
    """Add up the calls of a period. `unknown_children` counts the lost child workflows whose calls are not known."""
    total = _Sums()
    groups = defaultdict[str, _Sums](_Sums)
    bounds = dict[str, tuple[int, int]]()
    has_all_groups = True
    for calls in found:
        amount = EXACT.multiply(Decimal(calls.amount or 0).copy_abs(), calls.number)
        name, span = (calls.group, period) if isinstance(calls.group, str) else _find_bucket(by, calls.group)
        total.add(calls, amount)
        if name in groups or len(groups) < GROUPS_MAX:
            groups[name].add(calls, amount)
            bounds[name] = span
        else:
            has_all_groups = False
    rows = []
    for name in sorted(groups, reverse=by.is_period):
        span = max(bounds[name][0], period[0]), min(bounds[name][1], period[1])
        rows.append(groups[name].build_row(name, *span, span == bounds[name] and not coverage.find_gaps(*span)))
    gaps = coverage.find_gaps(*period)
    warnings = [f"The figures are incomplete: entries may be missing {describe_gaps(gaps)}."] if gaps else []
    if unknown_children:
        children = format_count(unknown_children, "child workflow")
        warnings.append(
            f"The losses are understated: the accepted losses of this period include {children} "
            "whose calls the console cannot list. Each counts as one call without an amount."
        )
    if not has_all_groups:
        warnings.append(f"Only {GROUPS_MAX:,} rows are listed, but the total includes all. Choose a shorter period.")
    whole = total.build_row("", *period, not gaps)
    return Report(by, whole, tuple(rows), add_money(outside), coverage, (*warnings, *coverage.warnings))


def format_undo_time(took_ms: int) -> str:
    """Format a time to undo, which is usually seconds, with the precision that its size deserves."""
    return f"{took_ms} ms" if took_ms < 1_000 else spell_duration(round(took_ms, -2 if took_ms < 10_000 else -3))


def name_period(by: Grouping, day: int) -> str:
    """Return the name of the row that has a day, which is counted from 1970."""
    return _find_bucket(by, day)[0]


@lru_cache(maxsize=4_096)
def _find_bucket(by: Grouping, day: int) -> tuple[str, tuple[int, int]]:
    """Return the name, the start and the end of the day, week or month that contains a day."""
    start = datetime.fromtimestamp(day * 86_400, UTC)
    if by is Grouping.MONTH:
        start = start.replace(day=1)
        name = f"{start:%Y-%m}"
        end = (start + timedelta(days=31)).replace(day=1)
    else:
        start -= timedelta(days=start.weekday() if by is Grouping.WEEK else 0)
        name = f"{start:%Y-%m-%d}"
        end = start + timedelta(days=7 if by is Grouping.WEEK else 1)
    return name, (int(start.timestamp()) * 1000, int(end.timestamp()) * 1000)
