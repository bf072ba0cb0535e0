"""The parent's side of a parent-child link: its record of each child, and its rollback requests.

A child that is not detached is stored as a step (`Step.child`), created by the CHILD_STARTED that announces it.
Rollbacks mark and order it like any other step. The parent cannot see the child's effects, so it is ordered (LIFO)
against all other steps. Its undo is a request to the child, which answers with CHILD_CLOSED:

| undo   | request  | COMPENSATED | CLOSED_WITH_LOSS | TURNED (the child waits for an operator)   |
|--------|----------|-------------|------------------|--------------------------------------------|
| DUE    | repeated | UNDONE      | LOSS             | DEAD, with an incident                     |
| DEAD   |          | UNDONE      | LOSS             |                                            |
| UNDONE |          |             | LOSS             | DEAD: a late effect reopened the child     |
| LOSS   |          | UNDONE      |                  | DEAD, unless an operator accepted the loss |

- The offset of CHILD_STARTED identifies the child. Requests and answers carry it, so that an answer about an earlier
  use of the same id is not mistaken for this one.
- An answer carries the offset on the child's partition at which it was true. One that is older than the stored answer
  comes from a replaced processor and is ignored.
- If no child started under an announcement, because its agent died or the id was taken, the undo closes as NOTHING.
  That answer can also arrive for a child that was resumed under the announcement, so an answer from a child that
  started always takes precedence.
- A child that is kept for its other callers answers SUCCEEDED, which also closes the undo as NOTHING.
- If an undo of the child needs a check, so does the parent's step, which also reports those undos' residues.
- A child's own failure is not reported to the parent's processor: the parent's agent decides what it means. A parent's
  success does not wait for its children.
"""

from __future__ import annotations

import dataclasses

from amends.processors.aggregate.safeguards.last_copies import find_destroyer
from amends.processors.aggregate.safeguards.relative_undos import list_calls
from amends.processors.aggregate.workflow import Workflow
from amends.processors.model.state.base import NOWHERE, truncate_text
from amends.processors.model.state.header import SUCCEEDED
from amends.processors.model.state.step import (
    ATTEMPT_SUCCEEDED,
    PRESENT,
    Attempt,
    CallStatus,
    Child,
    JobCall,
    Step,
)
from amends.processors.model.state.undo import CLOSED_UNDO, UNDO_DEAD, UNDO_LOSS, UNDO_NOTHING, UNDONE, Undo, UndoState
from amends.processors.steps.call_attempts import with_incident, without_incident
from amends.processors.steps.undo_attempts import with_undo_due
from amends.schemas._record import replace
from amends.schemas.attributes.children import (
    AS_OF,
    CHILD_NOT_STARTED,
    CHILD_STARTED_OFFSET,
    NEEDS_CHECK,
    QUEUED_BY,
    RECOUNTED,
    RESIDUE,
    SINCE_MS,
)
from amends.schemas.attributes.decisions import DESTROYED_NOTHING
from amends.schemas.attributes.lookups import CHILD_SKIPS
from amends.schemas.attributes.undo_requests import UNDONE_BY, WITHHELD_FOR
from amends.schemas.commands import Phase
from amends.schemas.contract import Effect
from amends.schemas.facts import Party, WorkflowEvent, WorkflowStatus
from amends.schemas.later_updates import NO_WARNINGS, describe_later_update, describe_recount
from amends.schemas.rules.parent_child import int_attribute

CHILD_WAITS = "child_waits"

_ENDS = {
    Phase.COMPENSATED.value: UNDONE,
    Phase.CLOSED_WITH_LOSS.value: UNDO_LOSS,
    Phase.TURNED.value: UNDO_DEAD,
    SUCCEEDED.value: UNDO_NOTHING,
}


def step_id_of(child_id: str, started_offset: int) -> str:
    """Return the step id for a child that was announced at `started_offset`."""
    return f"child/{started_offset}/{child_id}"


