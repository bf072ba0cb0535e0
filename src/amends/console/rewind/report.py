"""The rows of a rewind's report. No I/O.

The report has one row for each workflow, tool, outcome and currency. An irreversible call counts as remaining, even
after its loss is accepted. So does a transaction that was restored only in part, with all its rows. The column
`residue` says what a successful undo has left behind. `calls_undone_by_hand` counts those that an operator marked as
undone, and `external_ids` has the ids that the calls reported, or that their undos took from their results, such as a
charge's. The operator's reason expires with the ledger.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from decimal import Decimal

from amends.console.rewind.model import UNKNOWN_OFFSET, Member, MemberStatus
from amends.console.views.effects.impact import FATE_TEXTS, GONE, Fate, Totals
from amends.console.views.lists.csv_file import Cell, format_csv_time

_TOOL_COLUMNS = ("tool", "outcome", "remains", "calls", "rows", "amount", "currency")
COLUMNS = (
    *("workflow_id", "workflow_offset", "agent", "tenant", "release", "started_utc", "children", "status"),
    *_TOOL_COLUMNS,
    *("why", "later_workflows", "residue"),
    *("calls_undone_by_hand", "external_ids"),
)


def list_rows(members: Iterable[Member]) -> Iterator[list[Cell]]:
    """Yield the rows. Calls without an amount have their own row. A tool's database rows are all in its first row."""
    for member in members:
        is_known = member.workflow_offset > UNKNOWN_OFFSET
        start: list[Cell] = [
            *(member.workflow_id, member.workflow_offset if is_known else None),
            *(member.agent, member.tenant, member.release, format_csv_time(member.started_at_ms) if is_known else ""),
            *(len(member.children), member.status.value),
        ]
        end: list[Cell] = [_explain(member), " ".join(each.workflow_id for each in member.later)]
        tools = member.results or member.impact.tools
        if not tools:  # a member without calls still gets a row, which says why it was skipped
            yield [*start, *[None] * len(_TOOL_COLUMNS), *end, None, None, None]
        for each in tools:
            outcome = "not undone" if each.fate is Fate.TO_UNDO else FATE_TEXTS[each.fate]
            left = " | ".join(text for tool, text in member.residues if tool == each.tool and each.fate is Fate.UNDONE)
            for number, (calls, amount, currency) in enumerate(_split_by_currency(each.totals)):
                rows = each.totals.rows if number == 0 else 0
                own = [r for r in member.receipts if (r.tool, r.fate, r.currency) == (each.tool, each.fate, currency)]
                receipts: list[Cell] = [sum(r.is_manual for r in own), " ".join(x for r in own for x in r.external_ids)]
                remains = each.fate not in GONE
                yield [*start, each.tool, outcome, remains, calls, rows, amount, currency, *end, left, *receipts]


def _split_by_currency(totals: Totals) -> Iterator[tuple[int, Decimal | None, str]]:
    without_amount = totals.calls - sum(totals.calls_by_currency.values())
    if without_amount:
        yield without_amount, None, ""
    for currency, amount in totals.amounts.items():
        yield totals.calls_by_currency.get(currency, 0), Decimal(amount), currency


def _explain(member: Member) -> str:
    if member.status is MemberStatus.LEFT_OUT:
        return "An operator left it out."
    if member.incidents:
        return f"{member.note} Incidents: {' '.join(member.incidents)}".lstrip()
    if member.status is MemberStatus.READY and not member.note:
        return "Its rollback has not begun."
    return member.note
