"""Run one owned attempt of an undo and determine its outcome. No I/O.

If an earlier attempt had an unknown outcome, `verify` runs first, and the handler runs only if the effect is still
there. `verify` also runs after the handler: if the service can be queried, the handler's report alone does not close
the undo. Only a declared failure is FAILED. An undeclared exception, a timeout and "not yet" are UNKNOWN.

A handler's success is written to the ledger before it is checked, because checks lag and compensators die. From then
on the entry has `polls` set, so the undo is only checked again, unless the service still remembers its key.

A `verify` that can tell whether others use the effect also runs before the first attempt (`guarded`). If they do, the
attempt fails permanently, unless an operator has forced it.

A service may accept an undo for later (HTTP 202, `Accepted`), which is also UNKNOWN. While the service may still be
working on it, the entry has `polls` set. The attempt then only queries the service, if it can, and "still there" means
"not yet". The same applies while an unanswered request without an idempotency key may still land.

A service may save an error as its answer to an idempotency key. If a repeated request gets such an error and `verify`
still finds the effect, the outcome is marked `NO_EFFECT`, which allows a new key. `verify` must run here, under the old
key, because it may look the request up by that key.

A compare-and-restore undo reads the resource before it runs the handler:

- The resource holds what the call wrote: the handler runs.
- It holds the before-image: the outcome is NOTHING_TO_UNDO, or UNDONE after an unknown attempt. It is DEFERRED while
  the call's write may not be visible yet. An operator decides if a later call that is not undone may have written that
  value.
- It holds anything else: the attempt fails permanently, so the newer value is kept and an operator decides. If the
  operator forces the undo, the handler runs, provided that the resource still holds the value that the operator saw.
- It cannot be read: the attempt fails and is retried.

If the tool has no `verify`, the resource is read again after the handler. The comparison is not a lock: a write between
the read and the handler is overwritten, unless the handler's own request is conditional. Values are compared as
canonical JSON, because comparing timestamps would mean trusting the service's clock.

A deleted record may come back under a new id, so a capture that still finds nothing says nothing about its restore.
The handler's success then closes the undo (`NEW_ID`). After an unknown outcome, the restore runs again only if it has
a key or a `verify`, or is declared to be naturally idempotent.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import replace

from msgspec import Struct

from amends.compensators.core.effects import (
    AskVerify,
    CallAnswer,
    CallUndo,
    Compare,
    Comparison,
    Deferred,
    Inconclusive,
    IsStillThere,
    IsUndone,
    MatchesAfterImage,
    MatchesBeforeImage,
    MatchesNeitherImage,
    NotBegun,
    NotDeployed,
    ReadClock,
    Refused,
    Renew,
    Setback,
    Steps,
    Succeeded,
    Uncertain,
    VerifyAnswer,
    Wait,
    half_lease_elapsed,
    is_key_expired,
    wait_attributes,
    write_until_acked,
)
from amends.compensators.core.handler_results import in_use_failure
from amends.compensators.core.ownership import CLOSING
from amends.schemas.attributes.undos import (
    COVERED_BY,
    LATER_UPDATE,
    MAY_HAVE_MISSED,
    NEW_ID,
    NO_EFFECT,
    PROVISIONAL,
    RECOUNT,
    REPORTED_DONE,
    REPORTED_STEPS,
)
from amends.schemas.commands import UndoCommand, UndoEntry
from amends.schemas.contract import Idempotency
from amends.schemas.facts import CHANGED_SINCE, REQUEST_NOT_ALLOWED, Failure, UndoEvent, UndoStatus
from amends.tools._warned_answers import ALSO_UNDONE

_DIFFERS_AFTER_RESTORE = Failure(
    CHANGED_SINCE,
    "an earlier attempt may have restored the resource, but it holds neither the previous value nor the one that the "
    "call wrote. Another writer may have changed it. If the service sets a field by itself, such as a timestamp, leave "
    "that field out of the capture",
)
_OVERWRITTEN = Failure(
    CHANGED_SINCE,
    "the resource holds the value it had before the call, but that value may have been written by a later call of this "
    "workflow, whose undo is waiting for an operator. Resolve that undo first, then retry this one",
)
_RECREATED = IsUndone("the record is not under its old id, so it may have a new one", {NEW_ID: "true"})


class ClaimedAttempt(Struct, frozen=True):
    """One attempt of an undo in a batch, with its owner and the fencing token of its claim."""

    command: UndoCommand
    entry: UndoEntry
    owner: str
    fence: int

    def event(
        self,
        status: UndoStatus,
        *,
        evidence: str = "",
        error: Failure | None = None,
        output_payload: bytes | None = None,
        retryable: bool = True,
        key_refused: bool = False,
        cause: Setback | IsStillThere | None = None,
        warnings: Mapping[str, str] | None = None,
    ) -> UndoEvent:
        """Build a ledger event for this attempt."""
        covered_by = self.entry.covered_by if status is UndoStatus.STARTED else ()
        attributes = {COVERED_BY: " ".join(covered_by)} if covered_by else {}
        if cause is not None:
            attributes = wait_attributes(cause)
        if PROVISIONAL in self.command.attributes and status in CLOSING:
            attributes = {**attributes, PROVISIONAL: "true"}
        if status is UndoStatus.NOTHING_TO_UNDO and not self.entry.compares:  # a comparison has read the record
            attributes = {**attributes, MAY_HAVE_MISSED: "true"}
        if warnings:
            attributes = {**attributes, **warnings}
        return UndoEvent(
            workflow_id=self.command.workflow_id,
            step_id=self.entry.step_id,
            generation=self.entry.generation,
            attempt=self.entry.attempt,
            status=status,
            owner=self.owner,
            workflow_offset=self.command.workflow_offset,
            tool_name=self.entry.tool_name,
            retryable=retryable,
            key_refused=key_refused,
            evidence=evidence,
            lease_ms=self.entry.lease_ms if status is UndoStatus.STARTED else None,
            output_payload=output_payload,
            error=error,
            traceparent=self.command.traceparent,
            attributes=attributes,
        )


def run_undo_attempts(member: ClaimedAttempt, started_at_ms: int, *following: UndoEntry) -> Steps[list[UndoEvent]]:
    """Run an attempt, and return its outcome and then those of the `following` undos that its handler took along.

    They commit together, so one `verify` speaks for all. Without an answer, any of them may have been undone.
    """
    outcome = yield from _run_attempt(member, started_at_ms, following)
    if not following:
        return [outcome]
    if outcome.status is UndoStatus.FAILED and not outcome.retryable:
        return (yield from run_undo_attempts(member, started_at_ms))
    attributes = dict(outcome.attributes)
    evidence = attributes.pop(ALSO_UNDONE, "").splitlines()
    if outcome.status is UndoStatus.UNKNOWN:
        attributes.pop(REPORTED_DONE, None)  # it is not true of all, and these undos are safe to repeat
        evidence = [outcome.evidence] * len(following)
    outcomes = [replace(outcome, attributes=attributes)]
    for entry, text in zip(following, evidence, strict=False):
        outcomes.append(replace(outcomes[0], step_id=entry.step_id, tool_name=entry.tool_name, evidence=text))
    return outcomes


def _run_attempt(member: ClaimedAttempt, started_at_ms: int, following: tuple[UndoEntry, ...]) -> Steps[UndoEvent]:
    """Run the attempt, whose STARTED was written just after `started_at_ms`, and return its outcome event."""
    entry = member.entry
    # When the lease expires, the processor may grant the next attempt. This one must not be sending then, so the clock
    # is checked again after everything that can be slow.
    now_ms: int = yield ReadClock()
    if half_lease_elapsed(started_at_ms, now_ms, entry.lease_ms):
        return _late(member)
    reported_done = entry.step_id in member.command.attributes.get(REPORTED_STEPS, "").split()
    must_check_first = entry.verify_first or entry.polls or entry.guarded
    if entry.verify is not None and must_check_first:
        within_ms = started_at_ms + entry.lease_ms - now_ms
        answer: VerifyAnswer = yield AskVerify(member.command, entry, within_ms, reported_done)
        outcome = _outcome_before_handler(member, answer)
        if outcome is not None:
            return outcome
        now_ms = yield ReadClock()
        if half_lease_elapsed(started_at_ms, now_ms, entry.lease_ms):
            return _late(member)
    if entry.compares:
        shows: Comparison = yield Compare(member.command, entry, started_at_ms + entry.lease_ms - now_ms)
        # An operator who forces the undo agrees to overwrite only the value that they saw.
        is_overruled = isinstance(shows, MatchesNeitherImage) and entry.overwrites == shows.current_digest != ""
        if not isinstance(shows, MatchesAfterImage) and not is_overruled:
            return _outcome_without_restore(member, shows)
        is_blind = shows == MatchesAfterImage(is_missing=True) and entry.verify is None
        if is_blind and reported_done:
            return _verified(member.event(UndoStatus.UNDONE), _RECREATED)
        if is_blind and entry.verify_first and entry.idempotency is Idempotency.NEITHER:
            return _not_yet(member, "the record is missing, but it may have been created again under a new id")
        if entry.polls:
            return _not_yet(member, "the resource still holds the value that the call wrote")
        now_ms = yield ReadClock()
        if half_lease_elapsed(started_at_ms, now_ms, entry.lease_ms):
            return _late(member)
    if (yield from is_key_expired(entry.not_after_ms)):  # the service would take a repeat for a new request
        return member.event(UndoStatus.RELEASED, evidence="the idempotency key of an earlier attempt has expired")
    gone_ms = now_ms - started_at_ms
    begin_within_ms = (entry.lease_ms + 1) // 2 - gone_ms
    end_within_ms = entry.lease_ms - gone_ms
    result: CallAnswer = yield CallUndo(member.command, entry, begin_within_ms, end_within_ms, member.owner, following)
    outcome = _as_event(member, result)
    can_check = entry.verify is not None or entry.compares
    if outcome.status in CLOSING and can_check:
        return (yield from _verify_after(member, outcome))
    can_confirm = entry.verify is not None and entry.verify_first and entry.idempotency is Idempotency.KEY
    is_key_refused = isinstance(result, Refused | Uncertain) and result.key_refused
    if can_confirm and is_key_refused:
        return (yield from _confirm_no_effect(member, outcome))
    return outcome


def _outcome_before_handler(member: ClaimedAttempt, answer: VerifyAnswer) -> UndoEvent | None:
    """Return the outcome that an answer of `verify` determines, or None if the handler is to run."""
    entry = member.entry
    if isinstance(answer, IsStillThere):
        if entry.polls:
            return _not_yet(member, answer.evidence, answer)
        if answer.in_use and not entry.forced:
            return member.event(UndoStatus.FAILED, error=in_use_failure(answer.evidence), retryable=False)
        return None
    if entry.verify_first or entry.polls:
        return _verified(member.event(UndoStatus.UNDONE), answer)
    if isinstance(answer, Inconclusive):  # no attempt has sent anything
        error = answer.error or Failure("amends.NotRead", f"verify could not check the effect: {answer.evidence}")
        return member.event(UndoStatus.FAILED, error=error, retryable=error.type != REQUEST_NOT_ALLOWED, cause=answer)
    if entry.unsettled:
        return member.event(UndoStatus.DEFERRED, evidence="the call's effect may not be visible yet")
    return _verified(member.event(UndoStatus.NOTHING_TO_UNDO), answer)


def _confirm_no_effect(member: ClaimedAttempt, outcome: UndoEvent) -> Steps[UndoEvent]:
    """Mark a repeated request's outcome if its key had no effect. `verify` has found none of the earlier requests."""
    if outcome.status is UndoStatus.UNKNOWN:  # this request may have had one
        answer = yield from _check_settled(member)
        if isinstance(answer, IsUndone):
            return _verified(member.event(UndoStatus.UNDONE), answer)
        if isinstance(answer, Inconclusive):
            return replace(outcome, attributes={**outcome.attributes, **wait_attributes(answer)})
    return replace(outcome, attributes={**outcome.attributes, NO_EFFECT: "true"})


