"""Keep a rollback from repeating an undo that an agent has made in another workflow of the same tree.

The processor of a workflow that calls a refund cannot tell that this undoes anything, because only the contract of the
charge names its `agent_tool`. So the calls that a rollback leaves in effect travel with it (`RelativeCall`): a parent's
request lists those made since it announced the child, and a child's answer lists all of its own. Each workflow passes
on what it has heard. Children are rolled back in reverse order, so the list reaches every earlier step in time.

That order does not reach a child that fails by itself, or a step that began after the refunding child. For these, the
agent announces the call to the workflows in its process (`producers.deduplication.tree_undos`). The rollback later
says what became of such a call, even if its effect is gone.

- A call that certainly remains in effect, came after a step and names its whole target closes that step. Like an
  agent's undo within a workflow, it closes only the latest step of each target. `spent_on` keeps the other workflows
  from counting it again.
- Any other call that may refer to the step puts its undo in doubt (see `covered_steps`).

The list is the field `relative_calls`. With more than 64 calls, it names only their tools. An announcement is a
HEARTBEAT, and only causes doubt.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator

from amends.processors.aggregate.agent_undo import (
    NO_END,
    UndoneSpan,
    can_be_closed,
    close_step,
    digest_target,
    effective_attempts,
)
from amends.processors.aggregate.view import WorkflowView
from amends.processors.model.state.base import NOWHERE, truncate_text
from amends.processors.model.state.relatives import HeardCall
from amends.processors.model.state.step import ABSENT, NO_EFFECT, PRESENT, Step
from amends.processors.model.state.undo import UNDO_DUE, UNDO_LOSS
from amends.processors.model.step_queries import call_status, has_open_attempt, may_still_land, undo_terms_of
from amends.schemas.contract import Effect
from amends.schemas.facts import RelativeCall
from amends.schemas.rules.data_flow import UNKNOWN_ID, UndoTargetIds, bounded, newly_made, target_of
from amends.schemas.rules.parent_child import UNDONE_BY_RELATIVE

CALLS_MAX = 64
"""How many calls are listed or stored. Beyond that, one entry for each tool stands for any call of it."""
_ANY_TOOL = "*"


# --- passing calls on -------------------------------------------------------------------------------------------------


def hear(workflow: WorkflowView, calls: Iterable[RelativeCall], offset: int) -> None:
    """Store the calls that the event at `offset` lists. The latest report of a call replaces the earlier ones."""
    known = {call.step_id: call for call in workflow.header.relatives.calls}
    for call in calls:
        step_id = truncate_text(call.step_id)
        tool_name = truncate_text(call.tool_name)
        uses = bounded(call.uses)
        spent_on = bounded(call.spent_on)
        _add(known, HeardCall(step_id, tool_name, call.at_ms, uses, call.is_certain, call.is_gone, spent_on, offset))
    _store(workflow, _limited(list(known.values())))


def list_calls(workflow: WorkflowView, since: int = NOWHERE) -> tuple[RelativeCall, ...]:
    """Return the calls that relatives must know of, among those made or heard of after the offset `since`."""
    heard = {call.step_id: call for call in workflow.header.relatives.calls}
    found = {step_id: call for step_id, call in heard.items() if call.offset > since}
    for step in workflow.steps:
        if step.child is None and step.effect is not NO_EFFECT and _last_offset(step) > since:
            call = _describe(workflow, step)
            if not call.is_gone or call.step_id in heard:
                _add(found, call)
    return tuple(as_record(call) for call in _limited(list(found.values())))


def as_record(call: HeardCall) -> RelativeCall:
    """Return a stored call in the form in which events list it."""
    return RelativeCall(
        call.step_id, call.tool_name, call.at_ms, call.uses, call.is_certain, call.is_gone, call.spent_on
    )


def _last_offset(step: Step) -> int:
    return max([step.first_offset, *(attempt.started_offset for attempt in step.attempts)])


def _describe(workflow: WorkflowView, step: Step) -> HeardCall:
    """Return what relatives need to know of one of this workflow's calls."""
    contract = workflow.contract_of(step)
    status = call_status(step)
    is_marked = step.number in workflow.marked
    undos = (workflow.steps[number] for number in workflow.coverage.undone_by(step))
    undone = [
        s for s in undos if s.undo and s.undo.overlap.by_agent_at_ms and s.undo.covered_before == step.first_offset
    ]
    is_left = bool(undone) or step.undo_state is UNDO_LOSS
    is_undone = is_marked and step.number not in workflow.outstanding and not is_left
    is_gone = (status is ABSENT or is_undone) and not may_still_land(step)
    stays = is_left or step.effect is Effect.IRREVERSIBLE or contract is None or contract.undo is None
    is_known = status is PRESENT and not has_open_attempt(step) and step.flow is not None and not step.flow.varied
    spent_on = {
        digest_target(workflow.coverage.target_of(each)) for each in undone if not _is_contested(workflow, each)
    }
    return HeardCall(
        _original_id(step),
        step.tool_name,
        step.first_at_ms,
        (UNKNOWN_ID,) if step.flow is None else bounded(step.flow.uses),
        is_known and stays and not is_gone and len(spent_on) == len(undone),
        is_gone,
        tuple(sorted(spent_on)),
        step.first_offset,
    )


