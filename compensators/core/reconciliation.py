"""Reconcile a step whose outcome is unknown, by probing the service or re-sending the call. No I/O.

A probe needs no claim and changes nothing. Its answer is a `Resolution` that lists the attempts it applies to.

A re-send is an ordinary attempt of the step: write STARTED, check the ledger, check the clock, call, and write the
outcome. Its attempt id is unique to this delivery, so any obstacle simply ends it as NOT_EXECUTED. Repeating the call
is safe because the service takes an idempotency key or is naturally idempotent.
"""

from __future__ import annotations

from dataclasses import replace

from msgspec import structs

from amends.compensators.core.effects import (
    AskProbe,
    CallAnswer,
    CallForward,
    Deferred,
    NotBegun,
    NotDeployed,
    ProbeAnswer,
    ReadClock,
    Refused,
    Report,
    Setback,
    Steps,
    Succeeded,
    Uncertain,
    Unreadable,
    Unwritten,
    Write,
    Written,
    half_lease_elapsed,
    is_key_expired,
    read_back,
    wait_attributes,
    write_until_acked,
)
from amends.compensators.core.ownership import find_resend_obstacle
from amends.schemas.attributes.chats import PROBE_FIRST
from amends.schemas.attributes.undos import AFTER_REFUSAL, AFTER_UNDO, DOUBTED, HAS_KEY, IN_ORDER, UNAVAILABLE
from amends.schemas.commands import ProbeCommand, ResendCommand
from amends.schemas.facts import CHANGED_SINCE, Decision, Failure, Origin, Party, Resolution, StepEvent, StepStatus
from amends.schemas.rules.data_flow import RULES, ids_recorded
from amends.schemas.rules.record_names import declared_ids

_OF_BOTH_COMMANDS = set(ProbeCommand.__struct_fields__) & set(ResendCommand.__struct_fields__)


def decide_probe(command: ProbeCommand, by: str) -> Steps[Report]:
    """Ask the service whether the command's attempts took effect, and write the answer to the ledger."""
    answer: ProbeAnswer = yield AskProbe(command)
    shows_key = answer.origin is Origin.OWN and answer.attributes.get(HAS_KEY) == "true"
    if DOUBTED in command.attributes and answer.decision is Decision.PRESENT and not shows_key:
        # This may be the object with which the call was in conflict. A resumed agent must not get it as its result.
        answer = ProbeAnswer(Decision.ABSENT, "what was found does not show the refused call's key")
    if DOUBTED in command.attributes and answer.decision is Decision.PRESENT:
        answer = structs.replace(answer, attributes={**answer.attributes, AFTER_REFUSAL: "true"})
    if AFTER_UNDO in command.attributes:
        if answer.decision is Decision.PRESENT:  # no reader may take this for evidence about the call
            answer = ProbeAnswer(Decision.UNKNOWN, answer.evidence, error=Failure(CHANGED_SINCE, "the effect is there"))
        answer = structs.replace(answer, attributes={**answer.attributes, AFTER_UNDO: "true"})
    if answer.decision is Decision.PRESENT and answer.attributes.get(HAS_KEY) == "false":
        answer = structs.replace(answer, attributes={**answer.attributes, IN_ORDER: "true"})
    resolution = Resolution(
        workflow_id=command.workflow_id,
        decision=answer.decision,
        writer=Party.COMPENSATOR,
        by=by,
        step_id=command.step_id,
        workflow_offset=command.workflow_offset,
        attempts=command.attempts,
        probe_number=command.number,
        evidence=answer.evidence,
        output_payload=answer.output_payload,
        undo_arguments=answer.undo_arguments,
        external_resource_ids=answer.external_resource_ids,
        error=answer.error,
        traceparent=command.traceparent,
        attributes={**answer.attributes, **wait_attributes(answer)},
        data_flow=RULES if answer.output_payload is not None else 0,
        makes=_made(answer),
        written=answer.written,
        origin=answer.origin,
        generated_id=answer.generated_id,
    )
    yield from write_until_acked((resolution,))
    return Report(((command.tool_name, f"probe {answer.decision.value}"),))


