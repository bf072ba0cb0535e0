"""Apply an undo's events to a step, and decide whether and when to retry it.

An undo has numbered attempts, of which only one may run at a time. It is DUE while attempt n waits for a compensator,
OPEN while that attempt runs, and DEAD while it waits for an operator. The table shows the state after each event.

| undo   | STARTED(n) | UNDONE, NOTHING | FAILED retryable | FAILED permanent | UNKNOWN, Timeout | RELEASED, DEFERRED |
|--------|------------|-----------------|------------------|------------------|------------------|--------------------|
| DUE n  | OPEN n     | closed          | DUE n+1          | DEAD             | as OPEN          | DUE n+1            |
| OPEN n |            | closed          | DUE n+1 or DEAD  | DEAD             | DUE n+1 or DEAD  | DUE n+1            |
| DEAD   |            | closed          |                  |                  |                  |                    |
| closed |            | replaces a loss |                  |                  |                  |                    |

Retries:

- Attempt n + 1 is granted only once the ledger shows how attempt n ended. `retry_backoff_ms` computes the delay,
  unless the service asked for a longer one.
- The undo is abandoned (DEAD) when `attempts_max` or `retry_within` is exhausted. Only an operator can retry it after
  that (see `operator_decisions`).
- `retry_within` runs from the first counted attempt. A retry that would fall after it is abandoned at once, and one
  that is still waiting when it ends is abandoned by a Timeout. A running attempt may finish.
- RELEASED and DEFERRED sent nothing and do not count. Nor do the attempts that an outage excuses (see `outages`).
- An UNKNOWN attempt may have taken effect, so the next attempt checks first (`doubt`). If the service can neither be
  queried nor safely receive the request again, the undo is abandoned at once.
- Once the handler has reported success (`reported_done`), further attempts only check, unless the service remembers
  the key. If no check confirms it within the same limits, the undo is abandoned.
- A permanent failure because the value has changed since the call opens a `changed_since` incident rather than
  `undo_failed`, because nothing is wrong with the service.
- The generation, and with it the idempotency key, changes only when the service has permanently rejected the key, when
  a new effect is discovered, or by an operator's decision. If an attempt with the rejected key may have taken effect,
  `verify` or a callback must first confirm that none did.

Late and conflicting events:

- An undo may be withheld after it was commanded. Its STARTED then opens it all the same, so that its outcome counts.
- From an earlier attempt, only UNDONE closes the undo, and not if its generation predates the last new effect.
- While an attempt is open, an outcome that does not close the undo counts only from its owner, the compensator whose
  STARTED came first. Any other compensator has lost the ownership check.
- A closed undo accounts for the sends that had ended when its attempt started. If its result may be a replayed response
  to an earlier attempt, the start of the first attempt is used instead.
- If the service reports a failure of an attempt that may be the one that succeeded, an incident opens.

A service that accepts an undo for later (HTTP 202) has `accepted_ms` to complete it. Until then attempts do not count,
"still there" means "not yet", and an undo that can neither be queried nor repeated waits. A FAILED for the accepted
attempt ends the wait. If the service is declared to answer 202 and takes no key, an unanswered attempt counts as
accepted.

A refund without a key may also land after it has timed out, and no later check could take a second one back. Unless its
contract declares `settles_in`, such a request is therefore awaited in the same way, for ten minutes.
"""

from __future__ import annotations

from typing import Any, Final