def _is_contested(workflow: WorkflowView, undone: Step) -> bool:
    """Whether a relative may have undone a step first, so that the call that closed it has undone another step."""
    target = workflow.coverage.target_of(undone)
    return any(target.is_named_by(call.uses) for call in _calls_about(workflow, undone, target))


def _original_id(step: Step) -> str:
    """Return the step's id or, if the agent has copied another workflow's call into this one, the id of that call."""
    return step.call_id.removesuffix(UNDONE_BY_RELATIVE) if step.call_id.endswith(UNDONE_BY_RELATIVE) else step.step_id


def _add(known: dict[str, HeardCall], call: HeardCall) -> None:
    before = known.get(call.step_id)
    if before is not None and call.step_id != call.tool_name:  # a summary may stand for more calls by now
        spent_on = bounded(sorted({*before.spent_on, *call.spent_on}))
        call = call._replace(spent_on=spent_on, offset=min(before.offset, call.offset))
    known[call.step_id] = call


def _limited(calls: list[HeardCall]) -> tuple[HeardCall, ...]:
    """Return the calls or, if there are too many, summaries that have a tool's name as their id."""
    if len(calls) <= CALLS_MAX:
        return tuple(calls)
    tools = sorted({call.tool_name for call in calls if not call.is_gone})
    last = max(call.offset for call in calls)
    names = tools if len(tools) <= CALLS_MAX else [_ANY_TOOL]
    return tuple(HeardCall(name, name, uses=(UNKNOWN_ID,), offset=last) for name in names)


def _store(workflow: WorkflowView, calls: tuple[HeardCall, ...]) -> None:
    if calls != workflow.header.relatives.calls:
        workflow.update_relatives(calls=calls)


# --- matching calls with steps ----------------------------------------------------------------------------------------


def find_concerned(workflow: WorkflowView) -> list[int]:
    """Return the outstanding steps whose `agent_tool` a relative has called, latest first."""
    tools = {call.tool_name for call in workflow.header.relatives.calls}
    found = ((n, _agent_tool(workflow, workflow.steps[n])) for _, n in workflow.order if n in workflow.outstanding)
    return [number for number, tool in found if tool and (tool in tools or _ANY_TOOL in tools)][::-1]


def close_if_undone(workflow: WorkflowView, step: Step, at_ms: int) -> bool:
    """Close the steps with this step's target that relatives have undone. Return whether it is one of them."""
    target = _target(workflow, step) if workflow.header.relatives.calls else None
    if target is None:
        return False
    for call in _calls_to_match(workflow, step, target):
        if not call.is_certain or not target.is_named_by(call.uses):
            continue
        same = (s for s, other in _undoable_with(workflow, call.tool_name) if other.names == target.names)
        undone = next((s for s in same if _can_be_closed_by(workflow, s, call)), None)
        if undone is None:
            continue
        evidence = truncate_text(f"undone by the agent itself with {_name(call)}")
        workflow.put(close_step(undone, UndoneSpan(call.offset, NO_END, call.at_ms), evidence, at_ms))
        spent = call._replace(spent_on=tuple(sorted((*call.spent_on, digest_target(target)))))
        _store(workflow, tuple(spent if each is call else each for each in workflow.header.relatives.calls))
        if undone.number == step.number:
            return True
    return False


