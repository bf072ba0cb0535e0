"""Apply a call's events, and evidence about its outcome, to a step.

| attempt              | STARTED | UNKNOWN, Timeout | SUCCEEDED           | FAILED, NOT_EXECUTED | HEARTBEAT     |
|----------------------|---------|------------------|---------------------|----------------------|---------------|
| none                 | open    | unknown          | succeeded           | as reported          |               |
| open                 |         | unknown          | succeeded           | as reported          | lease renewed |
| unknown              |         |                  | succeeded           | as reported          |               |
| succeeded            |         |                  |                     | incident, unchanged  |               |
| failed, not executed |         |                  | incident, succeeded | first one wins       |               |

An attempt never returns to an earlier state. If two outcomes contradict each other, SUCCEEDED wins and an incident
opens.

An attempt that found its effect already there proves that the step made nothing, unless another attempt of the step may
have made it. The origin is then unclear.

An attempt that the service accepted for later (HTTP 202) is unknown and `accepted`. Its response is kept, because the
probe needs it. If a service is declared to answer 202 and takes no idempotency key, an attempt whose response was lost
also counts as accepted.
"""

from __future__ import annotations

from typing import Any, Final

from amends.processors.model.messages import has_error
from amends.processors.model.state.base import NOWHERE, truncate_text, with_closed, with_opened
from amends.processors.model.state.step import (
    ABSENT,
    ATTEMPT_OPEN,
    ATTEMPT_SUCCEEDED,
    ATTEMPT_UNKNOWN,
    DEFAULT_STEP_LEASE_MS,
    PRESENT,
    WITHOUT_EFFECT,
    Attempt,
    AttemptState,
    DataFlow,
    Step,
)
from amends.processors.model.state.undo import CLOSED_UNDO, UNDO_DUE, UNDO_NOTHING, UNDO_OPEN, UNDONE, Undo
from amends.processors.model.step_queries import call_status, find_open_incident, is_covered
from amends.processors.steps.reconciliation import RESENDS_MAX, is_permanent_refusal
from amends.schemas._record import replace
from amends.schemas.attributes.calls import LATE, UNDO_UNRESOLVED
from amends.schemas.attributes.chats import INSIDE
from amends.schemas.attributes.jobs import LASTING, ON_ERROR, ROLLED_BACK_TO, VALUES, WAS_GONE
from amends.schemas.contract import COMPARE, Contract, Idempotency, does_calls_later
from amends.schemas.facts import ACCEPTED, INTERRUPTED, Decision, Origin, Party, Resolution, StepEvent, StepStatus
from amends.schemas.payload.codec import lacks_undo_value
from amends.schemas.payload.placeholders import RESULT_REFERENCE
from amends.schemas.rules.data_flow import IDS_MAX, RULES, bounded
from amends.schemas.rules.record_names import merge_names
from amends.schemas.rules.retries import requested_delay_ms

_STARTED: Final = StepStatus.STARTED
_SUCCEEDED: Final = StepStatus.SUCCEEDED
_REQUESTED: Final = StepStatus.REQUESTED
_HEARTBEAT: Final = StepStatus.HEARTBEAT
_FAILED: Final = AttemptState.FAILED
_NOT_EXECUTED: Final = AttemptState.NOT_EXECUTED
_COMPENSATOR: Final = Party.COMPENSATOR

DIGEST_KEPT = 16
"""How many digits of a call's digest are stored. They only need to distinguish the calls of one workflow."""

_END: dict[StepStatus, AttemptState] = {
    StepStatus.UNKNOWN: ATTEMPT_UNKNOWN,
    StepStatus.SUCCEEDED: ATTEMPT_SUCCEEDED,
    StepStatus.FAILED: AttemptState.FAILED,
    StepStatus.NOT_EXECUTED: AttemptState.NOT_EXECUTED,
}

# The `closed_by` of an incident that was closed by evidence, whether from a probe, a callback or an operator.
OUTCOME_KNOWN = "the outcome became known"
PROVEN_ABSENT = "proven absent"

_MISSING = "arguments_missing"
_REASON_MAX = 500