from amends.processors.model.messages import has_error
from amends.processors.model.state.base import NOWHERE, truncate_text
from amends.processors.model.state.step import NO_OUTAGE, Step
from amends.processors.model.state.undo import (
    BLANK_UNDO,
    CLOSED_UNDO,
    NO_ACCEPTANCE,
    UNDO_DEAD,
    UNDO_DUE,
    UNDO_LOSS,
    UNDO_NOTHING,
    UNDO_OPEN,
    UNDONE,
    Acceptance,
    ClosedBy,
    Undo,
)
from amends.processors.model.step_queries import find_open_incident, is_key_remembered, undo_terms_of
from amends.processors.model.undo_window import warning
from amends.processors.steps import outages
from amends.processors.steps.call_attempts import with_incident, without_incident
from amends.schemas._record import replace
from amends.schemas.attributes.children import RESIDUE
from amends.schemas.attributes.undos import CALLBACK, NO_EFFECT, REPORTED_DONE, UNDO_MAY_LAND_LATE
from amends.schemas.contract import COMPARE, Contract, Idempotency, UndoTerms
from amends.schemas.facts import ACCEPTED, CHANGED_SINCE, Decision, UndoEvent, UndoStatus
from amends.schemas.later_updates import NO_WARNINGS, read_warnings
from amends.schemas.rules.incident_decisions import UNDO_WITHHELD
from amends.schemas.rules.late_requests import LANDS_WITHIN_MS
from amends.schemas.rules.retries import doubled_ms, requested_delay_ms

UNDO_FAILED = "undo_failed"
ABANDONED_KINDS = (UNDO_FAILED, "changed_since")
"""The incident kinds of an abandoned undo. Each such incident has a dead letter."""

_STARTED: Final = UndoStatus.STARTED
_UNDONE: Final = UndoStatus.UNDONE
_NOTHING_TO_UNDO: Final = UndoStatus.NOTHING_TO_UNDO
_DEFAULT_LEASE_MS = UndoTerms(handler="", lane="").lease_ms
_STARTED_KEPT_MAX = 32


def apply_undo_event(step: Step, event: UndoEvent, contract: Contract | None, offset: int, at_ms: int) -> Step:
    """Return the step after applying an UndoEvent, or the same object if nothing changes."""
    status = event.status
    is_failure_callback = CALLBACK in event.attributes and status is UndoStatus.FAILED
    if is_failure_callback and step.undo is not None:
        step = _apply_failure_callback(step, step.undo, event, offset, at_ms)
    undo = step.undo or BLANK_UNDO
    if status is _STARTED:
        return _apply_started(step, undo, event, offset, at_ms)
    if status is _UNDONE or status is _NOTHING_TO_UNDO:
        return _apply_closing_outcome(step, undo, event, contract, offset, at_ms)
    if event.generation != undo.generation or event.attempt != undo.attempt:
        if status is UndoStatus.UNKNOWN:
            return _late_acceptance(step, undo, event, contract, at_ms)
        return _late_failure(step, undo, event, contract, offset, at_ms)
    if undo.state not in (UNDO_DUE, UNDO_OPEN):
        return step
    if undo.state is UNDO_OPEN and event.owner != undo.owner:
        return step
    match status:
        case UndoStatus.RELEASED | UndoStatus.DEFERRED:
            wait_ms = retry_backoff_ms(contract, 1) if status is UndoStatus.DEFERRED else 0
            return _schedule_retry(step, undo, at_ms + wait_ms, offset, at_ms)
        case UndoStatus.FAILED:
            return _apply_failure(step, undo, event, contract, offset, at_ms)
        case UndoStatus.UNKNOWN:
            undo = _with_acceptance(undo, event, contract, at_ms)
            if not event.evidence:  # the handler's own outcome; a result of `verify` would carry evidence
                undo = _unanswered(undo, contract, at_ms)
            return _apply_unknown_outcome(step, undo, contract, offset, at_ms, _error_text(event), event)


def undo_timed_out(
    step: Step, generation: int, attempt: int, contract: Contract | None, offset: int, at_ms: int
) -> Step:
    """Return the step after a Timeout for an undo attempt.

    An open attempt whose lease expired becomes UNKNOWN. An attempt that was granted but has not started is abandoned if
    the service has forgotten the key of an earlier unknown attempt, or if `retry_within` has passed.
    """
    undo = step.undo
    if undo is None or (undo.generation, undo.attempt) != (generation, attempt):
        return step
    forgotten_ms = safe_retry_ends_ms(undo, contract)
    is_retry_unsafe = forgotten_ms is not None and at_ms >= forgotten_ms
    if undo.state is UNDO_DUE and is_retry_unsafe:
        forgotten = "the service no longer remembers its key and cannot be queried"
        silent = "the service accepted it for later but never confirmed it"
        reason = f"the undo may have taken effect; {silent if undo.acceptance.until_ms else forgotten}"
        return _abandon(step, undo, f"{reason} ({undo.failures.last_error})", offset, at_ms)
    if undo.state is UNDO_DUE and _is_out_of_time(undo, at_ms):
        return _abandon(step, undo, _out_of_time(undo), offset, at_ms)
    if undo.state is not UNDO_OPEN:
        return step
    undo = _unanswered(undo, contract, at_ms)
    return _apply_unknown_outcome(
        step, undo, contract, offset, at_ms, "its lease expired: the compensator may have died in the call"
    )