def redriven(event: WorkflowEvent, original_offset: int) -> WorkflowEvent:
    """Return a redriven CHILD_STARTED with its original offset attached, because the child refers to that offset."""
    return dataclasses.replace(event, attributes={**event.attributes, CHILD_STARTED_OFFSET: str(original_offset)})


def announced(workflow: Workflow, event: WorkflowEvent, offset: int, at_ms: int) -> Step | None:
    """Return the step for a newly announced child, or None if the child is detached or already known."""
    child_id = event.child_workflow_id
    original = int_attribute(event, CHILD_STARTED_OFFSET)
    if event.detached or not child_id:
        return None
    named, since_ms = (offset, at_ms) if original == NOWHERE else (original, workflow.header.started_at_ms)
    if workflow.find(step_id_of(child_id, named)) is not None:
        return None
    there = Attempt("", ATTEMPT_SUCCEEDED, event.epoch, offset, ended_offset=offset, ended_at_ms=at_ms)
    call = workflow.find(event.attributes.get(QUEUED_BY, ""))
    if sends := [each for each in (call.attempts if call else ()) if not each.repeats]:
        # However late a job starts, it is on the same side of a savepoint as the call that queued it.
        there = replace(there, epoch=sends[-1].epoch, started_offset=sends[-1].started_offset)
    return Step(
        len(workflow.steps),
        step_id_of(child_id, named),
        truncate_text(f"workflow {child_id}"),
        event.epoch,
        offset,
        since_ms,
        effect=Effect.COMPENSABLE,
        attempts=(there,),
        child=Child(child_id),
        job=JobCall(queued_by=truncate_text(event.attributes.get(QUEUED_BY, ""))),
    )


def advance_child(step: Step, what: CallStatus, at_ms: int) -> Step:
    """Make the rollback request due for a child that is marked for compensation and has none yet."""
    return with_undo_due(step, at_ms) if what is PRESENT and step.undo is None else step


def answered(workflow: Workflow, event: WorkflowEvent, offset: int, at_ms: int) -> Step | None:
    """Return a child's step after its answer, or None if the answer is unsolicited or stale."""
    if event.destroyed_by:
        return _with_deletion(workflow, event)
    started_offset = int_attribute(event, CHILD_STARTED_OFFSET)
    step = workflow.find(step_id_of(event.child_workflow_id or "", started_offset))
    end = _ENDS.get(event.closed_as or "")
    as_of = int_attribute(event, AS_OF)
    if step is None or step.child is None or step.number not in workflow.marked or end is None:
        return None
    if end is UNDONE and CHILD_NOT_STARTED in event.attributes:
        end = UNDO_NOTHING
    undo = step.undo or Undo()
    before = step.child.closed_as
    was_placeholder = undo.state is UNDO_NOTHING and before == Phase.COMPENSATED.value
    is_kept = event.closed_as == SUCCEEDED.value
    has_begun = is_kept or end is not UNDO_NOTHING
    had_begun = bool(before) and not was_placeholder
    if (has_begun, as_of) < (had_begun, step.child.as_of):  # a child that started wins, then the newer answer
        return None
    updated = replace(step, child=step.child._replace(closed_as=event.closed_as or "", as_of=as_of))
    if not step.destroys:
        updated = replace(updated, destroys=False if DESTROYED_NOTHING in event.attributes else None)
    if end is undo.state:
        return _with_warnings(updated, event)
    if end is not UNDO_DEAD:
        return _with_warnings(_close_child_undo(updated, undo, end, offset, at_ms), event)
    is_ruled = undo.state in CLOSED_UNDO and before in ("", Phase.TURNED.value)
    return updated if is_ruled else _waiting(updated, undo, offset, at_ms)


