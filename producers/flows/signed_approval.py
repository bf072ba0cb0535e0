"""Confirm an approval against the signed decisions in the ledger, when signing is on. No I/O.

A status record is not signed, and neither are the snapshots and steps from which the processor derives it. The agent
therefore makes an approved call only after it has seen the operator's own decision. The ledger client has already
removed the decisions that have no valid signature.
"""

from __future__ import annotations

from collections.abc import Generator
from typing import Any

from amends.producers.model import error_messages
from amends.producers.model.effects import Admitted, Effect, Instant, ReadClock, ReadHistory, ReadStatus, Withdraw
from amends.producers.model.ledger import OLDEST, History, HistoryGone
from amends.schemas.contract import Contract
from amends.schemas.facts import Decision, LedgerEvent, Resolution, StepEvent, StepStatus
from amends.schemas.keys import digest
from amends.schemas.payload.codec import decode_payload
from amends.schemas.rules.amounts import money_of
from amends.schemas.rules.data_flow import canonical_call
from amends.schemas.rules.incident_decisions import is_same_person
from amends.schemas.signing.decisions import deciding_operator

NOT_SIGNED = (
    "the ledger has no valid signed approval for this call. Either its approval is forged, or this agent's "
    "AMENDS_SIGNING__TRUST_FILE is out of date"
)
MISSTATED = "a request for this approval showed the operator another tool, other arguments or another amount"


def confirm_approval(
    started: StepEvent, contract: Contract, admitted: Admitted, subject: str
) -> Generator[Effect, Any]:
    """Return if the ledger holds the approval of the call that `started` describes. Otherwise withdraw the attempt.

    Raises:
        NotApproved: It holds none, or the operator was shown something else.
        LedgerUnavailable: It cannot be read.
    """
    try:
        to_offset = (yield ReadStatus()).folded_to
        try:
            history: History = yield ReadHistory(started.workflow_offset, to_offset)
        except HistoryGone:  # the run is older than the ledger's retention
            history = yield ReadHistory(OLDEST, to_offset)
        now: Instant = yield ReadClock()
        needed = 2 if Decision.APPROVE.value in contract.second_person else 1
        if len(find_approvers(started, history, now.wall_ms, is_resend=admitted.again)) < needed:
            raise error_messages.approval_not_accepted(subject, admitted.step_id, NOT_SIGNED)
        if not admitted.again and any(is_misstated(event, started) for _, event in history):
            raise error_messages.approval_not_accepted(subject, admitted.step_id, MISSTATED)
    except GeneratorExit:
        raise
    except BaseException:
        yield Withdraw(admitted)
        raise


def find_approvers(started: StepEvent, history: History, now_ms: int, *, is_resend: bool) -> set[str]:
    """Return the operators whose approval covers a call. A re-send stays covered after an expiry or a rollback."""
    terms = started.approval
    assert terms is not None
    call = started.workflow_offset, started.step_id, terms.argument_digest
    decisions = [
        event
        for _, event in history
        if isinstance(event, Resolution) and (event.workflow_offset, event.step_id, event.argument_digest) == call
    ]
    approvals = [event for event in decisions if event.decision is Decision.APPROVE]
    if not is_resend:
        rejected = {event.version for event in decisions if event.decision is Decision.REJECT}
        approvals = [
            event for event in approvals if event.step_epoch == started.epoch and event.version not in rejected
        ]
        # Under the two-person rule, the second approval sets the expiry.
        valid = {event.version for event in approvals if (event.expires_at_ms or 0) > now_ms}
        approvals = [event for event in approvals if event.version in valid]
    people = {deciding_operator(event).strip().casefold() for event in approvals}
    return {person for person in people if not is_same_person(person, terms.requested_by)}


def is_misstated(request: LedgerEvent, started: StepEvent) -> bool:
    """Return whether an event requests approval under this call's digest, but describes a different call.

    The operator reads the request's arguments and signs its digest, and a forged request can make the two disagree.
    """
    if not isinstance(request, StepEvent) or request.status is not StepStatus.REQUESTED or request.approval is None:
        return False
    assert started.approval is not None
    wanted = started.approval.argument_digest
    if (request.step_id, request.approval.argument_digest) != (started.step_id, wanted):
        return False
    if request.tool_name != started.tool_name or money_of(request.attributes) not in (
        None,
        money_of(started.attributes),
    ):
        return True
    return request.input_payload != started.input_payload and _shown_digest(request) not in (
        wanted,
        _shown_digest(started),
    )


def _shown_digest(event: StepEvent) -> str:
    try:
        return digest(canonical_call(event.tool_name, decode_payload(event.input_payload or b"")).encode())
    except (ValueError, TypeError, AttributeError):  # the payload is not an object of arguments
        return ""