def with_undo_due(step: Step, at_ms: int) -> Step:
    """Return the step with an undo that is due: its first, or the next generation after a new effect."""
    undo = step.undo
    if undo is None:
        first = replace(undo_for_decision(step) or _first_undo(step), not_before_ms=at_ms)
        if step.outage.overdue_at_ms:  # a probe may have found the service down long ago
            step = step.with_outage(overdue_at_ms=0)
        return replace(step, undo=first)
    if undo.state not in CLOSED_UNDO:
        return step
    generation = undo.generation + 1
    due = Undo(
        generation=generation,
        floor=generation,
        version=undo.version + 1,
        not_before_ms=at_ms,
        covered_before=undo.covered_before,
        was_lost=undo.state is UNDO_LOSS,
    )
    return replace(step, present=False, undo=due)  # earlier evidence refers to the effect that was undone


def _first_undo(step: Step) -> Undo:
    """Return a step's first undo, with a version above that of any earlier `unknown` incident.

    A decision on that incident may still be in flight, and must not match the undo.
    """
    over = [incident.version for incident in step.incidents if incident.kind == "unknown"] if step.incidents else None
    return replace(BLANK_UNDO, version=max(over) + 1) if over else BLANK_UNDO


def with_undo_dead(step: Step, kind: str, reason: str, offset: int, at_ms: int) -> Step:
    """Return the step with its undo handed to an operator as an incident, without a further attempt."""
    undo = step.undo or Undo()
    # An `unknown` incident that is already open keeps its version, so that a decision in flight stays valid.
    is_news = kind != "unknown" or find_open_incident(step.incidents, kind) is None
    dead = replace(
        undo,
        state=UNDO_DEAD,
        version=undo.version + is_news,
        failures=replace(undo.failures, last_error=reason, yields_to_repeat=False),
    )
    if kind == UNDO_FAILED:
        dead = dead.with_failures(is_held_back=True)
    # The incident keeps the version that operators see, because the undo may be dropped. See `_first_undo`.
    version_min = dead.version if kind == "unknown" else 1
    return with_incident(replace(step, undo=dead), kind, reason, offset, at_ms, version_min=version_min)


def undo_for_decision(step: Step) -> Undo | None:
    """Return the undo that an operator's decision refers to.

    If no undo is due yet, a window warning or an `unknown` incident yields a blank undo with that incident's version.
    """
    if step.undo is not None or not step.incidents:
        return step.undo
    warned = warning(step) or find_open_incident(step.incidents, "unknown")
    return None if warned is None else replace(BLANK_UNDO, version=warned.version)


def can_be_tried_again(terms: UndoTerms, contract: Contract, first_at_ms: int, now_ms: int) -> bool:
    """Whether it is safe to retry an undo whose last attempt may have taken effect."""
    return (
        terms.idempotency is Idempotency.NATURAL
        or is_key_remembered(terms, first_at_ms, now_ms)
        or shows_whether_undone(contract)
    )


def shows_whether_undone(contract: Contract) -> bool:
    """Whether a compensator can check that the undo took effect, with `verify` or by comparing the current value."""
    return contract.verify is not None or contract.restores == COMPARE