def build_rollback_request(workflow: Workflow, step: Step, now_ms: int) -> WorkflowEvent:
    """Build the event that asks a child to roll back."""
    assert step.child is not None
    header = workflow.header
    child_id = step.child.workflow_id
    others = [s for s in workflow.steps if s.child is not None and s.child.workflow_id == child_id]
    since_ms = min((other.first_at_ms for other in others), default=step.first_at_ms)
    inherited = {CHILD_SKIPS: header.relatives.child_skips} if header.relatives.child_skips else {}
    if header.undo_request.undone_by:
        inherited[UNDONE_BY] = header.undo_request.undone_by
    if header.undo_request.withheld_for:
        inherited[WITHHELD_FOR] = header.undo_request.withheld_for
    return WorkflowEvent(
        workflow_id=child_id,
        epoch=0,
        status=WorkflowStatus.ROLLBACK_REQUESTED,
        writer=Party.PARENT,
        by=truncate_text(f"its parent {header.workflow_id}"),
        reason=header.rollback.reason,
        parent_workflow_id=header.workflow_id,
        parent_workflow_offset=header.started_offset,
        child_started_at_ms=step.first_at_ms,
        timestamp_ms=now_ms,
        traceparent=header.traceparent,
        attributes={CHILD_STARTED_OFFSET: str(_started_offset(step)), SINCE_MS: str(since_ms), **inherited},
        destroyed_by=find_destroyer(workflow, step),
        relative_calls=list_calls(workflow, min(other.first_offset for other in (step, *others))),
    )


def _with_deletion(workflow: Workflow, event: WorkflowEvent) -> Step | None:
    """Return the step of a child that says that it has destroyed data for good, or None if the child is not known."""
    child_id = event.child_workflow_id
    step = next((s for s in reversed(workflow.steps) if s.child is not None and s.child.workflow_id == child_id), None)
    return None if step is None else replace(step, destroys=True)


def _started_offset(step: Step) -> int:
    return int(step.step_id.split("/", 2)[1])


def _close_child_undo(step: Step, undo: Undo, end: UndoState, offset: int, at_ms: int) -> Step:
    text = {UNDONE: "undone", UNDO_NOTHING: "never started"}.get(end, "closed with a loss")
    if step.child is not None and step.child.closed_as == SUCCEEDED.value:
        text = "kept for its other callers"
    closed = replace(
        undo,
        state=end,
        covered_before=offset + 1,
        version=undo.version + 1,
        evidence=f"it was {text}",
        warnings=NO_WARNINGS,
        closed_by=None,
    )
    return without_incident(replace(step, undo=closed), CHILD_WAITS, at_ms, f"it was {text}")


def _with_warnings(step: Step, answer: WorkflowEvent) -> Step:
    """Add to a child's step what its answer says of residues and later writes, unless it is there already."""
    assert step.undo is not None
    evidence = step.undo.evidence
    warnings = step.undo.warnings
    if RECOUNTED in answer.attributes and not warnings.recount:
        warnings = warnings._replace(recount=describe_recount("its rows"))
        evidence += f". {warnings.recount}"
    if NEEDS_CHECK in answer.attributes and not warnings.later_update:
        warnings = warnings._replace(later_update=describe_later_update("its rows"))
        evidence += f". {warnings.later_update}"
    residue = truncate_text(answer.attributes.get(RESIDUE, step.undo.residue))
    return replace(step, undo=replace(step.undo, evidence=evidence, warnings=warnings, residue=residue))


def _waiting(step: Step, undo: Undo, offset: int, at_ms: int) -> Step:
    reason = truncate_text(f"{step.tool_name} is not undone: all its remaining steps wait for an operator")
    dead = replace(
        undo,
        state=UNDO_DEAD,
        covered_before=NOWHERE,
        version=undo.version + 1,
        evidence="",
        warnings=NO_WARNINGS,
        closed_by=None,
        failures=replace(undo.failures, last_error=reason),
    )
    return with_incident(replace(step, undo=dead), CHILD_WAITS, reason, offset, at_ms)
