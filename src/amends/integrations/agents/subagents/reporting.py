"""Tells the other workflows of a task which of their steps an agent has changed or undone. Never waits.

These are the runs above the agent, and the children that they or the agent have finished. A child that is still running
or paused learns of an undo as any related workflow does (`producers.deduplication.tree_undos`).
"""

from __future__ import annotations

from collections.abc import Sequence

from amends.integrations.agents.conversation.notes import save_notes
from amends.integrations.agents.subagents.changes import Attempt, Changes
from amends.integrations.agents.subagents.child_steps import ChildStep
from amends.producers.extension import WorkflowHandle
from amends.producers.extension.model import Call
from amends.schemas._record import replace
from amends.schemas.commands import Phase
from amends.schemas.contract import Contract, Effect
from amends.schemas.facts import StepEvent, StepStatus
from amends.schemas.rules.data_flow import bounded
from amends.schemas.rules.parent_child import UNDONE_BY_RELATIVE
from amends.schemas.serialization.codec import encode

Ancestor = tuple[Changes, WorkflowHandle]


def report_changes(
    own: Changes, own_handle: WorkflowHandle | None, ancestors: Sequence[Ancestor], *, has_succeeded: bool = False
) -> None:
    """Report a run's new calls to its `ancestors`, nearest first. Once it `has_succeeded`, its effects are kept."""
    if own_handle is None:
        return
    for attempt in own.take_unreported(again=has_succeeded):
        is_permanent = attempt.contract.undo is None
        if is_permanent:
            _report_to_children(attempt, ((own, own_handle), *ancestors))
        for depth, (changes, handle) in enumerate(ancestors):
            found = list(changes.apply(attempt, is_kept=is_permanent or (has_succeeded and depth == 0)))
            save_notes(handle, [note for note, _ in found].copy)
            if is_permanent and any(has_undone for _, has_undone in found):
                _record_undo(attempt, handle)
    if has_succeeded and ancestors and own_handle.status is not None:
        parent, handle = ancestors[0]
        added = parent.of_children.add(own.list_for_parent(own_handle.status.epoch))
        save_notes(handle, [step.build_note() for step in added].copy)


def _report_to_children(attempt: Attempt, runs: Sequence[Ancestor]) -> None:
    """Copy a call into the finished children of `runs` whose steps it has undone, or may have.

    One call undoes one step for each target: a step of the runs themselves if there is one, and otherwise the latest.
    A call that names no target in full is copied wherever it may apply, so that those undos wait for an operator.
    """
    started, outcome = attempt.started, attempt.outcome
    steps = [
        (step, handle)
        for changes, handle in runs
        for step in changes.of_children.all()
        if step.agent_tool == started.tool_name and step.started_ms <= started.timestamp_ms
    ]
    if outcome is None or not steps:
        return
    own = (each for changes, _ in runs for each in changes.find_undoable(attempt))
    taken = {each.find_target().names for each in own if each.is_undone_by(attempt)}
    named = [step for step, _ in steps if step.target.is_named_by(attempt.find_ids(step.deciding))]
    is_vague = not taken and not named
    taken.update(step.target.names for step in named if step.undone_by == started.step_id)
    copy = f"{started.attempt}/{outcome.status.value}"
    for step, handle in sorted(steps, key=lambda each: each[0].started_ms)[::-1]:
        ids = attempt.find_ids(step.deciding)
        is_meant = step.target.may_be_meant_by(ids) if is_vague else step in named and step.target.names not in taken
        if step.undone_by or not is_meant:
            continue
        taken.add(step.target.names)
        if copy not in step.copied:
            step.copied.append(copy)
            step.undone_by = started.step_id if attempt.succeeded and not is_vague else ""
            for event in (replace(started, uses=bounded(ids)), outcome):
                handle.queue_for_child(_copy_event(event, step))
            save_notes(handle, [step.build_note()].copy)


def _copy_event(event: StepEvent, step: ChildStep) -> StepEvent:
    """Return an event of an `agent_tool` call for the workflow of `step`, where it is never probed or sent again."""
    contract = Contract(event.tool_name, Effect.IRREVERSIBLE)
    return StepEvent(
        step.workflow_id,
        event.step_id,
        event.attempt,
        step.epoch,
        event.status,
        event.tool_name,
        event.agent_id,
        workflow_offset=step.workflow_offset,
        side_effect_classification=contract.effect,
        call_id=f"{event.step_id}{UNDONE_BY_RELATIVE}",
        input_payload=event.input_payload,
        error=event.error,
        contract=encode(contract) if event.status is StepStatus.STARTED else None,
        timestamp_ms=event.timestamp_ms,
        traceparent=event.traceparent,
        call_digest=event.call_digest,
        data_flow=event.data_flow,
        uses=event.uses,
    )


def _record_undo(attempt: Attempt, handle: WorkflowHandle) -> None:
    """Record a sub-agent's undo in the workflow whose step it undid, so that a rollback does not undo that step again.

    An undo that has an undo of its own needs no record: a rollback reverts it first.
    """
    status = handle.status
    if status is not None and status.phase is Phase.RUNNING:
        contract = Contract(attempt.contract.tool_name, Effect.IRREVERSIBLE)
        call_id = f"{attempt.started.step_id}{UNDONE_BY_RELATIVE}"
        handle.record_past_undo(Call(contract, encode(contract), attempt.read_arguments(), call_id), status)