def safe_retry_ends_ms(undo: Undo, contract: Contract | None) -> int | None:
    """Return when an undo that may have taken effect stops being safe to retry, or None if it never does.

    That is when the service forgets the key or, if it takes none, when the deadline of an accepted request passes.
    """
    if not undo.doubt or not undo.first_opened_at_ms:
        return None
    if contract is None or contract.undo is None:
        return None
    if shows_whether_undone(contract):  # the next attempt checks first, so it does not rely on the key
        return None
    terms = contract.undo
    if terms.idempotency is Idempotency.NEITHER and undo.acceptance.until_ms:
        return undo.acceptance.until_ms
    reusable_ms = terms.key_reusable_ms
    if terms.idempotency is not Idempotency.KEY or reusable_ms is None:
        return None
    return undo.first_opened_at_ms + reusable_ms


def abandoned_at_ms(undo: Undo, contract: Contract | None) -> int | None:
    """Return when an undo that is waiting for a retry is abandoned, or None if it can wait indefinitely."""
    forgotten_ms = safe_retry_ends_ms(undo, contract)
    until_ms = undo.failures.retry_until_ms
    if not until_ms:
        return forgotten_ms
    return until_ms if forgotten_ms is None else min(forgotten_ms, until_ms)


# --- state transitions ----------------------------------------------------------------------------------------------


def _apply_started(step: Step, undo: Undo, event: UndoEvent, offset: int, at_ms: int) -> Step:
    if event.generation != undo.generation:
        return step
    if REPORTED_DONE in event.attributes:
        return replace(step, undo=replace(undo, reported_done=True))
    changes: dict[str, Any] = {}
    if not undo.started or all(attempt != event.attempt for attempt, _ in undo.started):
        changes["started"] = (*undo.started, (event.attempt, offset))[-_STARTED_KEPT_MAX:]
    if undo.first_opened_at_ms == 0:
        changes["first_opened_at_ms"] = at_ms
    if undo.first_started_offset == NOWHERE:
        changes["first_started_offset"] = offset
    starts_abandoned_attempt = undo.state is UNDO_DEAD and event.attempt == undo.attempt
    if starts_abandoned_attempt and find_open_incident(step.incidents, UNDO_WITHHELD):
        step = without_incident(step, UNDO_WITHHELD, at_ms, "an attempt was already on its way")
        undo = replace(undo, state=UNDO_DUE, version=undo.version + 1, decision=replace(undo.decision, withheld=""))
    if undo.state is UNDO_DUE and event.attempt == undo.attempt:
        lease_ms = event.lease_ms or _DEFAULT_LEASE_MS
        changes |= {"state": UNDO_OPEN, "owner": event.owner, "opened_at_ms": at_ms, "lease_ms": lease_ms}
    return replace(step, undo=replace(undo, **changes))


def _apply_closing_outcome(
    step: Step, undo: Undo, event: UndoEvent, contract: Contract | None, offset: int, at_ms: int
) -> Step:
    if event.generation < undo.floor or event.generation > undo.generation:
        return step
    current = (event.generation, event.attempt) == (undo.generation, undo.attempt)
    undone = event.status is _UNDONE
    replaces_loss = undone and undo.state is UNDO_LOSS
    if undo.state in CLOSED_UNDO and not replaces_loss:
        return step
    if not undone and not current:  # an earlier attempt's "nothing to undo" may be out of date
        return step
    since = dict(undo.started).get(event.attempt, NOWHERE) if event.generation == undo.generation else NOWHERE
    if since == NOWHERE:
        since = undo.first_started_offset
    if since == NOWHERE:  # its STARTED was unreadable, but it can only have been granted after the first call ended
        ends = (a.ended_offset for a in step.attempts if a.ended_offset >= undo.covered_before)
        since = 1 + min(ends, default=undo.covered_before - 1)
    may_answer_earlier_attempt = undo.doubt and not event.verified
    if may_answer_earlier_attempt and _replays_stored_response(contract):
        since = first_attempt_offset(undo, since)
    evidence = truncate_text(event.evidence)
    closed = replace(
        undo,
        state=UNDONE if undone else UNDO_NOTHING,
        done_from_attempt=_done_from(undo, event.attempt) if event.generation == undo.generation else NOWHERE,
        covered_before=since,
        over_offset=offset,
        evidence=evidence,
        warnings=read_warnings(evidence, event.attributes) if evidence else NO_WARNINGS,
        residue=truncate_text(event.attributes[RESIDUE]) if RESIDUE in event.attributes else undo.residue,
        closed_by=None,
        version=undo.version + (1 if undo.state is UNDO_DEAD else 0),
    )
    if undo.decision.pending:
        closed = closed.with_decision(pending="")
    step = replace(step, undo=closed, outage=NO_OUTAGE)
    return close_undo_incidents(step, at_ms, "the undo succeeded")


