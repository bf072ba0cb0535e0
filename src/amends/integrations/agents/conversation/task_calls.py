"""Reads the calls of another task of the thread from the ledger."""

from __future__ import annotations

from amends.integrations.agents.conversation.differences import is_lasting, read_models_id
from amends.integrations.agents.conversation.notes import read_note
from amends.integrations.agents.errors import ErrorWording
from amends.producers.extension.model import (
    NEWEST,
    ROLLBACK_PHASES,
    History,
    HistoryGone,
    Ledger,
    filter_by_run,
    qualified_name,
)
from amends.schemas._record import replace
from amends.schemas.attributes.calls import ABANDONED, MADE_BY
from amends.schemas.attributes.jobs import UNCOMMITTED
from amends.schemas.commands import Phase, StatusRecord
from amends.schemas.contract import Effect
from amends.schemas.facts import (
    ACCEPTED,
    INTERRUPTED,
    Decision,
    Party,
    Resolution,
    StepEvent,
    StepStatus,
    UndoEvent,
    UndoStatus,
    WorkflowEvent,
    WorkflowStatus,
)
from amends.schemas.rules.abandoned_calls import steps_in
from amends.schemas.rules.call_results import complete_labels
from amends.schemas.rules.jobs import follow_commits

MAKER_RESULT = "maker_result"
"""An attribute that `read_calls` adds to the calls that a tool's code has made, if the tool has returned.

It has the id of the tool's first step, a space, and the tool's result if that is on record.
"""


def read_maker_result(step: StepEvent) -> str:
    """Return the encoded result of the tool whose code has made a step, or ""."""
    return step.attributes.get(MAKER_RESULT, "").partition(" ")[2]


def is_cut_short(step: StepEvent) -> bool:
    """Return whether a tool's code has made a step, and that tool is not known to have returned."""
    return MADE_BY in step.attributes and MAKER_RESULT not in step.attributes


def read_doubtful_result(step: StepEvent) -> str:
    """Return a call's result if it merely reads like an error, or else ""."""
    return step.error.message if step.error and step.error.type == qualified_name(ErrorWording) else ""


def is_of_same_call(one: StepEvent, other: StepEvent) -> bool:
    """Return whether one call of a tool has made two steps with the same `MADE_BY`."""
    if one.attributes.get(MAKER_RESULT) == other.attributes.get(MAKER_RESULT):
        return True
    id = read_models_id(one.call_id)  # a tool's result names only the steps since its last pause
    return one.workflow_id == other.workflow_id and id != "" and id == read_models_id(other.call_id)


def read_calls(ledger: Ledger, task: StatusRecord, *, all_children: bool = False) -> list[StepEvent]:
    """Return the STARTED event of each call that may be in effect in a task or in its child workflows. Blocks.

    If the call has given a result, or was found to have taken effect, the event has the status SUCCEEDED and that
    output. It has the attribute `UNCOMMITTED` if the call's transaction is not known to have been committed. It has
    an `error` if that is all that its caller has got.

    Args:
        all_children: Return what has yet to be undone, also in a child that is being rolled back. Without it, a call
            whose undo leaves it in place is returned after that undo too.
    """
    statuses = [task]
    seen = {task.workflow_id}
    started: dict[str, StepEvent] = {}  # by attempt
    undone: set[str] = set()
    given_up: set[str] = set()
    uncommitted: set[str] = set()
    maker_results: dict[str, str] = {}  # by step id
    for status in statuses:  # The list grows.
        for _, event in _read_history(ledger, status):
            follow_commits(uncommitted, event)
            if isinstance(event, StepEvent) and event.writer is Party.COMPENSATOR:  # a re-send is no further call
                for attempt, each in started.items():
                    if each.step_id == event.step_id:
                        started[attempt] = _with_outcome(each, event)
            elif isinstance(event, StepEvent):
                if event.status is StepStatus.STARTED and event.side_effect_classification is not Effect.NONE:
                    started[event.attempt] = event
                elif event.status in (StepStatus.FAILED, StepStatus.NOT_EXECUTED):
                    started.pop(event.attempt, None)
                elif event.attempt in started:
                    started[event.attempt] = _with_outcome(started[event.attempt], event)
            elif isinstance(event, Resolution) and event.decision in (Decision.ABSENT, Decision.MARK_ABSENT):
                started = {attempt: each for attempt, each in started.items() if attempt not in event.attempts}
            elif isinstance(event, Resolution) and event.decision is Decision.PRESENT:
                for attempt, each in started.items():
                    if each.step_id == event.step_id and each.status is not StepStatus.SUCCEEDED:
                        started[attempt] = _as_success(each, event, event.output_payload)
            elif isinstance(event, UndoEvent) and event.status in (UndoStatus.UNDONE, UndoStatus.NOTHING_TO_UNDO):
                undone.add(event.step_id)
            elif isinstance(event, WorkflowEvent) and (id := event.child_workflow_id) and id not in seen:
                seen.add(id)
                child = ledger.last_status(id)
                if child is not None and (all_children or child.phase not in ROLLBACK_PHASES):
                    statuses.append(child)
            elif isinstance(event, WorkflowEvent) and event.status is WorkflowStatus.SUCCEEDED:
                given_up.update(steps_in(event.attributes, ABANDONED))
            elif (note := read_note(event)).tool_result or note.tool_returned:
                step_ids, payload = note.tool_result or (note.tool_returned, "")
                if payload:
                    complete_labels(started, step_ids, payload)
                maker_results |= dict.fromkeys(step_ids, f"{step_ids[0]} {payload}")
    calls = []
    for step in started.values():
        found = {UNCOMMITTED: "true"} if step.step_id in uncommitted else {}
        if step.step_id in maker_results:
            found[MAKER_RESULT] = maker_results[step.step_id]
        error = step.error if step.step_id in given_up or read_doubtful_result(step) else None
        calls.append(replace(step, error=error, attributes={**step.attributes, **found}))
    return [step for step in calls if step.step_id not in undone or (is_lasting(step) and not all_children)]


def _read_history(ledger: Ledger, status: StatusRecord) -> History:
    """Read a run's events. After its success, only a commit or a Retry's re-send can add news of its calls."""
    first = status.workflow_offset
    has_succeeded = status.phase is Phase.SUCCEEDED
    try:
        history = ledger.history(status.workflow_id, first, status.folded_to if has_succeeded else NEWEST)
        if has_succeeded and any(isinstance(it, StepEvent) and UNCOMMITTED in it.attributes for _, it in history):
            history = ledger.history(status.workflow_id, first, NEWEST)
    except HistoryGone:
        return ()
    return filter_by_run(history, first)


def _as_success(started: StepEvent, outcome: StepEvent | Resolution, output: bytes | None) -> StepEvent:
    return replace(
        started,
        status=StepStatus.SUCCEEDED,
        output_payload=output,
        optional=False,
        written=(outcome.written if isinstance(outcome, StepEvent) else None) or started.written,
        makes=outcome.makes,
        undo_arguments=outcome.undo_arguments or started.undo_arguments,
        external_resource_ids=outcome.external_resource_ids,
    )


def _with_outcome(started: StepEvent, event: StepEvent) -> StepEvent:
    error = event.error and event.error.type
    started = replace(started, undo_arguments=event.undo_arguments or started.undo_arguments)
    if event.status is StepStatus.SUCCEEDED or error == ACCEPTED:
        return _as_success(started, event, None if event.payload_digest else event.output_payload)
    if error == INTERRUPTED:  # it has only paused its run
        return replace(started, optional=True)
    return replace(started, error=started.error or event.error)