def _outcome_without_restore(
    member: ClaimedAttempt, shows: MatchesBeforeImage | MatchesNeitherImage | Inconclusive
) -> UndoEvent:
    match shows:
        case MatchesBeforeImage() if member.entry.overwritten and not member.entry.forced:
            return member.event(UndoStatus.FAILED, error=_OVERWRITTEN, retryable=False)
        case MatchesBeforeImage() if member.entry.unsettled:
            return member.event(UndoStatus.DEFERRED, evidence="the call's write may not be visible yet")
        case MatchesBeforeImage(if_reverted=MatchesNeitherImage() as reverted) if member.entry.shields:
            return _outcome_without_restore(member, reverted)
        case MatchesBeforeImage():
            status = UndoStatus.UNDONE if member.entry.verify_first else UndoStatus.NOTHING_TO_UNDO
            return replace(member.event(status, evidence=shows.evidence), verified=True)
        case MatchesNeitherImage():
            failure = _DIFFERS_AFTER_RESTORE if member.entry.verify_first else shows.error
            failed = member.event(UndoStatus.FAILED, error=failure, retryable=False)
            return replace(failed, current=shows.current, expected=shows.expected, current_digest=shows.current_digest)
        case Inconclusive():
            error = shows.error or Failure("amends.NotRead", "the current value could not be read")
            return member.event(UndoStatus.FAILED, error=error, retryable=True, cause=shows)


