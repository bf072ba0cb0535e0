"""Values derived from a step's record: its status, what remains to be undone, and its deadlines."""

from __future__ import annotations

from collections.abc import Iterable

from amends.processors.model.edited_undos import describe_rest
from amends.processors.model.state.base import NOWHERE, Incidents, StoredIncident
from amends.processors.model.state.header import Header, StoredRollback
from amends.processors.model.state.step import (
    ABSENT,
    ATTEMPT_OPEN,
    ATTEMPT_SUCCEEDED,
    ATTEMPT_UNKNOWN,
    DEFAULT_SETTLE_MS,
    NO_EFFECT,
    OPEN,
    PRESENT,
    UNKNOWN,
    WITHOUT_EFFECT,
    Attempt,
    AttemptState,
    CallStatus,
    Step,
)
from amends.processors.model.state.undo import BLANK_UNDO, CLOSED_UNDO, UNDO_NOTHING, UNDO_OPEN, UNDONE, Undo
from amends.schemas.contract import COMPARE, CallTerms, Contract, Idempotency, UndoTerms, does_calls_later
from amends.schemas.facts import Origin
from amends.schemas.keys import retried_step

_EXISTED = Origin.EXISTED


def call_status(step: Step) -> CallStatus:
    """Return whether a step's call took effect.

    It is PRESENT if an attempt succeeded or evidence says so. Otherwise it is OPEN while an attempt is open, UNKNOWN
    while an unknown attempt has not been proven absent, and ABSENT after that.
    """
    if step.present:
        return PRESENT
    found: CallStatus = ABSENT
    for attempt in step.attempts:
        state = attempt.state
        if state is ATTEMPT_SUCCEEDED:
            return PRESENT
        if state is ATTEMPT_OPEN:
            found = OPEN
        elif state is ATTEMPT_UNKNOWN and not attempt.absent and found is ABSENT:
            found = UNKNOWN
    return found


def is_provisional(step: Step) -> bool:
    """Whether a call counts as absent, but is to be probed again because its request may still land."""
    return step.reconciliation.recheck_at_ms > 0 and call_status(step) is ABSENT


def is_doubted_refusal(step: Step) -> bool:
    """Whether every attempt of a call was refused, but its client may have tried before (`doubted_refusals`)."""
    return step.reconciliation.is_doubted and all(attempt.state in WITHOUT_EFFECT for attempt in step.attempts)


def may_still_land(step: Step) -> bool:
    """Whether a call got no answer and was not found, but its probe has yet to look for the last time."""
    return is_provisional(step) and not is_doubted_refusal(step)


def find_recheck_after_undo_ms(step: Step) -> int:
    """Return when to look for a request that has landed after the step's undo, or 0 if that is not needed."""
    undo = step.undo
    if undo is None or not undo.recheck_at_ms or undo.state not in CLOSED_UNDO:
        return 0
    # A newer attempt is reconciled as usual.
    is_all_undone = all(is_covered(a, undo) or a.absent or a.state in WITHOUT_EFFECT for a in step.attempts)
    return undo.recheck_at_ms if is_all_undone else 0


def find_recheck_ms(step: Step) -> int:
    """Return when to look again for a request that may still land, or 0 if there is none."""
    return find_recheck_after_undo_ms(step) or (step.reconciliation.recheck_at_ms if is_provisional(step) else 0)


def undo_arguments_for(step: Step) -> bytes | None:
    """Return the arguments for a step's undo, or None if they are not known.

    An operator's edit takes precedence over the call's arguments until the undo closes.
    """
    undo = step.undo
    if undo is not None and undo.edit.arguments and undo.state not in CLOSED_UNDO:
        return undo.edit.arguments.encode()
    return step.undo_arguments


def generated_target(step: Step, contract: Contract | None) -> tuple[str, bytes] | None:
    """Return the undo's handler and target, if that is an id that the service generated. Tools can share a handler."""
    if not step.generated_id or step.undo_arguments is None or contract is None or contract.undo is None:
        return None
    terms = contract.undo
    handler = terms.function or terms.handler
    if terms.specification is not None:
        handler = terms.handler.removeprefix(contract.tool_name)  # what remains names the connection
    return handler, b"\n".join((step.generated_id.encode(), step.undo_arguments, terms.specification or b""))


def first_sent(step: Step) -> int:
    """Return the offset of the first send that may have taken effect. Later sends under its key add nothing."""
    made = (a for a in step.attempts if a.state not in WITHOUT_EFFECT and not a.absent and a.started_offset != NOWHERE)
    return min((a.started_offset for a in made), default=step.first_offset)


def intent_offset(step: Step) -> int:
    """Return the offset of the STARTED from which handlers read the call.

    This can precede `first_offset`: the later send that set it may never have been made, and its before-image may show
    the first send's effect.
    """
    return step.first_offset if len(step.attempts) == 1 else min(first_sent(step), step.first_offset)