def _apply_failure_callback(step: Step, undo: Undo, event: UndoEvent, offset: int, at_ms: int) -> Step:
    """Handle a callback that reports the failure of an attempt that may be the one that succeeded.

    A refund that bounces is an example. The order of the two reports is unknown, so nothing is sent again, and one
    incident opens.
    """
    if event.generation != undo.generation or not NOWHERE < undo.done_from_attempt <= event.attempt:
        return step
    denied = replace(step, undo=replace(undo, done_from_attempt=event.attempt + 1))
    if undo.state is not UNDONE:
        return denied
    reason = f"it was undone, but the service later reported {_error_text(event)}"
    return with_incident(denied, "contradiction", reason, offset, at_ms)


def _done_from(undo: Undo, attempt: int) -> int:
    return attempt if undo.done_from_attempt == NOWHERE or not undo.doubt else min(attempt, undo.done_from_attempt)


def _replays_stored_response(contract: Contract | None) -> bool:
    """Whether a repeated undo gets the response stored under its key, even if a repeated call restored the effect."""
    if contract is None or contract.undo is None:
        return False
    return contract.undo.idempotency is Idempotency.KEY and contract.call.idempotency is Idempotency.NATURAL


def first_attempt_offset(undo: Undo, at_latest: int) -> int:
    """Return the offset at which this generation's first attempt started, or `at_latest` if that is earlier."""
    return min([at_latest, *(offset for _, offset in undo.started)])


def _apply_failure(
    step: Step, undo: Undo, event: UndoEvent, contract: Contract | None, offset: int, at_ms: int
) -> Step:
    # A new key makes the service act again, so no request with the old key may have taken effect.
    new_key = event.key_refused and (not undo.doubt or _confirms_no_effect(event, undo, contract))
    is_replayed = event.key_refused and not new_key  # the service will repeat this answer however long amends waits
    step, is_excused = outages.after_undo_failure(step, {} if is_replayed else event.attributes, contract, at_ms)
    undo = undo.with_failures(last_error=_error_text(event), yields_to_repeat=False)
    undo = _count_attempt(undo, contract, at_ms, is_excused=is_excused)
    # The next attempt replaces `last_error`, but a warning about rows that this one restored must reach the report.
    warnings = read_warnings(_stored_message(event), event.attributes)
    if warnings != NO_WARNINGS:
        undo = undo.with_failures(partial=undo.failures.last_error, partial_warnings=warnings)
    if not event.retryable:
        changed = has_error(event, CHANGED_SINCE)
        undo = undo.with_failures(current_digest=truncate_text(event.current_digest))
        why = _error_text(event) if changed else f"rejected permanently: {_error_text(event)}"
        return _abandon(step, undo, why, offset, at_ms, "changed_since" if changed else UNDO_FAILED)
    if undo.failures.unexcused >= _attempts_max(contract):
        return _abandon(step, undo, f"{_all_used(undo)}; last error: {_error_text(event)}", offset, at_ms)
    not_before_ms = at_ms + max(retry_backoff_ms(contract, undo.failures.counted), requested_delay_ms(event.attributes))
    return _schedule_retry(step, undo, not_before_ms, offset, at_ms, new_key=new_key)


def _all_used(undo: Undo) -> str:
    return (
        "its only attempt was used" if undo.failures.counted == 1 else f"all {undo.failures.counted} attempts were used"
    )


