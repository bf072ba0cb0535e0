"""Compute which Timeouts a workflow needs, and when each is due.

A killed process writes nothing, so only a clock can reveal its death. But a decision that depends on a clock could come
out differently in a replay. The processor therefore writes each expiry to the ledger, as a Timeout.

A Timeout is only a proposal. `transitions.timeout_events` accepts or ignores it when it is read from the ledger.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import NamedTuple

from amends.processors.aggregate.reconciliation_schedule import Due
from amends.processors.aggregate.workflow import Workflow
from amends.processors.model.idle_gaps import IdleGaps
from amends.processors.model.messages import RepeatTimes
from amends.processors.model.policy import finish_due_ms, is_being_finished, lease_due_ms
from amends.processors.model.state.base import NOWHERE
from amends.processors.model.state.header import FINISHING, RUNNING, Header
from amends.processors.model.state.step import ABSENT, ATTEMPT_OPEN, OPEN, Step
from amends.processors.model.state.undo import CLOSED_UNDO, UNDO_DUE
from amends.processors.model.step_queries import call_status, find_open_incident, has_open_attempt, outstanding_status
from amends.processors.model.undo_window import armed_offset
from amends.processors.steps.reconciliation import (
    ReconciliationStage,
    last_end_offset,
    next_reconciliation_stage,
    stage_validity_period,
)
from amends.processors.steps.undo_attempts import abandoned_at_ms
from amends.schemas.contract import Contract
from amends.schemas.facts import Timeout, TimeoutKind

RECONCILIATION_LEASE_MS = 4_000
"""The nominal lease of timers that have none, such as reconciliation. A proposal repeats after a quarter of it."""


class ArmedTimer(NamedTuple):
    """An armed timer. Timers with equal names are the same proposal, whose record is built only when it is sent."""

    due_ms: int
    lease_ms: int
    name: tuple[TimeoutKind, int, str | None, str | None, int | None, int | None]
    """(kind, offset of the arming event, step id, call attempt, undo generation, undo attempt)"""
    epoch: int


def armed_timers(workflow: Workflow, idle_gaps: IdleGaps, now_ms: int) -> Iterator[ArmedTimer]:
    """Yield the workflow's own timers and, of each kind of step timer, those that are due and the next one."""
    header = workflow.header
    lease_ms = header.lease.duration_ms
    name = (TimeoutKind.HEARTBEAT, header.armed_offset, None, None, None, None)
    if header.lease.awaits_agent:
        if find_open_incident(header.incidents, "unfinished") is None:
            yield ArmedTimer(finish_due_ms(header), lease_ms, name, header.epoch)
    elif header.phase is RUNNING and find_open_incident(header.incidents, "agent_silent") is None:
        yield ArmedTimer(lease_due_ms(header, idle_gaps), lease_ms, name, header.epoch)
    name = (TimeoutKind.DEADLINE, header.started_offset, None, None, None, None)
    if header.deadline_ms is not None and _is_bound(header):
        due_ms = header.started_at_ms + header.deadline_ms
        yield ArmedTimer(due_ms, lease_ms, name, header.epoch)
    elif is_being_finished(header):
        yield ArmedTimer(finish_due_ms(header), lease_ms, name, header.epoch)
    leased = sorted(number for _, number in workflow.leases.upcoming(now_ms))
    for number in leased:
        yield from _attempt_timers(workflow.steps[number])
    for number in leased:
        if number in workflow.undoing:
            yield _undo_timer(workflow.steps[number], header.epoch)
    if not header.observe:
        yield from _window_timers(workflow, now_ms)
    _refresh_reconciliations(workflow, now_ms)
    for at_ms, number in workflow.reconciliations.upcoming(now_ms):
        timer = _reconciliation_timer(workflow, workflow.steps[number], now_ms)
        if timer is None:  # the cached entry is stale; recover, because nothing isolates an exception here
            workflow.reconciliations.touch(number)
        else:
            yield timer._replace(due_ms=at_ms)


def put_off(workflow: Workflow, timer: ArmedTimer, at_ms: int) -> bool:
    """Postpone a proposed timer to `at_ms`, and return whether the reconciliation schedule manages it.

    Hundreds of these timers can be due at once. Without this, every event would revisit them all until they are
    answered.
    """
    kind, armed_offset, step_id, *_ = timer.name
    ends_wait_for_retry = kind is TimeoutKind.UNDO and armed_offset == NOWHERE
    is_scheduled = kind is TimeoutKind.RECONCILIATION or ends_wait_for_retry
    if step_id is None or not is_scheduled:
        return False
    return workflow.reconciliations.put_off(workflow.by_id[step_id], at_ms)


def _refresh_reconciliations(workflow: Workflow, now_ms: int) -> None:
    header = workflow.header

    def look(number: int) -> Due:
        step = workflow.steps[number]
        timer = _reconciliation_timer(workflow, step, now_ms)
        return Due(
            None if timer is None else timer.due_ms,
            *stage_validity_period(step, _reconciliation_contract(workflow, step), now_ms),
        )

    workflow.reconciliations.refresh(
        now_ms, (header.phase is FINISHING, header.lease.awaits_agent, header.observe, header.epoch), look
    )


