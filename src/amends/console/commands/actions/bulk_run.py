"""Shows a bulk action's preview, asks for confirmation, runs it and follows its progress."""

from __future__ import annotations

import time
from collections.abc import Mapping, Sequence
from decimal import Decimal

import typer

from amends.console.cli.exit_codes import FAILED, NEEDS_ATTENTION, USAGE, Stop
from amends.console.cli.output import show_json, show_note, show_table, show_text, show_title, truncate_text
from amends.console.client.decide import confirm
from amends.console.client.interface import Backend
from amends.console.decisions.incidents import Refused
from amends.console.decisions.model import Action, Bulk, BulkFilter, BulkMember, MemberState
from amends.console.views.money import Money
from amends.schemas.text import format_count

ROWS_MAX = 50
POLL_S = 1.0

_UNWRITTEN = (MemberState.NOT_WRITTEN, MemberState.MAYBE_WRITTEN)
_WORDS = {
    MemberState.WRITTEN: "waiting",
    MemberState.FAILED: "failed again",
    MemberState.NEEDS_SECOND: "awaiting a second operator",
    MemberState.NOT_WRITTEN: "not written",
    MemberState.MAYBE_WRITTEN: "may or may not have been written",
}


def run_bulk(
    backend: Backend,
    action: Action,
    wanted: BulkFilter,
    by: str,
    reason: str,
    evidence: str,
    wait_ms: float,
    how: tuple[bool, bool, bool],
) -> None:
    """Carry out a bulk action. `how` holds --dry-run, --yes and --json. Raises Stop or typer.Exit."""
    dry_run, yes, as_json = how
    try:
        preview = bulk = backend.actions.preview(action, wanted, by)
        if not as_json:
            _show_preview(preview)
        if preview.count and not dry_run:
            confirm(f"{action.value.capitalize()} {_describe(preview.count, preview.totals)}?", yes=yes)
            bulk = _follow(backend, backend.actions.run(preview.id, by, reason, evidence), wait_ms)
    except Refused as refused:
        raise Stop(str(refused), USAGE) from None
    if as_json:
        show_json(bulk)
    elif bulk.run_by:
        _show_result(preview, bulk)
    else:
        typer.echo("Nothing was written (--dry-run)." if dry_run else "Nothing was written.")
    states = {member.state for member in bulk.members}
    if states.intersection(_UNWRITTEN):
        raise Stop("not every decision was written. Running the command again is safe", FAILED)
    if not dry_run and states - {MemberState.DONE, *(() if wait_ms else (MemberState.WRITTEN,))}:
        raise typer.Exit(NEEDS_ATTENTION)


def _follow(backend: Backend, bulk: Bulk, wait_ms: float) -> Bulk:
    give_up_at = time.monotonic() + wait_ms / 1000
    shown = ""
    while not bulk.finished and time.monotonic() < give_up_at:
        if shown != (shown := _count_states(bulk)):
            show_note(shown)
        time.sleep(POLL_S)
        bulk = backend.actions.progress(bulk.id)
    return bulk


def _show_preview(bulk: Bulk) -> None:
    if not bulk.members:
        typer.echo(f"No open incident matches and takes {bulk.action.value}.")
        return
    skipped = [member for member in bulk.members if member.state is MemberState.SKIPPED]
    ready = [member for member in bulk.members if member.state is not MemberState.SKIPPED]
    _show_members(ready[:ROWS_MAX])
    if len(ready) > ROWS_MAX:
        typer.echo(f"... and {len(ready) - ROWS_MAX} more; --json lists them all")
    if skipped:
        show_title(f"Skipped: {_describe(len(skipped), bulk.skipped_totals)}")
        _show_members(skipped)
    show_title(f"To {bulk.action.value}: {_describe(bulk.count, bulk.totals)}")
    show_text(bulk.consequence)


def _show_result(preview: Bulk, bulk: Bulk) -> None:
    listed = {member.id for member in preview.members if member.state is MemberState.SKIPPED}
    _show_members([member for member in bulk.members if member.note and member.id not in listed])
    show_title(_count_states(bulk))
    if not bulk.finished:
        typer.echo("The decisions are in the ledger. Check the results with: amends incidents list")


def _show_members(members: Sequence[BulkMember]) -> None:
    if not members:
        return
    columns = ["incident", "kind", "workflow", "tool", "amount", "why"][: 6 if members[0].note else 5]
    rows = (
        (m.id[:8], m.kind, m.workflow_id, m.tool, _money(m.amount, m.currency), truncate_text(m.note, 300))
        for m in members
    )
    show_table(columns, (row[: len(columns)] for row in rows), none="")


def _count_states(bulk: Bulk) -> str:
    counts = ((state, bulk.states.get(state.value)) for state in MemberState)
    return ", ".join(f"{count} {_WORDS.get(state, state.value)}" for state, count in counts if count)


def _describe(count: int, totals: Mapping[str, str]) -> str:
    amounts = " and ".join(_money(amount, currency) for currency, amount in totals.items())
    return format_count(count, "incident") + (f", {amounts}" if amounts else "")


def _money(amount: str, currency: str) -> str:
    return str(Money(Decimal(amount), currency)) if amount else ""