def _confirms_no_effect(event: UndoEvent, undo: Undo, contract: Contract | None) -> bool:
    """Whether the event shows that no request with the current key took effect, or still can."""
    terms = undo_terms_of(contract)
    if terms is None or terms.idempotency is not Idempotency.KEY:
        return False
    return CALLBACK in event.attributes or (NO_EFFECT in event.attributes and not undo.acceptance.until_ms)


def _apply_unknown_outcome(
    step: Step,
    undo: Undo,
    contract: Contract | None,
    offset: int,
    at_ms: int,
    message: str,
    event: UndoEvent | None = None,
) -> Step:
    asked_ms = at_ms + (0 if event is None else requested_delay_ms(event.attributes))
    awaited = at_ms < undo.acceptance.until_ms
    terms = undo_terms_of(contract)
    settled_ms = at_ms + (0 if terms is None else terms.settle_ms)  # also set if abandoned: an operator may retry
    done_from = _done_from(undo, undo.attempt)
    undo = replace(
        undo,
        doubt=True,
        not_before_ms=settled_ms,
        done_from_attempt=done_from,
        failures=replace(undo.failures, last_error=message, yields_to_repeat=False),
    )
    is_excused = False
    if event is not None:
        step, is_excused = outages.after_undo_failure(step, event.attributes, contract, at_ms)
    if not awaited:
        undo = _count_attempt(undo, contract, at_ms, is_excused=is_excused)
    if not awaited and _may_land_late(contract, event):
        undo = replace(undo, acceptance=Acceptance(undo.attempt, at_ms + LANDS_WITHIN_MS))
    if not awaited and undo.acceptance.attempt != NOWHERE:  # sent again, so reports on older attempts do not apply
        undo = replace(undo, acceptance=replace(undo.acceptance, attempt=undo.attempt))
    may_poll = awaited and undo.failures.unexcused <= _attempts_max(contract)  # a service might answer 202 forever
    if may_poll and contract is not None:
        polled_ms = max(asked_ms, _polled_at_ms(undo, contract, at_ms))
        return _after_end(step, _grant_next_attempt(undo, polled_ms), offset, at_ms)
    first_at_ms = undo.first_opened_at_ms or at_ms
    is_safe_to_repeat = (
        contract is not None and terms is not None and can_be_tried_again(terms, contract, first_at_ms, at_ms)
    )
    if not is_safe_to_repeat:  # another attempt could pay a refund twice
        reason = "the undo may have taken effect, and the service can neither be queried nor safely called again"
        return _abandon(step, undo, f"{reason} ({message})", offset, at_ms)
    if undo.failures.unexcused >= _attempts_max(contract):
        which = "it" if undo.failures.counted == 1 else "the last"
        return _abandon(step, undo, f"{_all_used(undo)}; {which} may have taken effect: {message}", offset, at_ms)
    not_before_ms = max(settled_ms, asked_ms, at_ms + retry_backoff_ms(contract, undo.failures.counted))
    new_key = event is not None and _confirms_no_effect(event, undo, contract)
    return _schedule_retry(step, undo, not_before_ms, offset, at_ms, new_key=new_key)


def _may_land_late(contract: Contract | None, event: UndoEvent | None) -> bool:
    """Whether an unknown attempt may have sent a request that must be waited for. An expired lease has no `event`."""
    may_have_sent = event is None or not event.evidence or REPORTED_DONE in event.attributes
    return may_have_sent and contract is not None and UNDO_MAY_LAND_LATE in contract.attributes


def _with_acceptance(undo: Undo, event: UndoEvent, contract: Contract | None, at_ms: int) -> Undo:
    """Return the undo with a deadline started, if the event says that the service accepted it for later.

    Another 202 before the deadline changes nothing, unless the service is not idempotent and so treats it as a separate
    request. Otherwise the earlier request counts as an attempt and the new one gets its own deadline. `retry_within`
    starts again after that deadline.
    """
    taken = has_error(event, ACCEPTED)
    if not taken:
        return undo
    if contract is None or contract.undo is None:
        return undo
    is_another = contract.undo.idempotency is Idempotency.NEITHER and event.attempt > undo.acceptance.attempt
    if at_ms < undo.acceptance.until_ms and not is_another:
        return undo
    return _start_acceptance(undo, event.attempt, contract.undo, at_ms)