# (state, reported outcome) -> (new state, whether they contradict each other)
_TABLE: dict[tuple[AttemptState | None, AttemptState], tuple[AttemptState, bool]] = {
    **{(None, end): (end, False) for end in _END.values()},
    **{(ATTEMPT_OPEN, end): (end, False) for end in _END.values()},
    **{(ATTEMPT_UNKNOWN, end): (end, False) for end in _END.values()},
    **{(ATTEMPT_SUCCEEDED, end): (ATTEMPT_SUCCEEDED, False) for end in _END.values()},
    (ATTEMPT_SUCCEEDED, AttemptState.FAILED): (ATTEMPT_SUCCEEDED, True),
    (ATTEMPT_SUCCEEDED, AttemptState.NOT_EXECUTED): (ATTEMPT_SUCCEEDED, True),
    **{
        (state, end): (state, False)
        for state in (AttemptState.FAILED, AttemptState.NOT_EXECUTED)
        for end in (ATTEMPT_UNKNOWN, AttemptState.FAILED, AttemptState.NOT_EXECUTED)
    },
    (AttemptState.FAILED, ATTEMPT_SUCCEEDED): (ATTEMPT_SUCCEEDED, True),
    (AttemptState.NOT_EXECUTED, ATTEMPT_SUCCEEDED): (ATTEMPT_SUCCEEDED, True),
}


def apply_step_event(step: Step, event: StepEvent, contract: Contract | None, offset: int, at_ms: int) -> Step:
    """Return the step after applying a StepEvent."""
    status = event.status
    index, attempt = _find(step, event.attempt)
    # Collect the changes and apply them together with the attempt, because copying the step dominates the cost.
    changes = _description(step, event, contract, offset, at_ms)
    if event.external_resource_ids:
        changes["records"] = merge_names(step.records, event.external_resource_ids)
    if status is _STARTED:
        started = _apply_started(attempt, event, contract, offset, at_ms)
        if attempt is None:
            if step.attempts and _is_known(step, contract):
                started = replace(started, repeats=True)
            if step.reconciliation.probes:  # earlier probes say nothing about a new send
                step = step.with_reconciliation(probes=0, probes_before=0)
            if event.writer is _COMPENSATOR:
                step = step.with_reconciliation(resends=step.reconciliation.resends + 1)
            if step.incidents and step.undo is None:  # nor would a decision on the open incident
                step = without_incident(step, "unknown", at_ms, "it is sent again")
        if step.flow is not None and "flow" not in changes and event.writer is not _COMPENSATOR:
            is_alone = attempt is None and not step.present and all(a.state in WITHOUT_EFFECT for a in step.attempts)
            flow = _with_named(step.flow, _flow(event), is_alone=is_alone)
            if flow != step.flow:
                changes["flow"] = flow
                if call_status(step) is not PRESENT:
                    changes["first_offset"] = offset  # an id that it adds may have been produced between its sends
        return _put(step, index, started, changes)
    if status is _REQUESTED:
        return _put(step, index, attempt, changes)
    if status is _HEARTBEAT:
        if attempt is not None and attempt.state is ATTEMPT_OPEN:
            attempt = replace(attempt, armed_offset=offset, armed_at_ms=at_ms)
        return _put(step, index, attempt, changes)
    return _apply_outcome(step, index, attempt, event, contract, offset, at_ms, changes)


def time_out(step: Step, name: str, contract: Contract | None, offset: int, at_ms: int) -> Step:
    """Return the step after the lease of its open attempt `name` expired."""
    index, attempt = _find(step, name)
    if attempt is None or attempt.state is not ATTEMPT_OPEN:
        return step
    ended = replace(attempt, state=ATTEMPT_UNKNOWN, ended_offset=offset, ended_at_ms=at_ms)
    ended = _with_effect(ended, contract)
    return _put(step, index, replace(ended, accepted=True) if _may_be_accepted(contract) else ended)


