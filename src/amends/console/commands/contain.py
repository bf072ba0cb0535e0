"""`amends contain`: rolls back the workflows of a misbehaving agent."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Annotated

import typer

from amends.console.cli.exit_codes import INTERRUPTED, NEEDS_ATTENTION, USAGE, Stop
from amends.console.cli.options import AsJson, Kafka, Since, since_ms
from amends.console.cli.output import show_note, show_table
from amends.console.client.backend import open_backend
from amends.console.client.decide import confirm, require_accepted
from amends.console.client.impact_text import describe_totals, format_amounts, show_impact
from amends.console.client.interface import Backend
from amends.console.client.messages import NameKind
from amends.console.client.ordered_rollback import run_in_order
from amends.console.client.rollback import find_matching_targets, report_rollbacks, request_rollbacks
from amends.console.decisions.incidents import Refused
from amends.console.decisions.model import (
    Action,
    ActionRequest,
    Bulk,
    BulkFilter,
    BulkMember,
    MemberState,
    Outcome,
    Target,
)
from amends.console.decisions.planning.bulk import MEMBERS_MAX
from amends.console.decisions.rollback import OperatorRequest, RollbackTarget
from amends.console.operations.write_decision import By, DryRun, Reason, Yes, require_reason
from amends.console.views.read_model import WorkflowFilter
from amends.schemas.text import format_count

app = typer.Typer()

GRACE_PERIOD_NOTICE = (
    "Workflows that ended before the processors' grace period (one hour by default) are not included. "
    "`amends rewind` reaches them."
)


@app.command("contain")
def contain(
    reason: Reason,
    agent: Annotated[
        str | None, typer.Option("--agent", help="Only workflows that this agent started or resumed.")
    ] = None,
    since: Since = None,
    open_only: Annotated[bool, typer.Option("--open", help="Only workflows that have not succeeded yet.")] = False,
    by: By = None,
    dry_run: DryRun = False,
    yes: Yes = False,
    as_json: AsJson = False,
    kafka: Kafka = None,
    block: Annotated[bool, typer.Option("--block", help="First block the agent, as `amends block` does.")] = False,
) -> None:
    """Roll back an agent's workflows, including successful ones.

    Select workflows with --agent, --since or both. Closed workflows are found only during the processors' grace period
    (one hour by default). `amends rewind` reaches older ones.

    Running workflows are stopped at once. Finished ones that share a resource are rolled back newest first, and the
    command waits until each has begun. If a newer one is stuck, nothing moves for 20 seconds or the command is
    interrupted, it requests the rest at once, and a warning names those that may leave a wrong value.
    """
    if agent is None and since is None:
        raise Stop("select the workflows to roll back with --agent, --since or both", USAGE)
    if block and not agent:
        raise Stop("--block needs --agent", USAGE)
    require_reason(reason)
    wanted = WorkflowFilter(agent=agent, open_only=open_only, started_since_ms=since_ms(since))
    with open_backend(kafka) as backend:
        request = OperatorRequest(backend.acting_name(by), reason)
        if block:
            _block(backend, backend.spelling(NameKind.AGENT, agent) or "", request, dry_run=dry_run, yes=yes)
        subjects = find_matching_targets(backend, wanted, request)
        chosen = BulkFilter(agent=agent, since_ms=wanted.started_since_ms, open_only=open_only)
        try:
            if len(subjects) <= MEMBERS_MAX:
                preview = backend.actions.preview(Action.UNDO, chosen, request.by)
                _run(backend, preview, subjects, request, (dry_run, yes, as_json), kafka)
                return
        except Refused as refused:
            raise Stop(str(refused), USAGE) from None
        if not open_only:
            show_note(GRACE_PERIOD_NOTICE)
        request_rollbacks(backend, subjects, request, dry_run=dry_run, yes=yes, as_json=as_json, kafka=kafka)


def _block(backend: Backend, agent: str, request: OperatorRequest, *, dry_run: bool, yes: bool) -> None:
    """Block an agent, unless it is blocked already. Raises Stop."""
    if not dry_run:
        confirm(f"Block the agent {agent!r} now?", yes=yes)
    action = ActionRequest(Action.BLOCK, Target.AGENT, agent, request.reason, accept_risk=True)  # `spelling` has warned
    result = backend.actions.perform(action, request.by, dry_run=dry_run)
    if result.outcome is not Outcome.CONFLICT:
        require_accepted(result)
    show_note(result.message)


def _run(
    backend: Backend,
    preview: Bulk,
    subjects: Sequence[RollbackTarget],
    request: OperatorRequest,
    how: tuple[bool, bool, bool],
    kafka: str | None,
) -> None:
    """Show a preview and carry it out. `how` holds --dry-run, --yes and --json."""
    dry_run, yes, as_json = how
    impact = preview.impact
    assert impact is not None  # the preview of an undo has one
    if not as_json:
        _show_members(preview.members, subjects)
        show_impact(impact)
    for notice in preview.notices:
        show_note(notice)
    if preview.members and not preview.count:
        raise Stop(f"nothing to roll back: {preview.members[0].id}: {preview.members[0].note}", NEEDS_ATTENTION)
    ready = [each for each in preview.members if each.state is MemberState.READY]
    actions = [ActionRequest(Action.UNDO, Target.WORKFLOW, each.id, request.reason, each.version) for each in ready]
    alone = [
        action for action, each in zip(actions, ready, strict=True) if each.is_running or not preview.second_person
    ]
    if preview.second_person:
        show_note(f"The successful workflows need a second operator. {preview.second_person}")
    # One request is enough to find a fault of all, such as a missing signing key.
    planned = backend.actions.perform_all(alone if dry_run else alone[:1], request.by, dry_run=True)
    for result in planned:
        if result.outcome is not Outcome.CONFLICT:
            require_accepted(result)
    json_keys: dict[str, object] | None = {"impact": impact, "forced": []} if as_json else None
    if dry_run or not ready:
        accepted = [action for action, result in zip(alone, planned, strict=True) if result.ok]
        results = [result for result in planned if result.ok]
        report_rollbacks(backend, accepted, results, json_keys, dry_run=dry_run, kafka=kafka)
        return
    confirm(f"Roll back {format_count(len(ready), 'workflow')} ({describe_totals(impact.to_undo)})?", yes=yes)
    ran = run_in_order(backend, preview, actions, request)
    if ran.forced:
        show_note(
            "Warning: these workflows were not held back until the newer rollbacks had ended, and share resources with "
            f"them: {', '.join(ran.forced)}. An undo that compares may open an incident, and any other undo may "
            "leave a wrong value. Check their records afterwards."
        )
    if json_keys is not None:
        json_keys["forced"] = ran.forced
    report_rollbacks(backend, actions, ran.results, json_keys, dry_run=False, kafka=kafka)
    if waiting := sum(each.outcome is Outcome.NEEDS_SECOND for each in ran.results):
        count = format_count(waiting, "workflow waits", "workflows wait")
        how_to = f"at {backend.console_url}/rewinds/{preview.id}, or with `amends rewind start {preview.id}`"
        raise Stop(f"{count} until a second operator confirms the rollback {how_to}", NEEDS_ATTENTION)
    if ran.was_interrupted:
        raise Stop("interrupted, but every request has been written", INTERRUPTED)


def _show_members(members: Sequence[BulkMember], subjects: Sequence[RollbackTarget]) -> None:
    known = {each.workflow_id: (each.phase or "evicted", each.agent_id) for each in subjects}
    rows = (
        (
            *(each.id, *known.get(each.id, ("", "")), each.tool, format_amounts(each.amounts)),
            each.note or "will be rolled back" + " after newer ones" * (bool(each.after) and not each.is_running),
        )
        for each in members
    )
    show_table(["workflow", "phase", "agent", "tools", "amount", "result"], rows, none="no matching workflows")