def _unanswered(undo: Undo, contract: Contract | None, at_ms: int) -> Undo:
    """Treat a lost response as a 202 if the service sends those and a second request would be a second undo."""
    terms = undo_terms_of(contract)
    if terms is None or not terms.answers_later:
        return undo
    if terms.idempotency is not Idempotency.NEITHER:
        return undo
    return undo if at_ms < undo.acceptance.until_ms else _start_acceptance(undo, undo.attempt, terms, at_ms)


def _start_acceptance(undo: Undo, attempt: int, terms: UndoTerms, at_ms: int) -> Undo:
    spent = undo.failures.counted + (1 if undo.acceptance.until_ms else 0)
    until_ms = at_ms + terms.accepted_ms
    return replace(
        undo,
        acceptance=Acceptance(attempt, until_ms),
        failures=replace(undo.failures, counted=spent, retry_until_ms=0),
    )


def _polled_at_ms(undo: Undo, contract: Contract, at_ms: int) -> int:
    """Return when to poll an accepted undo. If it cannot be polled safely, that is the service's deadline."""
    terms = contract.undo
    assert terms is not None, "an accepted undo has options"
    if not can_be_tried_again(terms, contract, undo.first_opened_at_ms or at_ms, at_ms):
        return undo.acceptance.until_ms
    return at_ms + max(terms.settle_ms, retry_backoff_ms(contract, undo.attempt - undo.acceptance.attempt + 1))


def _late_acceptance(step: Step, undo: Undo, event: UndoEvent, contract: Contract | None, at_ms: int) -> Step:
    """Handle a 202 that is reported after its attempt's lease expired.

    The attempt granted in the meantime then polls instead of making a second request. If the undo is not in doubt, the
    service has since reported a failure, and the 202 is ignored.
    """
    is_news = event.generation == undo.generation and undo.acceptance.attempt < event.attempt < undo.attempt
    is_undecided = undo.doubt and undo.state in (UNDO_DUE, UNDO_OPEN)
    if not is_news or not is_undecided:
        return step
    return replace(step, undo=_with_acceptance(undo, event, contract, at_ms))


def _late_failure(step: Step, undo: Undo, event: UndoEvent, contract: Contract | None, offset: int, at_ms: int) -> Step:
    """Handle the failure of an accepted attempt, which ends the wait if the next attempt has not started."""
    named = (event.generation, event.attempt) == (undo.generation, undo.acceptance.attempt)
    has_accepted_attempt_failed = named and event.status is UndoStatus.FAILED
    if not has_accepted_attempt_failed or undo.state is not UNDO_DUE:
        return step
    terms = undo_terms_of(contract)
    sent_once = terms is not None and terms.idempotency is Idempotency.NEITHER
    ended = replace(
        undo,
        attempt=undo.attempt - 1,  # `_apply_failure` grants the waiting attempt again
        doubt=undo.doubt and not sent_once,
        acceptance=NO_ACCEPTANCE,
    )
    return _apply_failure(step, ended, event, contract, offset, at_ms)


def _abandon(step: Step, undo: Undo, reason: str, offset: int, at_ms: int, kind: str = UNDO_FAILED) -> Step:
    if undo.decision.pending:  # an operator has already decided, while the attempt was running
        return close_by_operator(step, undo, offset, at_ms)
    if undo.reported_done:
        reason = f"the undo has run and reported success, but no check has confirmed that ({undo.failures.last_error})"
    dead = replace(
        undo,
        state=UNDO_DEAD,
        version=undo.version + 1,
        owner="",
        failures=replace(undo.failures, is_held_back=False),
    )
    return with_incident(replace(step, undo=dead), kind, reason, offset, at_ms)