def apply_evidence(step: Step, event: Resolution, offset: int, at_ms: int) -> Step:
    """Return the step after evidence from a probe, callback or operator, which applies to the attempts it names."""
    if event.probe_number is not None and event.probe_number >= step.reconciliation.probes:
        probed_at_ms = at_ms + requested_delay_ms(event.attributes)  # the backoff starts after a Retry-After
        step = step.with_reconciliation(probes=event.probe_number + 1, probed_at_ms=probed_at_ms)
    named = set(event.attempts)
    if event.decision is Decision.PRESENT:
        if not _is_known_better(step, event):
            arguments = event.undo_arguments
            holds_output = event.output_payload is not None or event.written is not None
            if not arguments or lacks_undo_value(arguments, event.output_payload) or _is_commanded(step):
                arguments = step.undo_arguments
                holds_output &= RESULT_REFERENCE not in (arguments or b"")  # they refer to the earlier outcome
            step = replace(
                step,
                outcome_offset=offset if holds_output else step.outcome_offset,
                undo_arguments=arguments,
                generated_id=event.generated_id if arguments is event.undo_arguments else step.generated_id,
                origin=_found_origin(step, event),
                records=merge_names(step.records, event.external_resource_ids),
            )
        attempts = tuple(_seen(a, step.undo) if a.name in named else a for a in step.attempts)
        step = replace(step, present=True, attempts=attempts, flow=_with_makes(step.flow, event))
    elif event.decision in (Decision.ABSENT, Decision.MARK_ABSENT):
        # A callback can arrive while the attempt is still open. Its `absent` takes effect when the attempt ends.
        spoken_of = (ATTEMPT_UNKNOWN,) + ((ATTEMPT_OPEN,) if event.decision is Decision.ABSENT else ())
        attempts = tuple(
            replace(a, absent=True) if a.name in named and a.state in spoken_of else a for a in step.attempts
        )
        contradicted = any(a.name in named and a.state is ATTEMPT_SUCCEEDED for a in step.attempts)
        # A probe's `absent` contradicts nothing here, because the probe may have run after the undo.
        if step.present and event.probe_number is None and attempts != step.attempts:
            contradicted = contradicted or all(a.absent or a.state in WITHOUT_EFFECT for a in attempts)
        step = replace(step, attempts=attempts)
        if contradicted:
            step = with_incident(
                step, "contradiction", f"{event.by} reports no effect for a call that reported success", offset, at_ms
            )
    return step


def unless_known_absent(before: Step, after: Step, event: Resolution, offset: int, at_ms: int) -> Step:
    """Return `after`, with an incident if a service reports an effect for a call that was known to have had none.

    The agent may have relied on the earlier result and made the call again.
    """
    if event.writer is Party.PERSON or not after.present or call_status(before) is not ABSENT:
        return after
    reason = f"{event.by} reports an effect for a call that was known not to have happened"
    if before.reconciliation.recheck_at_ms:
        reason = (
            f"the probe of {before.tool_name} found nothing at first, and now finds an effect. If the agent has made "
            "the call again, it may have taken effect twice"
        )
    return with_incident(after, "contradiction", reason, offset, at_ms)


def _found_origin(step: Step, present: Resolution) -> Origin:
    """Return the origin of an effect that evidence reports.

    What a probe finds under a key that the program chose may be another caller's, unless the service has answered a
    request of this step without marking it as a replay.
    """
    if step.origin is not Origin.OWN:
        return step.origin
    if present.origin is not Origin.OWN or not step.duplicates.shared_key or present.writer is Party.PERSON:
        return present.origin
    was_answered = step.present or step.duplicates.may_repeat or step.outcome_offset != NOWHERE
    return Origin.OWN if was_answered else Origin.UNCLEAR


def _is_known_better(step: Step, present: Resolution) -> bool:
    """Whether the call itself has supplied, or is about to supply, better undo arguments than this evidence.

    That is so if the attempts that the evidence names have succeeded, or if it carries nothing but "present".
    """
    if present.writer is Party.PERSON:
        return False
    is_bare = present.output_payload in (None, b"null") and not present.external_resource_ids and not present.written
    is_bare = is_bare and present.origin is Origin.OWN
    if step.outcome_offset == NOWHERE or step.undo_arguments is None:
        return is_bare and any(a.state is ATTEMPT_OPEN and a.name in present.attempts for a in step.attempts)
    succeeded = {attempt.name for attempt in step.attempts if attempt.state is ATTEMPT_SUCCEEDED}
    return is_bare or (bool(present.attempts) and succeeded.issuperset(present.attempts))


