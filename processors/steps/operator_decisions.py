"""Apply an operator's decision to an undo.

- A decision names the version of the undo that the operator saw, and is ignored for any other version. `replay_plan`,
  the decision behind `amends workflows retry`, lists each undo with its version.
- `retry` makes an abandoned undo due again and resets its retry limits. It starts a new generation, and so uses a new
  idempotency key, if the old key was used and is known to have had no effect, or the operator confirms that it had
  none (`ALLOWS_NEW_KEY`).
- An undo that has reported success is only checked again, unless the operator confirms that it had no effect, or forces
  it over the value that its check has found.
- A forced `retry` overrules the danger for which an undo was withheld, which no other retry can, or another writer's
  change. The second holds until the next decision, and only for the value that the operator saw.
- `mark_undone` and `accept_loss` close the undo. While an attempt is open they wait for it to end, and UNDONE takes
  precedence.
- `accept_loss` can also say that the call destroyed nothing, unless its contract says otherwise.
- `retry` of an `unknown` incident resets the probe's limit, and reconciliation begins again. The incident stays open
  until the outcome is known, and its page counts as acknowledged.
- `retry_now` only moves the start of the attempt that is already granted, so it can never cause a second one.
"""

from __future__ import annotations

from amends.processors.model.state.base import NOWHERE, truncate_text
from amends.processors.model.state.step import Step
from amends.processors.model.state.undo import (
    CLOSED_UNDO,
    NO_ACCEPTANCE,
    UNDO_DEAD,
    UNDO_DUE,
    UNDO_OPEN,
    Undo,
)
from amends.processors.model.step_queries import find_open_incident, undo_arguments_for, undo_terms_of
from amends.processors.model.undo_window import is_closed
from amends.processors.steps.outages import end_outage
from amends.processors.steps.undo_attempts import (
    close_by_operator,
    close_undo_incidents,
    safe_retry_ends_ms,
    undo_for_decision,
    with_undo_due,
)
from amends.schemas._record import replace
from amends.schemas.attributes.decisions import ALLOWS_NEW_KEY, ATTEMPT, BEFORE_UNDO, DESTROYED_NOTHING, GENERATION
from amends.schemas.contract import Contract, Idempotency
from amends.schemas.facts import (
    Decision,
    Resolution,
)
from amends.schemas.rules.incident_decisions import UNDO_WITHHELD
from amends.schemas.rules.operator_actions import Action, action_of


def apply_undo_decision(step: Step, event: Resolution, contract: Contract | None, offset: int, at_ms: int) -> Step:
    """Return the step after an operator's decision on its undo. A decision on another version is ignored."""
    undo = find_decided_undo(step, event)
    if undo is None:
        return step
    if event.decision is Decision.RETRY:
        possible = undo.state is UNDO_DEAD and can_be_run(step, contract)
        if find_open_incident(step.incidents, UNDO_WITHHELD) is not None:
            possible = possible and event.forced
            undo = undo.with_decision(overruled=(*undo.decision.overruled, undo.decision.withheld), withheld="")
        forced = event.forced and find_open_incident(step.incidents, "changed_since") is not None
        if ALLOWS_NEW_KEY in event.attributes:
            undo = replace(undo, doubt=False, done_from_attempt=NOWHERE)
        if forced or ALLOWS_NEW_KEY in event.attributes:
            undo = replace(undo, reported_done=False)
        fresh = not undo.doubt and bool(undo.started)
        return regrant_undo(step, undo, event.by, contract, at_ms, fresh=fresh, forced=forced) if possible else step
    if event.decision not in (Decision.MARK_UNDONE, Decision.ACCEPT_LOSS) or undo.state in CLOSED_UNDO:
        return step
    if DESTROYED_NOTHING in event.attributes and step.destroys is None:
        step = replace(step, destroys=False)
    return decide_undo(step, undo, event.decision, event.by, offset, at_ms)


def decide_undo(step: Step, undo: Undo, decision: Decision, by: str, offset: int, at_ms: int) -> Step:
    """Close an undo with `mark_undone` or `accept_loss`, or note that decision until the open attempt ends."""
    undo = undo.with_decision(pending=decision.value, pending_by=by)
    return replace(step, undo=undo) if undo.state is UNDO_OPEN else close_by_operator(step, undo, offset, at_ms)


def apply_probe_request(step: Step, event: Resolution, contract: Contract | None) -> Step:
    """Return the step with all its probes left, and with its `unknown` incident acknowledged in a new version."""
    undo = find_decided_undo(step, event)
    incident = find_open_incident(step.incidents, "unknown")
    if undo is None or incident is None or not can_probe_again(step, contract):
        return step
    retried = replace(incident, version=undo.version + 1, closed_by=truncate_text(event.by))
    incidents = tuple(retried if each is incident else each for each in step.incidents)
    step = end_outage(step).with_all_probes_left()
    return replace(step, undo=None, incidents=incidents)


