"""`amends incidents retry`, the other bulk decisions, and `amends dead-letters redrive`."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import replace
from typing import Annotated

import typer

from amends.console.cli.exit_codes import USAGE, Stop
from amends.console.cli.filters import known_value
from amends.console.cli.options import AsJson, Kafka, Since, duration_ms, since_ms
from amends.console.client.backend import open_backend
from amends.console.client.interface import Backend
from amends.console.client.messages import NameKind
from amends.console.commands.actions.bulk_run import run_bulk
from amends.console.commands.actions.single import OptionalReason, act, require_reason_unless
from amends.console.decisions.model import Action, ActionRequest, BulkFilter, Target
from amends.console.operations.write_decision import By, DryRun, Yes
from amends.schemas.rules.incident_decisions import KINDS

_SELECTION = """

Give one id, or select many with filters. The selection is shown with its total amount and frozen before you confirm;
whatever changes in the meantime is skipped. Exits with 4 if something is skipped, fails again or is still waiting.
"""
_SAFELY = " Undos that may have taken effect and cannot safely be repeated are skipped and listed."
_HELP = {
    Action.ACKNOWLEDGE: "Stop the pages for incidents from escalating. The incidents stay open.",
    Action.RETRY: "Retry many abandoned undos at once, as after an outage. The probes of unknown calls are asked again."
    f"{_SAFELY} For one incident, prefer `amends incidents resolve`.",
    Action.REDRIVE: "Like `amends incidents retry`, but for dead letters. The processor runs their undos again, and no "
    f"record is republished.{_SAFELY}",
    Action.MARK_UNDONE: "Like `resolve --decision mark-undone`, with filters. "
    "Record that calls have already been reverted, so amends does not undo them.",
    Action.MARK_ABSENT: "Like `resolve --decision mark-absent`, with filters. "
    "Record that calls with an unknown outcome had no effect, so amends does not undo them.",
    Action.ACCEPT_LOSS: "Like `resolve --decision accept-loss`, with filters. "
    "Leave calls in effect permanently, and record the loss.",
    Action.ACCEPT_HARMLESS: "Like `resolve --decision accept-harmless`, with filters. "
    "Leave calls that destroyed no data in effect, and run the undos that they hold back.",
}


def add_bulk_commands(incidents: typer.Typer) -> None:
    """Add the bulk actions to `amends incidents`."""
    for action in _HELP:
        if action is not Action.REDRIVE:
            add_bulk_command(incidents, action)


def add_bulk_command(app: typer.Typer, action: Action) -> None:
    app.command(action.value, help=_HELP[action] + _SELECTION)(_build_command(action))


def _build_command(action: Action) -> Callable[..., None]:
    def command(
        subject: Annotated[str | None, typer.Argument(metavar="[ID]", help="One id, as `list` shows it.")] = None,
        reason: OptionalReason = "",
        dry_run: DryRun = False,
        kind: Annotated[str | None, typer.Option("--kind", help="Only incidents of this kind.")] = None,
        tool: Annotated[str | None, typer.Option("--tool", help="Only this tool.")] = None,
        lane: Annotated[str | None, typer.Option("--lane", help="Only this lane.")] = None,
        agent: Annotated[str | None, typer.Option("--agent", help="Only this agent's workflows.")] = None,
        tenant: Annotated[str | None, typer.Option("--tenant", help="Only this tenant's workflows.")] = None,
        error: Annotated[str | None, typer.Option("--error", help="Only if the cause contains this text.")] = None,
        since: Since = None,
        older_than: Annotated[
            str | None, typer.Option("--older-than", metavar="AGE", help="Only if open for longer than this (2h, 3d).")
        ] = None,
        everything: Annotated[bool, typer.Option("--all", help="Select everything, without a filter.")] = False,
        evidence: Annotated[str, typer.Option("--evidence", help="What supports the decision, such as a link.")] = "",
        accept_risk: Annotated[
            bool, typer.Option("--accept-risk", help="With one id: run an undo that may already have taken effect.")
        ] = False,
        wait: Annotated[
            str, typer.Option("--wait", metavar="TIME", help="With filters: how long to wait for results, or 0s.")
        ] = "2m",
        by: By = None,
        yes: Yes = False,
        as_json: AsJson = False,
        kafka: Kafka = None,
    ) -> None:
        wanted = BulkFilter(kind, tool, lane, agent, tenant, error, since_ms(since), _before_ms(older_than))
        if (subject is not None) + (wanted != BulkFilter() or everything) != 1:
            raise Stop("give either one id, or filters such as --tool (--all selects everything)", USAGE)
        if accept_risk and subject is None:
            raise Stop("--accept-risk needs one id: check each undo that may have taken effect on its own", USAGE)
        wait_ms = duration_ms("--wait", wait)
        require_reason_unless(reason, dry_run or action is Action.ACKNOWLEDGE)
        with open_backend(kafka) as backend:
            person = backend.acting_name(by)
            if subject is None:
                checked = _check_names(backend, wanted)
                run_bulk(backend, action, checked, person, reason, evidence, wait_ms, (dry_run, yes, as_json))
                return
            if action is Action.REDRIVE:
                request = ActionRequest(action, Target.DEAD_LETTER, backend.dead_letter(subject).id)
            else:
                request = ActionRequest(action, Target.INCIDENT, backend.incident(subject).incident_id)
            request = replace(request, reason=reason, evidence=evidence, accept_risk=accept_risk)
            act(backend, request, person, dry_run=dry_run, yes=yes or action is Action.ACKNOWLEDGE, as_json=as_json)

    return command


def _check_names(backend: Backend, wanted: BulkFilter) -> BulkFilter:
    return replace(
        wanted,
        kind=known_value("kind", wanted.kind, KINDS),
        tool=backend.spelling(NameKind.TOOL, wanted.tool),
        lane=backend.spelling(NameKind.LANE, wanted.lane),
        agent=backend.spelling(NameKind.AGENT, wanted.agent),
    )


def _before_ms(age: str | None) -> int | None:
    if age is not None:
        duration_ms("--older-than", age)
    return since_ms(age)