def _seen(attempt: Attempt, undo: Undo | None) -> Attempt:
    """Return an attempt after evidence that it took effect, so that it is no longer merely accepted.

    An attempt that a closed undo does not account for becomes SUCCEEDED, because the step's `present` flag refers to
    the effect that was already undone.
    """
    if attempt.accepted:
        attempt = replace(attempt, accepted=False)
    if undo is None or undo.state not in CLOSED_UNDO or is_covered(attempt, undo):
        return attempt
    return replace(attempt, state=ATTEMPT_SUCCEEDED) if attempt.state is ATTEMPT_UNKNOWN else attempt


def _is_commanded(step: Step) -> bool:
    """Whether an undo attempt may be in flight. Its arguments must not change, because they belong to its key."""
    undo = step.undo
    return step.undo_arguments is not None and undo is not None and undo.state in (UNDO_DUE, UNDO_OPEN)


def with_incident(step: Step, kind: str, reason: str, offset: int, at_ms: int, *, version_min: int = 1) -> Step:
    """Return the step with an open incident of `kind`. An incident that is already open is left unchanged."""
    if find_open_incident(step.incidents, kind) is not None:
        return step
    if kind in ("unknown", _MISSING):
        refusal = step.inquiry.resend_refusal
        reason = truncate_text(reason if refusal is None else f"{reason}. The re-send was refused: {refusal}")
    if kind == _MISSING:
        step = step.with_target(unresolved=None)
    return replace(step, incidents=with_opened(step.incidents, kind, reason, offset, at_ms, version_min))


def without_incident(step: Step, kind: str, at_ms: int, by: str) -> Step:
    """Return the step with its incident of `kind` closed, if one is open."""
    if find_open_incident(step.incidents, kind) is None:
        return step
    return replace(step, incidents=with_closed(step.incidents, kind, at_ms, by))


def _description(step: Step, event: StepEvent, contract: Contract | None, offset: int, at_ms: int) -> dict[str, Any]:
    """Return the step fields, other than attempts, that an event changes.

    These are the call's description from its first STARTED, the offset and ids of its output, and the undo arguments.
    """
    changes: dict[str, Any] = {}
    output = event.output_payload
    undo_arguments = event.undo_arguments
    if undo_arguments is not None and lacks_undo_value(undo_arguments, output):
        undo_arguments = None
    succeeded = event.status is _SUCCEEDED
    attributes = event.attributes
    if event.status is _STARTED:
        if not step.attempts or all(a.started_offset == NOWHERE for a in step.attempts):
            changes = {
                "first_offset": offset,
                "first_at_ms": at_ms,
                "epoch": event.epoch,
                "tool_name": truncate_text(event.tool_name),
                "tool_version": truncate_text(event.tool_version),
                "call_id": truncate_text(event.call_id),
                "effect": event.side_effect_classification,
                "flow": _flow(event),
                "call_digest": event.call_digest[:DIGEST_KEPT],
                "destroys": event.destroys,
            }
            if ON_ERROR in attributes:
                changes["job"] = replace(step.job, is_on_error=True)
            chat = step.chat
            if INSIDE in attributes:
                changes["chat"] = chat = replace(chat, inside=truncate_text(attributes[INSIDE]))
            if VALUES in attributes:
                changes["chat"] = replace(chat, values=truncate_text(attributes[VALUES]))
            duplicates = step.duplicates
            if event.is_request or event.shared_key:
                changes["is_request"] = event.is_request
                changes["handling"] = replace(step.handling, optional=event.optional)
                duplicates = replace(duplicates, shared_key=event.shared_key, finds_existing=event.finds_existing)
                changes["duplicates"] = duplicates
            if event.image_digest is not None:
                changes["duplicates"] = replace(duplicates, image_digest=event.image_digest[:DIGEST_KEPT])
            if not step.attempts:
                changes["origin"] = event.origin
        elif event.writer is not _COMPENSATOR and _had_no_effect(step, event.attempt):  # it read a new before-image
            changes = {"destroys": event.destroys, "origin": event.origin}
    elif succeeded or _is_accepted(event) or event.may_repeat:
        if event.may_repeat:
            changes["duplicates"] = replace(step.duplicates, may_repeat=True)
        if succeeded:
            holds_output = output is not None or undo_arguments is not None
        else:
            holds_output = output is not None and step.outcome_offset == NOWHERE
        if holds_output:
            changes["outcome_offset"] = offset
        if event.origin is not step.origin:
            changes["origin"] = _origin(step, event)
        flow = _with_makes(step.flow, event)
        if flow is not step.flow:
            changes["flow"] = flow
        why = attributes.get(UNDO_UNRESOLVED)
        if why and step.target.unresolved is None and all(t.kind != _MISSING for t in step.incidents):
            changes["target"] = replace(step.target, unresolved=why[:_REASON_MAX])
        if step.chat.is_cut_off and step.present and _is_accepted(event):  # the tool has run to its end
            changes["chat"] = replace(step.chat, is_cut_off=False)
            changes["abandonment"] = replace(step.abandonment, undone_alone=False)
    elif has_error(event, INTERRUPTED):
        # A success that lists the step as handled neither probes nor reports it.
        changes["handling"] = replace(step.handling, optional=True)
    elif LASTING in attributes:
        changes["job"] = replace(step.job, has_lasting_error=True)
    if succeeded or event.status in (StepStatus.UNKNOWN, _STARTED):  # a new attempt may commit, and leave no outcome
        changes["transaction_offset"] = offset if ROLLED_BACK_TO in attributes else NOWHERE
    if RESULT_REFERENCE in (step.undo_arguments or b""):  # the offset must stay with the arguments
        changes.pop("outcome_offset", None)
    if undo_arguments is None:
        return changes
    reads = contract is not None and contract.captures
    if step.undo_arguments is None or (succeeded and not (reads and _has_sent_before(step, event))):
        changes["undo_arguments"] = undo_arguments
        changes["generated_id"] = event.generated_id
        if succeeded:
            changes["outcome_offset"] = offset
    if succeeded and step.outcome_offset != NOWHERE and _names_second_effect(step, event, contract):
        changes["duplicates"] = replace(changes.get("duplicates", step.duplicates), replaced_offset=step.outcome_offset)
    return changes


