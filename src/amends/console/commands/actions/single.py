"""The commands that act on one workflow, tool, lane or agent, and how a command carries out one action."""

from __future__ import annotations

from dataclasses import replace
from enum import StrEnum
from typing import Annotated

import typer

from amends.console.cli.exit_codes import USAGE, Stop
from amends.console.cli.options import AsJson, Kafka
from amends.console.cli.output import show_json, show_text
from amends.console.client.backend import open_backend
from amends.console.client.decide import confirm, require_accepted, require_accepted_risk
from amends.console.client.interface import Backend
from amends.console.client.messages import NameKind
from amends.console.client.workflow_ids import WorkflowId, accepts_prefix, expand_id
from amends.console.decisions.model import Action, ActionRequest, Target
from amends.console.operations.write_decision import By, DryRun, Yes
from amends.schemas.rules.blocks import name_block
from amends.schemas.text import escape_line

OptionalReason = Annotated[
    str, typer.Option("--reason", help="The reason, which is recorded in the ledger. A dry run needs none.")
]
Tool = Annotated[str | None, typer.Option("--tool", help="The tool.")]
Lane = Annotated[str | None, typer.Option("--lane", help="The lane.")]
Unseen = Annotated[bool, typer.Option("--accept-risk", help="Go ahead although amends has no record of the name.")]

pause_app = typer.Typer()
resume_app = typer.Typer()
block_app = typer.Typer()
unblock_app = typer.Typer()


class StepDecision(StrEnum):
    MARK_UNDONE = Action.MARK_UNDONE.value
    ACCEPT_LOSS = Action.ACCEPT_LOSS.value
    MARK_ABSENT = Action.MARK_ABSENT.value


def require_reason_unless(reason: str, is_optional: bool) -> None:
    if not reason.strip() and not is_optional:
        raise Stop("give a --reason to record in the ledger", USAGE)


def act(backend: Backend, request: ActionRequest, by: str, *, dry_run: bool, yes: bool, as_json: bool) -> None:
    """Show what an action does, ask for confirmation, carry it out and report the result. Raises Stop."""
    result = backend.actions.perform(request, by, dry_run=True)
    consequence = result.message
    if result.ok and not as_json:
        show_text(escape_line(consequence))
    require_accepted_risk(request, result, dry_run=dry_run)
    if result.ok and not dry_run:
        confirm("Write this to the ledger?", yes=yes)
        result = backend.actions.perform(replace(request, version=result.version), by)
    if as_json:  # also after a conflict, so that a script learns who was first
        show_json(result)
    require_accepted(result)
    if not as_json:
        show_text(
            "Nothing was written (--dry-run)." if dry_run else escape_line(result.message.removesuffix(consequence))
        )


def retry_now(
    workflow_id: WorkflowId,
    step: Annotated[str | None, typer.Option("--step", help="Only the step with this id, or id prefix.")] = None,
    reason: OptionalReason = "",
    by: By = None,
    dry_run: DryRun = False,
    yes: Yes = False,
    as_json: AsJson = False,
    kafka: Kafka = None,
) -> None:
    """End the backoff of a workflow's failed undos, so that their next attempts start at once.

    It adds no attempts. For undos that have been abandoned, use `amends workflows retry`.
    """
    require_reason_unless(reason, dry_run)
    with open_backend(kafka) as backend:
        by_prefix = accepts_prefix(yes=yes, as_json=as_json)
        workflow_id = expand_id(backend, workflow_id, by_prefix=by_prefix)
        request = ActionRequest(Action.RETRY_NOW, Target.WORKFLOW, workflow_id, reason, step_id=step)
        act(backend, request, backend.acting_name(by), dry_run=dry_run, yes=yes, as_json=as_json)


def resolve_step(
    workflow_id: WorkflowId,
    decision: Annotated[StepDecision, typer.Option("--decision", help="The decision to record.")],
    step: Annotated[str | None, typer.Option("--step", help="The step's id or id prefix, if several wait.")] = None,
    reason: OptionalReason = "",
    evidence: Annotated[str, typer.Option("--evidence", help="What supports the decision, such as a link.")] = "",
    by: By = None,
    dry_run: DryRun = False,
    yes: Yes = False,
    as_json: AsJson = False,
    kafka: Kafka = None,
) -> None:
    """Stop an undo or a probe that is still waiting, and so has no incident.

    Do this before you repair the call by hand. An attempt that is already running ends first.
    """
    require_reason_unless(reason, dry_run)
    with open_backend(kafka) as backend:
        workflow_id = expand_id(backend, workflow_id, by_prefix=accepts_prefix(yes=yes, as_json=as_json))
        request = ActionRequest(Action(decision), Target.WORKFLOW, workflow_id, reason, step_id=step, evidence=evidence)
        act(backend, request, backend.acting_name(by), dry_run=dry_run, yes=yes, as_json=as_json)


def _add_switch(app: typer.Typer, action: Action, help_text: str) -> None:
    @app.command(action.value, help=help_text)
    def command(
        tool: Tool = None,
        lane: Lane = None,
        reason: OptionalReason = "",
        accept_risk: Unseen = False,
        by: By = None,
        dry_run: DryRun = False,
        yes: Yes = False,
        as_json: AsJson = False,
        kafka: Kafka = None,
    ) -> None:
        if (tool is None) == (lane is None):
            raise Stop("give either --tool or --lane. `amends incidents list --kind paused` shows the pauses", USAGE)
        require_reason_unless(reason, dry_run)
        with open_backend(kafka) as backend:
            name = tool or backend.spelling(NameKind.LANE, lane) or ""
            target = Target.LANE if tool is None else Target.TOOL
            request = ActionRequest(action, target, name, reason, accept_risk=accept_risk)
            act(backend, request, backend.acting_name(by), dry_run=dry_run, yes=yes, as_json=as_json)


def _add_agent_switch(app: typer.Typer, action: Action, help_text: str) -> None:
    @app.command(action.value, help=help_text)
    def command(
        agent: Annotated[str, typer.Option("--agent", help="The agent.")],
        release: Annotated[str, typer.Option("--release", help="Only this release of it.")] = "",
        tenant: Annotated[str, typer.Option("--tenant", help="Only its workflows for this tenant.")] = "",
        reason: OptionalReason = "",
        accept_risk: Unseen = False,
        by: By = None,
        dry_run: DryRun = False,
        yes: Yes = False,
        as_json: AsJson = False,
        kafka: Kafka = None,
    ) -> None:
        require_reason_unless(reason, dry_run)
        with open_backend(kafka) as backend:
            name = name_block(agent, release, tenant)
            request = ActionRequest(action, Target.AGENT, name, reason, accept_risk=accept_risk)
            act(backend, request, backend.acting_name(by), dry_run=dry_run, yes=yes, as_json=as_json)


_add_agent_switch(
    block_app,
    Action.BLOCK,
    "Refuse an agent's new workflows.\n\nWorkflows that have begun go on, and nothing is undone. The block shows as an "
    "incident until `amends unblock`.",
)
_add_agent_switch(unblock_app, Action.UNBLOCK, "Lift the block that was made with the same options.")
_add_switch(
    pause_app,
    Action.PAUSE,
    "Hold back the undos of a tool or lane.\n\nRunning attempts finish, and agents are not stopped. Undo windows keep "
    "running. The pause shows as an incident until `amends resume`.",
)
_add_switch(resume_app, Action.RESUME, "Let the undos of a paused tool or lane run again.")
