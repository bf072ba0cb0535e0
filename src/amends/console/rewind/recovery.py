"""Works out from the audit trail what a lost database knew about rollbacks. No I/O.

A lost rewind cannot go on, because its members are gone. Like a stopped one, it counts against its operator's limits
with what it had requested. A rewind that had hardly begun may not be listed at all, and must be requested again.

The audit note of a start has a summary for the reader, and then the rewind's size and selection as a query string:

    2 workflows | count=2&agent=billing&since_ms=1000&before_ms=2000
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import asdict
from typing import NamedTuple
from urllib.parse import parse_qsl, urlencode

from msgspec import ValidationError, convert

from amends.console.decisions.model import Action, Activity
from amends.console.rewind.model import Rewind, RewindStatus, Selection, Totals
from amends.console.store.audit.entries import NAME_MAX, parse_amounts
from amends.console.views.effects.impact import add_totals
from amends.schemas.text import format_count

_SEPARATOR = " | "
STARTS = (Activity.START_REWIND, Activity.REQUEST_REWIND)
_ENDS = (Activity.STOP_REWIND, Activity.REJECT_REWIND)


class AuditRow(NamedTuple):
    """Some columns of an entry of the audit trail."""

    action: str
    by: str
    at_ms: int
    note: str
    amounts: str | None


def build_start_note(summary: str, rewind: Rewind) -> str:
    """Return the audit note of a start. It always has the rewind's size, and has its selection if that fits."""
    terms = asdict(rewind.selection)
    # A new preview of this selection must not include workflows that started after the original one.
    terms["before_ms"] = min(terms["before_ms"] or rewind.created_at_ms, rewind.created_at_ms)
    if rewind.ids_count or rewind.filter:  # the period would select more than it did
        del terms["since_ms"]
    size = {"count": rewind.count}
    given = {name: value for name, value in terms.items() if value}
    note = summary + _SEPARATOR + urlencode(size | given)
    if len(note) <= NAME_MAX:
        return note
    # The trail truncates a longer note, and part of a selection would match other workflows.
    ending = _SEPARATOR + urlencode(size)
    return summary[: NAME_MAX - len(ending)] + ending


def recover(rewind_id: str, rows: Sequence[AuditRow]) -> Rewind:
    """Return a rewind or a single rollback as its entries show it. They are given oldest first."""
    # A rewind is requested again after its members have changed, so the latest start is the valid one.
    first = max((n for n, row in enumerate(rows) if row.action in STARTS), default=0)
    start = rows[first]
    actors = {row.action: row.by for row in rows[first:]}
    amounts = [Totals(amounts={m.currency: str(m.amount)}) for row in rows for m in parse_amounts(row.amounts)]
    begun = add_totals(amounts, sum(row.action == Action.UNDO for row in rows))
    count, selection = _parse_note(start.note)
    has_run = Activity.START_REWIND in actors or Activity.CONFIRM_REWIND in actors  # a mere request may have expired
    is_open = has_run and actors.keys().isdisjoint(_ENDS)
    return Rewind(
        rewind_id,
        selection,
        start.by,
        start.at_ms,
        status=RewindStatus.STOPPED,
        message=f"The console lost its database. By then, this rewind had requested {begun.workflows:,} of "
        f"{format_count(count, 'rollback')}. Preview the rest in a new rewind. If workflows were left out of "
        "this one, leave them out again.",
        count=count,
        started_by=start.by,
        started_at_ms=rows[-1].at_ms,  # it counts for a day after its last entry
        confirmed_by=actors.get(Activity.CONFIRM_REWIND, ""),
        begun=begun,
        counted=begun,
        is_interrupted=is_open and begun.workflows < count,
    )


def _parse_note(note: str) -> tuple[int, Selection]:
    """Return the size and the selection that `build_start_note` has encoded."""
    _, separator, encoded = note.rpartition(_SEPARATOR)
    try:
        if not separator:  # release 0.5.0 wrote only the summary, as in "1,200 workflows"
            return int(note.partition(" ")[0].replace(",", "")), Selection()
        terms = dict(parse_qsl(encoded))
        count = int(terms.pop("count"))
        return count, convert(terms, Selection, strict=False)
    except (KeyError, ValueError, ValidationError):  # it is not the note of a start
        return 0, Selection()