def _names_second_effect(step: Step, success: StepEvent, contract: Contract | None) -> bool:
    """Whether a call that was sent again has given its undo another target, although the first may remain.

    A service may have forgotten the key, or may answer a repeat with the id of that request. The first target is gone
    if `verify` has said so or its undo has begun. A naturally idempotent call has only one effect.
    """
    if contract is None or contract.call.idempotency is Idempotency.NATURAL or WAS_GONE in success.attributes:
        return False
    if call_status(step) is not PRESENT or (step.undo is not None and step.undo.started):
        return False
    if step.generated_id and success.generated_id:
        return step.generated_id != success.generated_id
    return not contract.captures and step.undo_arguments not in (None, success.undo_arguments)


def _had_no_effect(step: Step, new_attempt: str) -> bool:
    """Whether `new_attempt` is new, and all attempts before it are known to have had no effect."""
    is_known = all(a.name != new_attempt and (a.state in WITHOUT_EFFECT or a.absent) for a in step.attempts)
    return is_known and call_status(step) is ABSENT


def _origin(step: Step, event: StepEvent) -> Origin:
    """Return the origin of a step's effect after a response that gives another than the step has."""
    if any(a.name == event.attempt and a.state is ATTEMPT_SUCCEEDED for a in step.attempts):  # a duplicate
        return step.origin
    others = [a for a in step.attempts if a.name != event.attempt and a.state not in WITHOUT_EFFECT and not a.absent]
    if not others:
        return event.origin
    was_known = step.present or any(a.state is ATTEMPT_SUCCEEDED for a in others)
    return Origin.OWN if was_known and step.origin is Origin.OWN else Origin.UNCLEAR


def _has_sent_before(step: Step, event: StepEvent) -> bool:
    """Whether an attempt that started before this event's attempt may have had an effect that remains.

    If so, the later attempt's before-image may show that effect, and restoring it would undo nothing.
    """
    started = {attempt.name: attempt.started_offset for attempt in step.attempts}.get(event.attempt, NOWHERE)
    return any(
        attempt.name != event.attempt
        and attempt.started_offset != NOWHERE
        and (started == NOWHERE or attempt.started_offset < started)
        and attempt.state not in (AttemptState.FAILED, AttemptState.NOT_EXECUTED)
        and not attempt.absent
        and not (step.undo is not None and step.undo.state in CLOSED_UNDO and is_covered(attempt, step.undo))
        for attempt in step.attempts
    )