def soonest_ms(workflow: Workflow, idle_gaps: IdleGaps, now_ms: int, proposed: RepeatTimes) -> int | None:
    """Return when the next Timeout must be proposed, or None if no timer is armed.

    Args:
        proposed: When to repeat each Timeout already proposed, by name. Idle gaps do not postpone a repeat, because the
            repeats are what splits the gap when a dead agent is alone on its partition.
    """
    header = workflow.header
    has_deadline = header.deadline_ms is not None or header.failures.finishing_since_ms
    needs_all_timers = proposed or header.incidents or has_deadline
    if needs_all_timers:
        timers = armed_timers(workflow, idle_gaps, now_ms)
        return min((proposed.get(timer.name, timer.due_ms) for timer in timers), default=None)
    # Fast path for most workflows, which builds no timer names: the heartbeat, the leases of calls and undos, the next
    # undo window and the next end of a reconciliation.
    soonest = lease_due_ms(header, idle_gaps) if header.phase is RUNNING else None
    if workflow.leases.entries:
        due_ms = workflow.leases.entries[0][0]
        soonest = due_ms if soonest is None or due_ms < soonest else soonest
    if workflow.windows.entries and not header.observe:
        due_ms = workflow.windows.entries[0][0]
        soonest = due_ms if soonest is None or due_ms < soonest else soonest
    if workflow.reconciliations.known:
        _refresh_reconciliations(workflow, now_ms)
        first_ms = workflow.reconciliations.first_ms()
        if first_ms is not None:
            soonest = first_ms if soonest is None or first_ms < soonest else soonest
    return soonest


def _is_bound(header: Header) -> bool:
    """Whether the deadline still applies. After a failure past the pivot, `finish_within_ms` replaces it."""
    running = header.phase in (RUNNING, FINISHING) and not header.failures.finishing_since_ms
    return running and find_open_incident(header.incidents, "deadline_passed") is None


def build_timeout(workflow: Workflow, timer: ArmedTimer) -> Timeout:
    """Build the Timeout record for a timer."""
    kind, armed_offset, step_id, attempt, generation, undo_attempt = timer.name
    return Timeout(
        workflow_id=workflow.header.workflow_id,
        kind=kind,
        epoch=timer.epoch,
        armed_offset=armed_offset,
        due_at_ms=timer.due_ms,
        workflow_offset=workflow.header.started_offset,
        step_id=step_id,
        attempt=attempt,
        generation=generation,
        undo_attempt=undo_attempt,
    )


def _attempt_timers(step: Step) -> Iterator[ArmedTimer]:
    for attempt in step.attempts:
        if attempt.state is ATTEMPT_OPEN:
            due_ms = attempt.armed_at_ms + attempt.lease_ms
            name = (TimeoutKind.STEP, attempt.armed_offset, step.step_id, attempt.name, None, None)
            yield ArmedTimer(due_ms, attempt.lease_ms, name, attempt.epoch)


def _undo_timer(step: Step, epoch: int) -> ArmedTimer:
    undo = step.undo
    assert undo is not None
    armed_offset = dict(undo.started).get(undo.attempt, -1)
    name = (TimeoutKind.UNDO, armed_offset, step.step_id, None, undo.generation, undo.attempt)
    return ArmedTimer(undo.opened_at_ms + undo.lease_ms, undo.lease_ms, name, epoch)


def _window_timers(workflow: Workflow, now_ms: int) -> Iterator[ArmedTimer]:
    """Yield the undo window timers that are due, and the next one."""
    for due_ms, number in workflow.windows.upcoming(now_ms):
        step = workflow.steps[number]
        name = (TimeoutKind.WINDOW, armed_offset(step), step.step_id, None, None, None)
        yield ArmedTimer(due_ms, RECONCILIATION_LEASE_MS, name, workflow.header.epoch)


def _reconciliation_contract(workflow: Workflow, step: Step) -> Contract | None:
    """Return the contract to reconcile a step with, or None in observe mode, which never contacts a service."""
    return None if workflow.header.observe else workflow.contract_of(step)


def _reconciliation_timer(workflow: Workflow, step: Step, now_ms: int) -> ArmedTimer | None:
    """Return the timer that ends a step's reconciliation or its wait for a retry, if it needs one.

    These end with a ledger event, so that the decision depends only on the ledger's order and time.
    """
    header = workflow.header
    number = step.number
    marked = number in workflow.timer_driven and not header.observe
    if not marked:
        awaited = number in workflow.unsure and (header.observe or number not in workflow.marked)
        if not awaited or not workflow.needs_outcome(step):
            return None
        if find_open_incident(step.incidents, "unknown") is not None:
            return None
    elif step.undo is not None and step.undo.state is UNDO_DUE:
        undo = step.undo
        given_up_ms = abandoned_at_ms(undo, workflow.contract_of(step))
        waiting = (TimeoutKind.UNDO, NOWHERE, step.step_id, None, undo.generation, undo.attempt)
        return None if given_up_ms is None else ArmedTimer(given_up_ms, RECONCILIATION_LEASE_MS, waiting, header.epoch)
    has_unfinished_undo = marked and step.undo is not None and step.undo.state not in CLOSED_UNDO
    if has_open_attempt(step) or has_unfinished_undo:
        return None
    contract = _reconciliation_contract(workflow, step)
    what = outstanding_status(step, contract) if marked else call_status(step)
    if what in (ABSENT, OPEN):
        return None
    stage = next_reconciliation_stage(step, what, contract, marked=marked, now_ms=now_ms)
    # A probe or a re-send ends with a compensator's event, and so needs no timer.
    if stage.stage not in (ReconciliationStage.UNDO, ReconciliationStage.INCIDENT):
        return None
    name = (TimeoutKind.RECONCILIATION, last_end_offset(step), step.step_id, None, None, None)
    return ArmedTimer(stage.at_ms, RECONCILIATION_LEASE_MS, name, header.epoch)