def last_ended_at_ms(step: Step) -> int:
    return max(attempt.ended_at_ms for attempt in step.attempts)


def names_of_tries(step: Step) -> set[str]:
    """Return the ids of a step and of the earlier steps that it retries."""
    return {step.step_id, *(retried_step(attempt.name) for attempt in step.attempts)} - {""}


def undo_terms_of(contract: Contract | None) -> UndoTerms | None:
    return None if contract is None else contract.undo


def is_covered(attempt: Attempt, undo: Undo) -> bool:
    """Whether a closed undo accounts for this call attempt, because the attempt ended before the undo started."""
    return attempt.ended_offset != NOWHERE and attempt.ended_offset < undo.covered_before


def outstanding_status(step: Step, contract: Contract | None) -> CallStatus:
    """Return the status of what remains to be undone in a step that is marked for compensation.

    This is the call status over the attempts that no closed undo accounts for, so ABSENT means that nothing remains. If
    the service takes the call's idempotency key, a step that was undone or accepted as a loss has had its one effect,
    and any later success only replays the old response.
    """
    if step.effect is NO_EFFECT or step.origin is _EXISTED:
        return ABSENT
    undo = step.undo
    if undo is None or (undo.state not in CLOSED_UNDO and undo.covered_before == NOWHERE):
        return call_status(step)
    if undo.state not in CLOSED_UNDO:
        if step.present:
            return PRESENT
    elif undo.state is not UNDO_NOTHING and contract is not None and _took_the_key(step, undo, contract):
        return ABSENT
    found: CallStatus = ABSENT
    for attempt in step.attempts:
        if is_covered(attempt, undo):
            continue
        if attempt.state is ATTEMPT_OPEN:
            return OPEN
        if attempt.state is ATTEMPT_SUCCEEDED:
            found = PRESENT
        elif attempt.state is ATTEMPT_UNKNOWN and not attempt.absent and found is ABSENT:
            found = UNKNOWN
    return found


def _took_the_key(step: Step, undo: Undo, contract: Contract) -> bool:
    """Whether the service certainly saw the call's idempotency key before the undo.

    A closed undo alone does not prove it. An undo that does nothing when there is no effect also closes for a call that
    never arrived, and so does an accepted loss.
    """
    if contract.call.idempotency is not Idempotency.KEY:
        return False
    does_nothing_twice = contract.undo is not None and contract.undo.idempotency is Idempotency.NATURAL
    if undo.state is UNDONE and (step.present or not (does_nothing_twice or contract.restores == COMPARE)):
        return True
    return any(a.state is ATTEMPT_SUCCEEDED and is_covered(a, undo) for a in step.attempts)


def is_marked(step: Step, rollbacks: tuple[StoredRollback, ...]) -> bool:
    """Whether this step is marked for compensation: by a rollback, for good, or because it was abandoned.

    An attempt whose STARTED has not been read counts at the offset of its outcome, unless that is NOT_EXECUTED. An
    attempt that repeats a completed call does not count, so a zombie that repeats a call from before the savepoint does
    not cause it to be undone.
    """
    for rollback in rollbacks:
        if rollback.offset == NOWHERE and rollback.final:
            return True
        for attempt in step.attempts:
            at = attempt.started_offset
            if at == NOWHERE and attempt.state is not AttemptState.NOT_EXECUTED:
                at = attempt.ended_offset
            if at > rollback.offset and not attempt.repeats and (rollback.final or attempt.epoch <= rollback.epoch):
                return True
    return step.abandonment.undone_alone


def is_spared(step: Step, rollbacks: tuple[StoredRollback, ...]) -> bool:
    """Whether a step could look marked for compensation to its agent, although it is not.

    This happens when the call was repeated after a rollback's savepoint without a new effect. It also happens when a
    send was abandoned: without an acknowledgement, the agent cannot tell on which side of a savepoint that STARTED
    landed, if at all.
    """
    for attempt in step.attempts:
        if attempt.state is AttemptState.NOT_EXECUTED and any(
            attempt.epoch <= rollback.epoch for rollback in rollbacks
        ):
            return call_status(step) is not ABSENT and not is_marked(step, rollbacks)
        if attempt.repeats:
            at = attempt.ended_offset if attempt.started_offset == NOWHERE else attempt.started_offset
            if any(at > rollback.offset and attempt.epoch <= rollback.epoch for rollback in rollbacks):
                return not is_marked(step, rollbacks)
    return False


def has_open_attempt(step: Step) -> bool:
    for attempt in step.attempts:  # noqa: SIM110 (runs for each event, and a loop costs a third of any())
        if attempt.state is ATTEMPT_OPEN:
            return True
    return False