def _is_accepted(event: StepEvent) -> bool:
    return has_error(event, ACCEPTED) and event.status is StepStatus.UNKNOWN


def _may_be_accepted(contract: Contract | None) -> bool:
    """Whether a lost response must be treated as a 202, because the contract says that the service sends those.

    This is unnecessary if the service takes an idempotency key: a re-send retrieves the response without a second
    effect.
    """
    return contract is not None and does_calls_later(contract) and contract.call.idempotency is not Idempotency.KEY


def _flow(event: StepEvent) -> DataFlow | None:
    """Return the ids that a STARTED names, or None if there are too many or they were extracted by other rules."""
    uses = event.uses
    touches = event.touches
    after = event.after
    if event.data_flow != RULES or len(uses) > IDS_MAX or len(touches) > IDS_MAX or len(after) > IDS_MAX:
        return None
    return DataFlow(uses, touches, None, after)


def _with_named(flow: DataFlow, more: DataFlow | None, *, is_alone: bool) -> DataFlow | None:
    """Merge the ids named by another send into a step's data flow. Return None if the result is not known.

    A resumed agent may name more ids than the first send did, and either send may be the one that took effect.

    Args:
        is_alone: All earlier sends are known to have had no effect.
    """
    if more is None or (more.uses, more.touches, more.after) == (flow.uses, flow.touches, flow.after):
        return flow if more is not None else None
    after = tuple(dict.fromkeys((*flow.after, *more.after)))
    if len(after) > IDS_MAX:
        return None
    uses = bounded((*flow.uses, *more.uses))
    touches = bounded((*flow.touches, *more.touches))
    varied = {*flow.varied, *({*flow.uses, *flow.touches} ^ {*more.uses, *more.touches})}
    if is_alone:
        varied -= {*more.uses, *more.touches}
    return DataFlow(uses, touches, flow.makes, after, tuple(name for name in (*uses, *touches) if name in varied))


def _with_makes(flow: DataFlow | None, event: StepEvent | Resolution) -> DataFlow | None:
    if flow is None or event.data_flow != RULES or len(event.makes) > IDS_MAX:
        return flow
    uses, touches, made, after, varied = flow
    return DataFlow(uses, touches, event.makes if made is None else bounded((*made, *event.makes)), after, varied)


def _apply_started(
    attempt: Attempt | None, event: StepEvent, contract: Contract | None, offset: int, at_ms: int
) -> Attempt:
    lease_ms = event.lease_ms or (contract.call.lease_ms if contract is not None else DEFAULT_STEP_LEASE_MS)
    if attempt is None:
        return Attempt(
            name=event.attempt,
            state=ATTEMPT_OPEN,
            epoch=event.epoch,
            started_offset=offset,
            armed_offset=offset,
            armed_at_ms=at_ms,
            lease_ms=lease_ms,
        )
    if attempt.started_offset != NOWHERE:  # a duplicate STARTED
        return attempt
    return replace(attempt, started_offset=offset, epoch=min(attempt.epoch, event.epoch))


def _is_known(step: Step, contract: Contract | None) -> bool:
    """Whether the call is known to have taken effect, so that another send adds no effect of its own.

    Either the service deduplicates the send, or the call needs approval, which admits only one attempt.
    """
    if contract is None or (contract.call.idempotency is Idempotency.NEITHER and contract.approval_ms is None):
        return False
    return bool(step.attempts) and call_status(step) is PRESENT


