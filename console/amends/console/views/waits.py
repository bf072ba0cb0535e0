"""Says what an open workflow is waiting for, and until when. No I/O.

The times come from the leases and options in the ledger. The processor may act later, for example under a rate limit.
"""

from __future__ import annotations

from collections.abc import Sequence

from amends.console.views.steps import LedgerEntry, StepRow, recorded_contract
from amends.console.views.times import format_timestamp
from amends.schemas.commands import Incident, IncidentState
from amends.schemas.contract import CallTerms, UndoTerms
from amends.schemas.facts import ACCEPTED, Party, StepEvent, UndoEvent, UndoStatus, WorkflowEvent, WorkflowStatus
from amends.schemas.rules.incident_decisions import BREAKER_OPEN
from amends.schemas.rules.retries import doubled_ms


def wait_for_agent(placed: Sequence[LedgerEntry]) -> str:
    """Describe the wait for a running workflow's agent, with its heartbeat lease and its deadline."""
    lease_ms, heard_at_ms, deadline_at_ms = 0, 0, 0
    for item in placed:
        event = item.fact
        if isinstance(event, (WorkflowEvent, StepEvent)) and event.writer is Party.AGENT:
            heard_at_ms = item.appended_at_ms
        if isinstance(event, WorkflowEvent):
            lease_ms = event.lease_ms or lease_ms
            if event.status is WorkflowStatus.STARTED and event.deadline_ms and not deadline_at_ms:
                deadline_at_ms = item.appended_at_ms + event.deadline_ms
    said = "waiting for the agent to report success or failure"
    if lease_ms:
        said += f"; its next heartbeat is due by {_utc(heard_at_ms + lease_ms)}"
    return said + (f"; the workflow's deadline is {_utc(deadline_at_ms)}" if deadline_at_ms else "")


def wait_for_step(step: StepRow, placed: Sequence[LedgerEntry], incidents: Sequence[Incident]) -> str:
    """Describe the wait for an open step: for its call, its outcome or its undo. Return "" if it has no undo."""
    own = [item for item in placed if getattr(item.fact, "step_id", None) == step.step_id]
    contract = recorded_contract(step.step_id, own)
    if step.status != "present" and not step.undo_open:
        return _wait_for_call(step, own, CallTerms() if contract is None else contract.call)
    breakers = (i for i in incidents if (i.kind, i.tool_name, i.state) == (BREAKER_OPEN, step.tool, IncidentState.OPEN))
    if not step.undo_open and (breaker := next(breakers, None)) is not None:
        return (
            "waiting until a trial undo succeeds and closes the tool's circuit breaker. See: "
            f"amends incidents show {breaker.incident_id[:8]}"
        )
    if contract is None or contract.undo is None:
        return ""
    return _wait_for_undo(own, contract.undo)


def _wait_for_call(step: StepRow, own: Sequence[LedgerEntry], terms: CallTerms) -> str:
    at_ms, last = [(item.appended_at_ms, item.fact) for item in own if isinstance(item.fact, StepEvent)][-1]
    if step.status == "open":
        return (
            f"waiting for the call to end, until its lease expires at {_utc(at_ms + (last.lease_ms or terms.lease_ms))}"
        )
    if last.error is not None and last.error.type == ACCEPTED:
        return f"waiting for the service to complete the call that it accepted, until {_utc(at_ms + terms.accepted_ms)}"
    settled = _utc(own[-1].appended_at_ms + terms.settle_ms)
    return f"waiting to learn whether the call took effect; the next check or an incident is due from about {settled}"


def _wait_for_undo(own: Sequence[LedgerEntry], terms: UndoTerms) -> str:
    events: list[tuple[int, UndoEvent]] = []
    for item in own:
        if isinstance(item.fact, UndoEvent):
            events.append((item.appended_at_ms, item.fact))
        elif getattr(item.fact, "writer", None) is Party.PERSON:  # a decision resets the retry limit
            events.clear()
    compensator = f"a compensator of lane {terms.lane}"
    if not events:
        return f"waiting for {compensator} to start its undo, after the undos of later steps; check that one is running"
    at_ms, last = events[-1]
    if last.status is UndoStatus.STARTED:
        until = _utc(at_ms + (last.lease_ms or terms.lease_ms))
        return f"waiting for the result of its undo, until the attempt's lease expires at {until}"
    accepted = [at for at, event in events if event.error is not None and event.error.type == ACCEPTED]
    accepted = [at for at in accepted if at + terms.accepted_ms > at_ms]
    if accepted and last.status is not UndoStatus.FAILED:
        until = _utc(accepted[0] + terms.accepted_ms)
        return f"waiting for the service to complete the undo that it accepted, until {until}"
    spent = sum(event.status in (UndoStatus.FAILED, UndoStatus.UNKNOWN) for _, event in events)
    backoff_ms = doubled_ms(terms.backoff_ms, max(spent - 1, 0), terms.backoff_cap_ms)
    return f"waiting for {compensator} to try its undo again, not before {_utc(at_ms + backoff_ms)}"


def _utc(at_ms: int) -> str:
    return f"{format_timestamp(at_ms)} UTC"
