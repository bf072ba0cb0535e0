"""How a command acts: validate the request, show it, ask for confirmation, write it and report the result."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from dataclasses import replace

import typer

from amends.console.cli.exit_codes import FAILED, NEEDS_ATTENTION, NOT_FOUND, USAGE, Stop
from amends.console.cli.output import show_note
from amends.console.client.interface import Backend
from amends.console.decisions.model import ActionRequest, ActionResult, Outcome, Position
from amends.schemas.text import escape_line

_EXIT_CODES = {Outcome.REFUSED: USAGE, Outcome.NOT_FOUND: NOT_FOUND, Outcome.CONFLICT: NEEDS_ATTENTION}


def require_accepted(result: ActionResult) -> ActionResult:
    """Return the result, or raise Stop with its message and the exit code of its outcome."""
    if not result.ok:
        raise Stop(escape_line(result.message), _EXIT_CODES.get(result.outcome, FAILED))
    return result


def confirm(question: str, *, yes: bool) -> None:
    """Ask unless `yes` is set. Answering no aborts the command."""
    if not yes:
        typer.confirm(escape_line(question), abort=True, err=True)


def require_accepted_risk(request: ActionRequest, planned: ActionResult, *, dry_run: bool) -> None:
    """Print the risk of a planned action. Raises Stop if the operator has not accepted it: `--yes` is not enough."""
    if planned.risk and not (request.accept_risk or dry_run):
        risk = escape_line(planned.risk)
        raise Stop(f"Nothing was written. {risk} To go ahead anyway, add --accept-risk", NEEDS_ATTENTION)
    if planned.risk:
        show_note(f"Warning: {planned.risk}")


def decide(
    backend: Backend,
    request: ActionRequest,
    by: str,
    *,
    show: Callable[[ActionResult], None],
    question: str | Callable[[ActionResult], str],
    dry_run: bool,
    yes: bool,
) -> ActionResult:
    """Perform an action, but only on the version that `show` was given. Raises Stop if it is not accepted."""
    planned = require_accepted(backend.actions.perform(request, by, dry_run=True))
    show(planned)
    require_accepted_risk(request, planned, dry_run=dry_run)
    if dry_run:
        return planned
    confirm(question if isinstance(question, str) else question(planned), yes=yes)
    result = require_accepted(backend.actions.perform(replace(request, version=planned.version), by))
    if not result.message.endswith(planned.message):  # a second operator is needed, or another one also acted
        show_note(result.message)
    return result


def print_write_result(backend: Backend, written: Sequence[Position], dry_run: bool, next_command: str) -> None:
    """Print where the events were written, and the command that shows their result."""
    if dry_run:
        typer.echo("Nothing was written (--dry-run).")
    elif written:
        where = ", ".join(f"{each.partition}:{each.offset}" for each in written)
        typer.echo(f"Written to {escape_line(backend.ledger_topic)} at {where}.")
        typer.echo(f"Check the result with: {next_command}")