def _apply_outcome(
    step: Step,
    index: int | None,
    attempt: Attempt | None,
    event: StepEvent,
    contract: Contract | None,
    offset: int,
    at_ms: int,
    changes: dict[str, Any],
) -> Step:
    after, contradiction = _TABLE[attempt.state if attempt else None, _END[event.status]]
    is_first_end = attempt is None or attempt.state is ATTEMPT_OPEN
    if attempt is None:
        repeats = _is_known(step, contract)
        ended = Attempt(event.attempt, after, event.epoch, ended_offset=offset, ended_at_ms=at_ms, repeats=repeats)
    elif attempt.state is ATTEMPT_OPEN:
        ended = replace(attempt, state=after, ended_offset=offset, ended_at_ms=at_ms)
    elif attempt.state is after:  # a duplicate, or a contradicting outcome that loses, changes nothing
        ended = attempt
    elif after is ATTEMPT_SUCCEEDED and _may_have_missed(step, contract):
        ended = replace(attempt, state=after, ended_offset=offset, ended_at_ms=at_ms)
    else:
        ended = replace(attempt, state=after)
    if (
        ended.state is ATTEMPT_UNKNOWN
        and not ended.accepted
        and (_is_accepted(event) or (is_first_end and _may_be_accepted(contract)))
    ):
        ended = replace(ended, accepted=True)
    if ended.state is _FAILED and ended is not attempt:
        # A failure contradicts a reported success only if the agent never saw it. `absent` records that case.
        ended = replace(ended, absent=LATE in event.attributes or (ended.absent and not is_first_end))
    if ended.repeats:
        ended = _with_effect(ended, contract)
    given_up = ended.state is _NOT_EXECUTED and ended is not attempt
    if given_up and event.writer is _COMPENSATOR and attempt is not None:
        resends = max(0, step.reconciliation.resends - 1)  # as with RELEASED, nothing was sent, so it does not count
        if is_permanent_refusal(event):  # added, so that another open re-send cannot give a try back when it ends
            resends += RESENDS_MAX
            # The incident that quotes the refusal may open much later.
            refusal = "" if event.error is None else truncate_text(event.error.message.removesuffix("."))
            changes["inquiry"] = replace(step.inquiry, resend_refusal=refusal)
        changes["reconciliation"] = replace(step.reconciliation, resends=resends)
    step = _put(step, index, ended, changes)
    if contradiction:
        reason = f"attempt {event.attempt} ended twice: {attempt.state if attempt else ''} and {event.status.value}"
        step = with_incident(step, "contradiction", reason, offset, at_ms)
    return step


def _may_have_missed(step: Step, contract: Contract | None) -> bool:
    """Whether the undo may have missed an effect that is only now reported.

    That is so if the undo found nothing, or if it is naturally idempotent and so reports UNDONE even when there is no
    effect. Either kind can safely run again.
    """
    undo = step.undo
    if undo is None or undo.state is UNDO_NOTHING:
        return undo is not None
    if contract is None or contract.undo is None or contract.undo.idempotency is not Idempotency.NATURAL:
        return False
    may_be_new = contract.call.idempotency is Idempotency.NATURAL or call_status(step) is not PRESENT
    has_run = bool(undo.started) and undo.state in (UNDO_OPEN, UNDONE)
    return has_run and may_be_new and contract.restores != COMPARE


def _with_effect(ended: Attempt, contract: Contract | None) -> Attempt:
    """Return an ended attempt, clearing `repeats` if it was sent without approval to a non-idempotent service.

    Such a send has an effect of its own.
    """
    sent = ended.repeats and ended.state in (ATTEMPT_SUCCEEDED, ATTEMPT_UNKNOWN)
    if not sent or contract is None or contract.call.idempotency is not Idempotency.NEITHER:
        return ended
    return replace(ended, repeats=False)


def _find(step: Step, name: str) -> tuple[int | None, Attempt | None]:
    for index, attempt in enumerate(step.attempts):
        if attempt.name == name:
            return index, attempt
    return None, None


def _put(step: Step, index: int | None, attempt: Attempt | None, changes: dict[str, Any] | None = None) -> Step:
    """Return the step with `changes` applied and `attempt` stored at `index`, or appended if `index` is None.

    Attempts are compared by identity. If nothing changes, the same step object is returned.
    """
    before = step.attempts
    changes = {} if changes is None else changes
    if attempt is not None:
        if index is None:
            changes["attempts"] = (*before, attempt)
        elif before[index] is not attempt:
            changes["attempts"] = (*before[:index], attempt, *before[index + 1 :])
    return replace(step, **changes) if changes else step