def find_doubts(workflow: WorkflowView, step: Step) -> list[str]:
    """Name the calls of relatives that may have undone a step."""
    target = _target(workflow, step) if workflow.header.relatives.calls else None
    if target is None:
        return []
    return [_name(call) for call in _calls_to_match(workflow, step, target) if _may_mean(workflow, call, target)]


def _calls_to_match(workflow: WorkflowView, step: Step, target: UndoTargetIds) -> list[HeardCall]:
    """Return `_calls_about`, oldest first, or none while a later child has yet to answer.

    The step's undo waits for that child, which may have a later step with the same target, or know more of a call.
    """
    calls = _calls_about(workflow, step, target)
    if calls and any(_is_pending_child(workflow.steps[number], step) for number in workflow.outstanding):
        return []
    return sorted(calls, key=lambda call: call.at_ms)


def _is_pending_child(other: Step, step: Step) -> bool:
    is_later_child = other.child is not None and other.first_offset > step.first_offset
    return is_later_child and other.undo_state in (None, UNDO_DUE)


def _calls_about(workflow: WorkflowView, step: Step, target: UndoTargetIds) -> list[HeardCall]:
    """Return the calls of the step's `agent_tool` in other workflows that may have come after it and still count."""
    tools = (_agent_tool(workflow, step), _ANY_TOOL)
    digest = digest_target(target)
    calls = [
        call
        for call in workflow.header.relatives.calls
        if call.tool_name in tools and call.offset > step.first_offset and not (call.is_gone or digest in call.spent_on)
    ]
    own = {_original_id(each) for each in workflow.steps} if calls else set[str]()
    return [call for call in calls if call.step_id not in own]


def _may_mean(workflow: WorkflowView, call: HeardCall, target: UndoTargetIds) -> bool:
    if UNKNOWN_ID in call.uses or target.is_named_by(call.uses):
        return True
    if call.spent_on or not target.may_be_meant_by(call.uses):
        return False
    return not any(other.is_named_by(call.uses) for _, other in _undoable_with(workflow, call.tool_name))


def _can_be_closed_by(workflow: WorkflowView, step: Step, call: HeardCall) -> bool:
    """Whether a step had ended before the call, and amends has not begun to undo it."""
    if step.number not in workflow.marked or not can_be_closed(workflow, step) or (step.undo and step.undo.started):
        return False
    return all(NOWHERE < a.ended_offset < call.offset and a.ended_at_ms <= call.at_ms for a in effective_attempts(step))


def _undoable_with(workflow: WorkflowView, tool_name: str) -> Iterator[tuple[Step, UndoTargetIds]]:
    """Yield the steps that have this `agent_tool` and their targets, latest first."""
    for _, number in workflow.order[::-1]:
        step = workflow.steps[number]
        if _agent_tool(workflow, step) == tool_name and (target := _target(workflow, step)) is not None:
            yield step, target


def _agent_tool(workflow: WorkflowView, step: Step) -> str:
    contract = workflow.contract_of(step)
    return "" if contract is None or contract.undo is None else contract.undo.agent_tool


def _target(workflow: WorkflowView, step: Step) -> UndoTargetIds | None:
    """Return the target of a step's undo, or None if it has no `agent_tool` or its arguments are not known."""
    contract = workflow.contract_of(step)
    flow = step.flow
    terms = undo_terms_of(contract)
    if terms is None or not terms.agent_tool or flow is None or step.undo_arguments is None:
        return None
    return target_of(step.undo_arguments, terms.arguments, newly_made(flow.makes or (), flow.uses))


def _name(call: HeardCall) -> str:
    if call.step_id == call.tool_name:
        return "one of many calls in related workflows"
    return f"{call.tool_name} (step {call.step_id} of a related workflow)"
