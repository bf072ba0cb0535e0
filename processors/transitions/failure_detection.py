"""Decide whether an event ends a workflow's forward progress, and why.

| signal                                    | RUNNING   | FINISHING | SUCCEEDED | TURNED and closed  |
|-------------------------------------------|-----------|-----------|-----------|--------------------|
| claim: the agent reports SUCCEEDED        | FINISHING |           |           |                    |
| failure: FAILED, Timeout, agent's request | rollback  | rollback  | incident  |                    |
| request: from an operator or parent       | rollback  | rollback  | rollback  | rollback, if wider |

An event names the epoch that it ends, and is ignored in any other. The exception is a request for a full rollback from
an operator or parent, which is safe to repeat and so applies in every epoch. A request may name a savepoint to roll
back to (see `rollback`). A failed tool call does not by itself fail the workflow.

Heartbeats are required only in RUNNING. An agent may exit after it reports success, so that report is checked against
the steps alone.
"""

from __future__ import annotations

from enum import StrEnum

from amends.processors.model.idle_gaps import IdleGaps
from amends.processors.model.policy import finish_due_ms, is_being_finished, lease_due_ms
from amends.processors.model.state.base import truncate_text
from amends.processors.model.state.header import FINISHING, ROLLBACK_PHASES, RUNNING, SUCCEEDED, Header
from amends.schemas.commands import Phase
from amends.schemas.facts import Party, Timeout, TimeoutKind, WorkflowEvent, WorkflowStatus
from amends.schemas.inputs.durations import spell_duration


class Signal(StrEnum):
    """What an event means for the workflow as a whole: the rows of the table above."""

    CLAIM = "claim"
    FAILURE = "failure"
    REQUEST = "request"


class Action(StrEnum):
    """How a workflow responds to a signal. TURN starts a rollback."""

    NOTHING = "nothing"
    FINISH = "finish"
    TURN = "turn"
    INCIDENT = "incident"


TABLE: dict[tuple[Phase, Signal], Action] = {
    (RUNNING, Signal.CLAIM): Action.FINISH,
    (RUNNING, Signal.FAILURE): Action.TURN,
    (RUNNING, Signal.REQUEST): Action.TURN,
    (FINISHING, Signal.FAILURE): Action.TURN,
    (FINISHING, Signal.REQUEST): Action.TURN,
    (SUCCEEDED, Signal.FAILURE): Action.INCIDENT,
    (SUCCEEDED, Signal.REQUEST): Action.TURN,
    **{(phase, Signal.REQUEST): Action.TURN for phase in ROLLBACK_PHASES},
}


def action_for(phase: Phase, signal: Signal) -> Action:
    return TABLE.get((phase, signal), Action.NOTHING)


def classify_event(header: Header, event: WorkflowEvent) -> tuple[Signal, str] | None:
    """Return what an event means for the workflow as a whole, with a readable reason, or None if nothing."""
    asked = event.writer in (Party.PERSON, Party.PARENT)
    if event.status is WorkflowStatus.ROLLBACK_REQUESTED and asked:
        if event.savepoint is not None and event.epoch != header.epoch:
            return None  # a duplicate would undo the work done since
        who = event.by or event.writer.value
        detail = f": {event.reason}" if event.reason else ""
        return Signal.REQUEST, truncate_text(f"rollback requested by {who}{detail}")
    if event.epoch != header.epoch or _is_not_the_owner(header, event):
        return None
    match event.status:
        case WorkflowStatus.SUCCEEDED:
            return Signal.CLAIM, "the agent says that it has finished"
        case WorkflowStatus.FAILED:
            error = f": {event.error.type}: {event.error.message}" if event.error is not None else ""
            detail = f" ({event.reason})" if event.reason else ""
            return Signal.FAILURE, truncate_text(f"the agent failed{error}{detail}")
        case WorkflowStatus.ROLLBACK_REQUESTED:
            detail = f": {event.reason}" if event.reason else ""
            return Signal.FAILURE, truncate_text(f"rollback requested by the agent{detail}")
        case _:
            return None


def _is_not_the_owner(header: Header, event: WorkflowEvent) -> bool:
    """Whether a report of success or failure comes from a scope that does not own the workflow.

    The owner is the scope that started or last resumed it. Other scopes may only request a rollback. A report that
    names no scope counts as the owner's.
    """
    return event.status in (WorkflowStatus.SUCCEEDED, WorkflowStatus.FAILED) and is_from_other_scope(header, event)


def is_from_other_scope(header: Header, event: WorkflowEvent) -> bool:
    """Whether an event names a scope (`instance`) other than the workflow's owner."""
    return bool(event.instance and header.lease.instance) and truncate_text(event.instance) != header.lease.instance


def timeout_reason(header: Header, event: Timeout, idle_gaps: IdleGaps, at_ms: int) -> str | None:
    """Return why a heartbeat or deadline Timeout is accepted, or None if it is early, stale or of another epoch."""
    if event.epoch != header.epoch:
        return None
    if event.kind is TimeoutKind.HEARTBEAT:
        was_renewed = event.armed_offset != header.armed_offset  # the agent wrote after the Timeout was proposed
        if header.phase is not RUNNING or was_renewed:
            return None
        if header.lease.awaits_agent:
            return _finish_overdue_reason(header, at_ms)
        if at_ms < lease_due_ms(header, idle_gaps, at_ms):
            return None
        lease = spell_duration(header.lease.duration_ms)
        pause = header.pause
        if pause is not None:
            return truncate_text(f"the pause ({pause.detail}) expired after {lease}")
        if header.lease.stop is not None:
            return truncate_text(f"{header.lease.stop.text}, and was not resumed within {lease}")
        silent_ms = at_ms - header.armed_at_ms
        silence = f"{silent_ms / 1000:.1f} s" if silent_ms < 120_000 else spell_duration(silent_ms)
        return f"the agent went silent for {silence} (lease {lease})"
    if header.phase not in (RUNNING, FINISHING):
        return None  # the workflow ended between the proposal and its append
    if is_being_finished(header):
        return _finish_overdue_reason(header, at_ms)
    if header.failures.finishing_since_ms or header.deadline_ms is None:  # the finish deadline replaces the workflow's
        return None
    if event.kind is not TimeoutKind.DEADLINE or at_ms < header.started_at_ms + header.deadline_ms:
        return None
    return f"the deadline of {spell_duration(header.deadline_ms)} passed"


def _finish_overdue_reason(header: Header, at_ms: int) -> str | None:
    so_long = spell_duration(at_ms - header.failures.finishing_since_ms)
    return f"no agent has finished it for {so_long} past its pivot" if at_ms >= finish_due_ms(header) else None