def lease_ends_ms(step: Step) -> int | None:
    """Return the earliest lease expiry among the step's open attempts and open undo, or None if none is open."""
    undo = step.undo
    soonest = undo.opened_at_ms + undo.lease_ms if undo is not None and undo.state is UNDO_OPEN else None
    for attempt in step.attempts:
        if attempt.state is ATTEMPT_OPEN:
            due_ms = attempt.armed_at_ms + attempt.lease_ms
            soonest = due_ms if soonest is None or due_ms < soonest else soonest
    return soonest


def settles_at_ms(step: Step, contract: Contract | None) -> int:
    """Return the time after which no unknown attempt can still take effect, or 0 if there is no such attempt.

    A request that the service accepted for later can take effect until its deadline, unless it is known to be done.
    With an idempotency key, the success of any attempt proves that. With natural idempotency it does not, because a
    request that is still queued would repeat the effect after the undo.
    """
    if contract is None:
        return _settled_ms(step, DEFAULT_SETTLE_MS, DEFAULT_SETTLE_MS)
    known = contract.call.idempotency is Idempotency.KEY
    happened = known and (step.present or any(a.state is ATTEMPT_SUCCEEDED for a in step.attempts))
    settle_ms = contract.call.settle_ms
    return _settled_ms(step, settle_ms, settle_ms if happened else max(settle_ms, contract.call.accepted_ms))


def first_probe_at_ms(step: Step, contract: Contract) -> int:
    """Return when the first probe is useful. Unlike `settles_at_ms`, this does not wait for accepted requests."""
    return _settled_ms(step, contract.call.settle_ms, contract.call.settle_ms)


def may_be_done_until_ms(step: Step, contract: Contract) -> int:
    """Return until when a request whose 202 response was lost may take effect, or 0 if the service sends no 202."""
    accepted_ms = contract.call.accepted_ms
    return _settled_ms(step, accepted_ms, accepted_ms) if does_calls_later(contract) else 0


def _settled_ms(step: Step, settle_ms: int, accepted_ms: int) -> int:
    last_ms = 0
    for attempt in step.attempts:
        if attempt.state is ATTEMPT_UNKNOWN and not attempt.absent:
            last_ms = max(last_ms, attempt.ended_at_ms + (accepted_ms if attempt.accepted else settle_ms))
    return last_ms


def is_key_remembered(terms: CallTerms | UndoTerms, first_at_ms: int, now_ms: int) -> bool:
    """Whether the service will still know a key first used at `first_at_ms` when a request sent now arrives.

    Once the key has expired, the service must be treated as not idempotent.
    """
    reusable_ms = terms.key_reusable_ms
    return terms.idempotency is Idempotency.KEY and (reusable_ms is None or now_ms < first_at_ms + reusable_ms)


def find_open_incident(incidents: Incidents, kind: str) -> StoredIncident | None:
    for incident in incidents:
        if incident.kind == kind and incident.closed_at_ms is None:
            return incident
    return None


def find_residue(step: Step, contract: Contract | None) -> str:
    """Return what a step's undo leaves behind, or "". A child or an undo can report that when it closes."""
    reported = "" if step.undo is None else step.undo.residue
    if step.child is not None or contract is None or contract.undo is None:
        return reported
    rest = describe_rest(step, contract) if step.undo and step.undo.edit.arguments else ""
    return "; ".join(filter(None, (rest, contract.undo.residue, reported)))


def has_undone_any(step: Step) -> bool:
    """Return whether a step's undo has closed after it took back all or some of the effect, as far as is known."""
    undo = step.undo
    return (
        undo is not None
        and undo.state in CLOSED_UNDO
        and (undo.state is UNDONE or bool(undo.failures.partial or undo.residue))
    )


def find_undo_warnings(step: Step) -> tuple[str, str]:
    """Return what a closed undo has said of later writes: the sentences of `later_updates`, or "" for each.

    The first says that the undo may have taken back another writer's value, and so needs a check. The second says that
    it has subtracted from a counter that another writer may have set. An undo that restored only some rows said them in
    its error, before an operator decided on the rest.
    """
    undo = step.undo or BLANK_UNDO
    if undo.state not in CLOSED_UNDO:
        return "", ""
    later_update = undo.warnings.later_update or undo.failures.partial_warnings.later_update
    recount = undo.warnings.recount or undo.failures.partial_warnings.recount
    return later_update, recount


def has_undo_warnings(steps: Iterable[Step]) -> tuple[bool, bool]:
    """Return, for each of the two sentences of `find_undo_warnings`, whether the undo of any step has said it."""
    warnings = list(filter(any, map(find_undo_warnings, steps)))
    return any(update for update, _ in warnings), any(recount for _, recount in warnings)


def stays_on_request(step: Step, header: Header) -> bool:
    """Whether the application's undo leaves an irreversible call in place as declared, which is no loss."""
    return bool(header.undo_request.undone_by) and step.decisions.loss_accepted_by == header.undo_request.undone_by