def can_probe_again(step: Step, contract: Contract | None) -> bool:
    """Whether the step has a probe, and its undo has no history that a new reconciliation would lose."""
    has_history = step.undo is not None and bool(step.undo.generation or step.undo.started)
    return contract is not None and contract.probe is not None and not has_history


def find_decided_undo(step: Step, event: Resolution) -> Undo | None:
    """Return the undo that a decision refers to, or None if there is none in the version that the decision names."""
    undo = undo_for_decision(step)
    if undo is None and BEFORE_UNDO in event.attributes:
        undo = with_undo_due(step, 0).undo
    return undo if undo is not None and matches_version(event, undo) else None


def apply_retry_now(step: Step, event: Resolution, contract: Contract | None, at_ms: int) -> Step:
    """Return the step with the backoff of the named attempt ended."""
    undo = step.undo
    if undo is None or contract is None or contract.undo is None:
        return step
    if not names_waiting_attempt(event, undo) or why_not_retry_now(step, at_ms) is not None:
        return step
    # The effect of an unknown attempt must become visible first, or `verify` would miss it.
    start_ms = at_ms + (contract.undo.settle_ms if undo.doubt else 0)
    return replace(step, undo=replace(undo, not_before_ms=min(undo.not_before_ms, start_ms)))


def names_waiting_attempt(event: Resolution, undo: Undo | None) -> bool:
    """Whether an event is a `retry_now` for the attempt that is granted and has not started."""
    if undo is None or undo.state is not UNDO_DUE or action_of(event) is not Action.RETRY_NOW:
        return False
    return (event.attributes.get(GENERATION), event.attributes.get(ATTEMPT)) == (
        str(undo.generation),
        str(undo.attempt),
    )


def why_not_retry_now(step: Step, now_ms: int) -> str | None:
    """Return why the step's undo is not in a backoff that an operator can end, or None if it is."""
    undo = step.undo
    if undo is not None and undo.state is UNDO_OPEN:
        return "an attempt of the undo is running"
    if undo is not None and undo.state is UNDO_DEAD:
        return "the undo was abandoned: retry its incident instead"
    if undo is None or undo.state in CLOSED_UNDO:
        return "no undo is due"
    if now_ms < undo.acceptance.until_ms:
        return "the undo has been sent, and the service may still be processing it"
    return None if undo.failures.counted else "the undo has not failed, so it is not waiting for a backoff"


def matches_version(event: Resolution, undo: Undo) -> bool:
    """Whether a decision names the undo's current version, or no version."""
    return event.version in (None, undo.version)


def can_be_run(step: Step, contract: Contract | None) -> bool:
    """Whether the step has an undo and its arguments. Otherwise a retry would close the incident and never run."""
    if step.child is not None:  # the rollback request is sent again
        return True
    return contract is not None and contract.undo is not None and undo_arguments_for(step) is not None


def regrant_undo(
    step: Step, undo: Undo, by: str, contract: Contract | None, at_ms: int, *, fresh: bool, forced: bool = False
) -> Step:
    """Return the step with its undo made due again by an operator, and its retry limits reset.

    Args:
        fresh: Start the next generation, which has a new key. The old key must be known to have had no effect.
        forced: Run the undo although others have changed or used its target.
    """
    forgotten_ms = safe_retry_ends_ms(undo, contract)
    # the operator accepts the risk of an expired key
    first_use = fresh or (forgotten_ms is not None and at_ms >= forgotten_ms)
    terms = undo_terms_of(contract)
    may_be_at_it = undo.doubt and terms is not None and terms.idempotency is Idempotency.NEITHER
    settled_ms = max(at_ms, undo.acceptance.until_ms, undo.not_before_ms)  # until then "still there" may be "not yet"
    granted = replace(
        undo,
        state=UNDO_DUE,
        generation=undo.generation + 1 if fresh else undo.generation,
        attempt=0 if fresh else undo.attempt + 1,
        started=() if fresh else undo.started,
        first_opened_at_ms=0 if first_use else undo.first_opened_at_ms,
        version=undo.version + 1,
        not_before_ms=settled_ms if may_be_at_it else at_ms,
        owner="",
        failures=replace(undo.failures, counted=0, excused=0, retry_until_ms=0),
        decision=replace(undo.decision, late=undo.decision.late or is_closed(step, contract, at_ms), forced=forced),
        acceptance=NO_ACCEPTANCE,
    )
    return close_undo_incidents(replace(end_outage(step), undo=granted), at_ms, by)
