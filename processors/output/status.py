"""Build a workflow's status record, which its agent reads, from state alone."""

from __future__ import annotations

from collections.abc import Iterable

from amends.processors.aggregate import own_tables
from amends.processors.aggregate.workflow import Workflow
from amends.processors.model.state.base import NOWHERE
from amends.processors.model.state.header import RUNNING, SUCCEEDED
from amends.processors.model.state.step import NO_EFFECT, Step
from amends.processors.model.state.undo import UNDONE
from amends.processors.model.state.undo_request import Progress
from amends.processors.model.step_queries import find_residue
from amends.processors.output import summaries
from amends.processors.output.status_attributes import status_attributes
from amends.processors.transitions import approvals, child_side
from amends.processors.transitions.undo_requests import is_being_checked
from amends.schemas.attributes.chats import NO_EFFECTS, ROLLED_BACK_AT
from amends.schemas.attributes.workflows import UNDONE_STEPS
from amends.schemas.commands import ApprovalReport, EndedEpoch, Phase, Resumption, StatusRecord, ToldStep
from amends.schemas.facts import Origin

STEPS_MAX = 200
"""How many steps a status record lists after a rollback."""

StatusSignature = tuple[
    Phase, int, int, int, int, bool, bool, int, int, tuple[ApprovalReport, ...], frozenset[int], dict[str, str] | None
]
"""The properties of a status record that cause it to be published again when they change."""


_NONE = frozenset[int]()


def status_signature(workflow: Workflow) -> StatusSignature:
    """Return the properties whose change triggers a new status record.

    The progress of undos is included only if the phase does not show it: after a rollback to a savepoint, or while an
    incident keeps the workflow open.
    """
    header = workflow.header
    is_rolled_back = workflow.is_rolled_back
    incidents_open = len(workflow.list_open_incidents()) if workflow.with_incidents or header.incidents else 0
    dead = 0
    unwinding = False
    if header.rollbacks and (incidents_open or not is_rolled_back):
        dead = len(workflow.abandoned)
        unwinding = _open_undos(workflow, dead) > 0
    has_offer = header.undo_request.intent is None or not is_being_checked(header)
    return (
        header.phase,
        header.epoch,
        header.asked_offset,
        header.started_offset,
        incidents_open,
        header.lease.awaits_agent,
        unwinding,
        dead,
        header.fenced_offset,
        approvals.approvals_for_status(workflow) if workflow.asked else (),
        frozenset(workflow.spared) if workflow.spared and not is_rolled_back else _NONE,
        None if is_rolled_back else status_attributes(workflow, has_offer=has_offer) or None,
    )


def build_status_record(workflow: Workflow, now_ms: int, *, is_lookup: bool = False) -> StatusRecord:
    """Build the workflow's current status record."""
    header = workflow.header
    goes_on = bool(header.rollbacks) and not workflow.is_rolled_back
    dead = len(workflow.abandoned)
    open_undos = _open_undos(workflow, dead) if header.rollbacks else 0
    is_being_refused = header.rollback.refusal and header.phase is RUNNING  # the event that ends it is on its way
    reported = summaries.reported_steps(workflow)
    attributes = status_attributes(workflow, is_lookup=is_lookup)
    if header.chat.thread and header.rollbacks:
        attributes[ROLLED_BACK_AT] = str(header.rollback.at_ms)
    may_be_idle = header.phase is SUCCEEDED or (header.undo_request.undo_for_ms and header.phase is Phase.COMPENSATED)
    if header.chat.thread and may_be_idle and all(each.effect is NO_EFFECT for each in workflow.steps):
        attributes[NO_EFFECTS] = "true"
    lists_steps = goes_on or (header.rollbacks and not open_undos)
    steps: tuple[ToldStep, ...] = ()
    if reported and lists_steps:
        steps, digits = _describe_steps(workflow, summaries.at_most(STEPS_MAX, reported))
        attributes[UNDONE_STEPS] = digits
    all_incidents = workflow.list_open_incidents()
    # A job's next run would wait for an incident that is counted here.
    incidents = [each for step, each in all_incidents if step is not None or each.kind != own_tables.KIND]
    return StatusRecord(
        workflow_id=header.workflow_id,
        workflow_offset=header.started_offset,
        epoch=header.epoch,
        phase=Phase.TURNED if is_being_refused else header.phase,
        folded_to=header.applied_to,
        story=header.rollback.refusal if is_being_refused else summaries.workflow_report(workflow, reported),
        incidents_open=len(incidents),
        agent_id=header.agent_id,
        started_at_ms=header.started_at_ms,
        answers_offset=header.asked_offset,
        timestamp_ms=now_ms,
        attributes=attributes,
        open_undos=open_undos,
        dead_undos=dead,
        savepoint=_savepoint(workflow),
        turns=tuple([EndedEpoch(t.epoch, t.offset) for t in header.rollbacks if t.epoch != NOWHERE]),
        steps=steps,
        approvals=approvals.approvals_for_status(workflow) if workflow.asked else (),
        scope=header.scope,
        spared=tuple(workflow.steps[n].step_id for n in sorted(workflow.spared)) if goes_on else (),
        vacant_since_ms=header.rollback.at_ms
        if header.lease.awaits_agent
        else 0,  # any later rollback clears `awaits_agent`
        owner="" if header.asked_offset == header.started_offset else header.lease.instance,
        parent_workflow_id="" if header.parent_link is None else header.parent_link.parent_id,
        parent_workflow_offset=NOWHERE if header.parent_link is None else header.parent_link.parent_offset,
        resumptions=tuple([Resumption(*each) for each in header.lease.resumptions]),
    )


def _open_undos(workflow: Workflow, dead: int) -> int:
    """Return how many undos are in progress, or 0 if all that remain are blocked until an operator decides."""
    if workflow.header.observe or (dead and child_side.waits_for_operator(workflow)):
        return 0
    if (order := workflow.header.undo_request.order) and order.awaited is Progress.STALLED:
        return 0
    running = sum(1 for number in workflow.undoing if number in workflow.marked and number not in workflow.outstanding)
    return len(workflow.outstanding) - dead + running


def _savepoint(workflow: Workflow) -> str:
    """Return the name of the last rollback's savepoint, or "" if it went to the start or was a full rollback."""
    rollbacks = workflow.header.rollbacks
    if not rollbacks or rollbacks[-1].offset == NOWHERE:
        return ""
    return next((s.name for s in workflow.header.rollback.savepoints if s.offset == rollbacks[-1].offset), "")


def _describe_steps(workflow: Workflow, steps: Iterable[Step]) -> tuple[tuple[ToldStep, ...], str]:
    """Return the steps as the agent gets them, and the value of `UNDONE_STEPS`."""
    described = []
    digits = ""
    for step in steps:
        is_outstanding = step.number in workflow.outstanding  # also if a new effect was found after its undo
        is_open = is_outstanding or step.number in workflow.undoing
        fate = summaries.fate(workflow, step)
        residue = find_residue(step, workflow.contract_of(step))
        described.append(ToldStep(step.step_id, step.tool_name, step.call_id, fate, is_open, residue))

        was_undone = step.undo_state is UNDONE and step.origin is not Origin.EXISTED
        is_undone = was_undone and step.number in workflow.marked and not is_outstanding
        digits += "1" if is_undone else "0"
    return tuple(described), digits