def _not_yet(member: ClaimedAttempt, evidence: str, cause: IsStillThere | None = None) -> UndoEvent:
    message = "the service does not show the undo yet"
    if evidence:
        message += f": {evidence}"
    return member.event(UndoStatus.UNKNOWN, evidence=message, error=Failure("amends.NotYet", message), cause=cause)


def _late(member: ClaimedAttempt) -> UndoEvent:
    return member.event(UndoStatus.RELEASED, evidence="half the lease had passed before the handler could be called")


def _as_event(member: ClaimedAttempt, result: CallAnswer) -> UndoEvent:
    match result:
        case Succeeded():
            status = UndoStatus.NOTHING_TO_UNDO if result.nothing else UndoStatus.UNDONE
            return member.event(
                status, evidence=result.evidence, output_payload=result.output_payload, warnings=result.attributes
            )
        case Refused():
            failed = member.event(
                UndoStatus.FAILED,
                error=result.error,
                retryable=result.retryable,
                key_refused=result.key_refused,
                cause=result,
                warnings=result.attributes,
            )
            return replace(failed, current=result.current, expected=result.expected, current_digest=result.check)
        case NotDeployed():  # nothing ran; retry, because a deployment in progress may add the handler
            return member.event(UndoStatus.FAILED, error=result.error, retryable=True)
        case Uncertain():
            return member.event(UndoStatus.UNKNOWN, error=result.error, cause=result)
        case NotBegun():
            return member.event(UndoStatus.RELEASED, evidence=result.reason)
        case Deferred():
            return member.event(UndoStatus.DEFERRED, evidence=result.reason)