def _count_attempt(undo: Undo, contract: Contract | None, at_ms: int, *, is_excused: bool) -> Undo:
    """Count one attempt that has not succeeded. The first starts `retry_within`."""
    within_ms = contract.undo.retry_within_ms if contract is not None and contract.undo is not None else None
    until_ms = undo.failures.retry_until_ms or (0 if within_ms is None else at_ms + within_ms)
    return undo.with_failures(
        counted=undo.failures.counted + 1, excused=undo.failures.excused + is_excused, retry_until_ms=until_ms
    )


def _is_out_of_time(undo: Undo, at_ms: int) -> bool:
    return 0 < undo.failures.retry_until_ms <= at_ms


def _out_of_time(undo: Undo) -> str:
    failures = undo.failures
    return f"the time allowed for retries ended after {failures.counted} attempts; last error: {failures.last_error}"


def _schedule_retry(
    step: Step, undo: Undo, not_before_ms: int, offset: int, at_ms: int, *, new_key: bool = False
) -> Step:
    """Grant the next attempt, or abandon the undo if that attempt would fall after `retry_within`."""
    if _is_out_of_time(undo, not_before_ms):
        return _abandon(step, undo, _out_of_time(undo), offset, at_ms)
    granted = _grant_next_attempt(undo, not_before_ms)
    return _after_end(step, _with_new_key(granted) if new_key else granted, offset, at_ms)


def _with_new_key(undo: Undo) -> Undo:
    """Start the next generation. Any doubt remains, so that `verify` runs once more before the new key is sent."""
    undo = replace(
        undo, generation=undo.generation + 1, attempt=0, started=(), first_opened_at_ms=0, reported_done=False
    )
    if not undo.doubt:
        return undo
    return replace(undo, done_from_attempt=NOWHERE, acceptance=NO_ACCEPTANCE)


def _after_end(step: Step, undo: Undo, offset: int, at_ms: int) -> Step:
    """Store an undo whose attempt ended without closing it, and apply any decision that waited for that."""
    return close_by_operator(step, undo, offset, at_ms) if undo.decision.pending else replace(step, undo=undo)


def close_by_operator(step: Step, undo: Undo, offset: int, at_ms: int) -> Step:
    """Close an undo as its pending `mark_undone` or `accept_loss` decision says."""
    state = UNDONE if undo.decision.pending == Decision.MARK_UNDONE.value else UNDO_LOSS
    by = undo.decision.pending_by
    closed = replace(
        undo,
        state=state,
        covered_before=offset,
        over_offset=offset,
        version=undo.version + 1,
        evidence=f"decided by {by}",
        warnings=NO_WARNINGS,
        closed_by=ClosedBy.OPERATOR,
        decision=replace(undo.decision, pending=""),
    )
    return close_undo_incidents(replace(step, undo=closed), at_ms, by)


def _grant_next_attempt(undo: Undo, not_before_ms: int) -> Undo:
    return replace(undo, state=UNDO_DUE, attempt=undo.attempt + 1, not_before_ms=not_before_ms, owner="")


def close_undo_incidents(step: Step, at_ms: int, by: str) -> Step:
    """Close all of a step's incidents except a `contradiction`, which an operator must acknowledge."""
    for incident in step.incidents:
        if incident.kind != "contradiction":
            step = without_incident(step, incident.kind, at_ms, by)
    return step


def _attempts_max(contract: Contract | None) -> int:
    return contract.undo.attempts_max if contract is not None and contract.undo is not None else 1


def retry_backoff_ms(contract: Contract | None, spent: int) -> int:
    """Return the delay before retrying an undo that has used `spent` attempts.

    The backoff is exponential: it starts at the contract's `backoff_ms` and doubles up to `backoff_cap_ms`.
    """
    if contract is None or contract.undo is None:
        return 0
    return doubled_ms(contract.undo.backoff_ms, spent - 1, contract.undo.backoff_cap_ms)


def _stored_message(event: UndoEvent) -> str:
    """Return as much of a failure's message as `last_error` holds."""
    text = _error_text(event)
    return text if event.error is None else text.removeprefix(f"{event.error.type}: ")


def _error_text(event: UndoEvent) -> str:
    if event.error is not None:
        return truncate_text(f"{event.error.type}: {event.error.message}")
    return truncate_text(event.evidence or event.status.value)