def decide_resend(command: ResendCommand, attempt: str, by: str) -> Steps[Report]:
    """Re-send the step's call with its original idempotency key, under the attempt id `attempt`."""
    started = StepEvent(
        workflow_id=command.workflow_id,
        step_id=command.step_id,
        attempt=attempt,
        epoch=command.epoch,
        status=StepStatus.STARTED,
        tool_name=command.tool_name,
        tool_version=command.tool_version,
        agent_id=by,
        workflow_offset=command.workflow_offset,
        writer=Party.COMPENSATOR,
        lease_ms=command.lease_ms,
        traceparent=command.traceparent,
    )
    is_gone = PROBE_FIRST in command.attributes and (yield from _is_gone(command))
    started_at_ms: int = yield ReadClock()
    acks: tuple[Written | Unwritten, ...] = yield Write((started,))
    match acks[0]:
        case Written() if is_gone:
            outcome = _not_executed(started, "its probe no longer finds the call")
        case Written(offset=own_offset):
            outcome = yield from _send(command, started, own_offset, started_at_ms)
        case Unwritten(certain=True):
            return Report(((command.tool_name, "not started"),))
        case Unwritten():
            # The call was not sent. If STARTED did reach the ledger, leaving the attempt open would hide that.
            outcome = _not_executed(started, "STARTED was not acknowledged")
    yield from write_until_acked((outcome,))
    return Report(((command.tool_name, f"resend {outcome.status.value}"),))


def _is_gone(command: ResendCommand) -> Steps[bool]:
    """Probe a cut-off call again. If its user has deleted the half-made order meanwhile, a re-send would restore it."""
    kind, _, handler = command.attributes[PROBE_FIRST].partition(" ")
    shared = {name: getattr(command, name) for name in _OF_BOTH_COMMANDS}
    answer: ProbeAnswer = yield AskProbe(ProbeCommand(**shared, handler=handler, kind=kind))
    return answer.decision is Decision.ABSENT


def _send(command: ResendCommand, started: StepEvent, own_offset: int, started_at_ms: int) -> Steps[StepEvent]:
    events = yield from read_back(command.as_of, [own_offset], started.attempt)
    if isinstance(events, Unreadable):
        return _not_executed(started, events.reason)
    obstacle = find_resend_obstacle(command, started.attempt, own_offset, events)
    if obstacle is not None:
        return _not_executed(started, obstacle)
    now_ms: int = yield ReadClock()
    if half_lease_elapsed(started_at_ms, now_ms, command.lease_ms):
        return _not_executed(started, "half the lease had passed before the call could be sent")
    if (yield from is_key_expired(command.not_after_ms)):
        return _not_executed(started, "too late: the call's idempotency key is expiring, or its undo window is closing")
    gone_ms = now_ms - started_at_ms
    begin_within_ms = (command.lease_ms + 1) // 2 - gone_ms
    answer: CallAnswer = yield CallForward(command, begin_within_ms, command.lease_ms - gone_ms, started.attempt)
    outcome = _as_event(started, answer)
    if isinstance(answer, Setback) and answer.is_unavailable:
        return replace(outcome, attributes={UNAVAILABLE: "true"})
    return outcome


def _not_executed(started: StepEvent, reason: str) -> StepEvent:
    return replace(started, status=StepStatus.NOT_EXECUTED, error=Failure("amends.NotSent", reason))


def _as_event(started: StepEvent, answer: CallAnswer) -> StepEvent:
    match answer:
        case Succeeded():
            return replace(
                started,
                status=StepStatus.SUCCEEDED,
                output_payload=answer.output_payload,
                undo_arguments=answer.undo_arguments,
                external_resource_ids=answer.external_resource_ids,
                data_flow=RULES if answer.output_payload is not None else 0,
                makes=_made(answer),
                origin=answer.origin,
                generated_id=answer.generated_id,
            )
        case Refused():
            return replace(started, status=StepStatus.FAILED, error=answer.error)
        case Uncertain(taken=Succeeded() as taken):  # accepted for later; a probe needs the ids in the response
            return replace(_as_event(started, taken), status=StepStatus.UNKNOWN, error=answer.error)
        case Uncertain():
            return replace(started, status=StepStatus.UNKNOWN, error=answer.error)
        case NotDeployed():
            return replace(started, status=StepStatus.NOT_EXECUTED, error=answer.error)
        case NotBegun() | Deferred():
            return _not_executed(started, answer.reason)


def _made(answer: ProbeAnswer | Succeeded) -> tuple[str, ...]:
    """Return digests of the ids that the call produced, which later steps may depend on."""
    if answer.output_payload is None:
        return ()
    return ids_recorded(answer.output_payload, declared_ids(answer.external_resource_ids))