def _verify_after(member: ClaimedAttempt, outcome: UndoEvent) -> Steps[UndoEvent]:
    """Record the handler's success, and then confirm it with the service."""
    if outcome.status is UndoStatus.UNDONE:
        report = member.event(UndoStatus.STARTED, evidence="it has reported success", warnings={REPORTED_DONE: "true"})
        yield from write_until_acked((report,))
    checked = _verified(outcome, (yield from _check_settled(member, reported_done=True)))
    if checked.status is UndoStatus.UNKNOWN:
        return replace(checked, attributes={**checked.attributes, REPORTED_DONE: "true"})
    return checked


def _check_settled(member: ClaimedAttempt, *, reported_done: bool = False) -> Steps[VerifyAnswer]:
    """Check whether the undo took effect, allowing up to `settle_ms` for that to become visible."""
    entry = member.entry
    answer = yield from _check_undone(member, reported_done)
    if isinstance(answer, IsStillThere):
        if answer.retry_after_ms > entry.settle_ms:  # too long to wait here; the next attempt checks again
            return Inconclusive(evidence=answer.evidence, retry_after_ms=answer.retry_after_ms)
        lease_ms = entry.settle_ms + entry.lease_ms
        yield Renew(entry.key, entry.attempt, member.fence, lease_ms, member.command.workflow_id)
        yield Wait(entry.settle_ms)
        answer = yield from _check_undone(member, reported_done)
    return answer


def _check_undone(member: ClaimedAttempt, reported_done: bool) -> Steps[VerifyAnswer]:
    """Check whether the undo took effect, using the tool's `verify` or else its capture handler."""
    entry = member.entry
    if entry.verify is not None:
        answer: VerifyAnswer = yield AskVerify(member.command, entry, entry.lease_ms, reported_done)
        return answer
    shows: Comparison = yield Compare(member.command, entry, entry.lease_ms)
    match shows:
        case MatchesBeforeImage():
            return IsUndone(shows.evidence)
        case MatchesAfterImage(is_missing=True) if reported_done:
            return _RECREATED
        case MatchesAfterImage():
            return IsStillThere("the resource still holds the value that the call wrote")
        case MatchesNeitherImage():
            return Inconclusive(shows.error)
        case Inconclusive():
            return shows


def _verified(claimed: UndoEvent, answer: VerifyAnswer) -> UndoEvent:
    """Apply a verify result to an outcome.

    "Still there" gives UNKNOWN and never FAILED, because a retry with the same key would just report success again.
    """
    if isinstance(answer, IsUndone) and answer.evidence in ("", claimed.evidence):
        return replace(claimed, verified=True)
    if isinstance(answer, IsUndone):  # warnings refer to the evidence, so they are replaced with it
        kept = {name: text for name, text in claimed.attributes.items() if name not in (LATER_UPDATE, RECOUNT)}
        attributes = {**kept, **answer.attributes}
        return replace(claimed, verified=answer is not _RECREATED, evidence=answer.evidence, attributes=attributes)
    finding = "still there" if isinstance(answer, IsStillThere) else "unknown"
    error = None if isinstance(answer, IsStillThere) else answer.error
    evidence = f"verify says {finding}" + (f": {answer.evidence}" if answer.evidence else "")
    attributes = wait_attributes(answer)
    return replace(claimed, status=UndoStatus.UNKNOWN, evidence=evidence, error=error, attributes=attributes)
