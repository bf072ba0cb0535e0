"""Choose how to resolve a step whose outcome is UNKNOWN.

Suppose that an agent was killed while it charged a card. A refund could return money that was never taken, and doing
nothing could leave the customer charged. The processor therefore looks for evidence first.

Reconciliation begins `settle_ms` after the last attempt ended and uses the first stage that applies:

1. Probe the service.
2. Re-send the call, if it is idempotent (with the same key, if it has one).
3. Undo anyway, if the undo is naturally idempotent or compares before it restores.
4. Open an incident.

Stages 2 and 3 apply only to steps marked for compensation. A call that is known to have taken effect (PRESENT) is also
probed, and then re-sent, if its undo needs an output that was lost or lacks an id.

A request that the service accepted for later (HTTP 202) is probed with backoff until the service's deadline, whatever
the probe limit. If such a service takes a key, a call whose response was lost is re-sent without waiting for that
deadline. If the re-send gets no response either, stages 3 and 4 do wait for it.

While the service is unavailable, probes and re-sends do not count against their limits (see `outages`).

These calls are never re-sent:

- An irreversible call.
- A call that is not idempotent, whose key has expired, that has no undo, or whose contract has `NO_RESEND`.
- A call whose undo compares before it restores. The re-send could overwrite a newer value, and the comparison already
  shows whether there is anything to undo.
- A call in or after the last quarter of its undo window, because the re-send itself may cause the effect. A call that
  has a key and is known to have taken effect is exempt: its re-send only retrieves the response.
- A call that has reached `RESENDS_MAX` or `ATTEMPTS_MAX`.
- A call that a compensator could not rebuild from its record (`is_permanent_refusal`). The incident quotes the reason.
  A missing tool is retried instead, because a deployment may be in progress.
"""

from __future__ import annotations

from enum import StrEnum

from amends.processors.model.state.base import NOWHERE
from amends.processors.model.state.step import PRESENT, UNKNOWN, AttemptState, CallStatus, Step
from amends.processors.model.step_queries import (
    call_status,
    first_probe_at_ms,
    last_ended_at_ms,
    may_be_done_until_ms,
    settles_at_ms,
    undo_arguments_for,
)
from amends.processors.model.undo_window import warned_at_ms
from amends.schemas._record import Record
from amends.schemas.attributes.contracts import NO_RESEND
from amends.schemas.contract import COMPARE, Contract, Effect, Idempotency
from amends.schemas.facts import Party, StepEvent, StepStatus
from amends.schemas.rules.retries import doubled_ms

RESENDS_MAX = 3
"""How many unanswered re-sends are made before the next stage."""
ATTEMPTS_MAX = 24
"""The limit on a step's attempts, including those abandoned before the call, so that reconciliation always ends."""
RESEND_BACKOFF_MAX_MS = 900_000
"""Each re-send is stored as an attempt. With this backoff, `ATTEMPTS_MAX` of them outlast about four hours."""

_PERMANENT_REFUSALS = frozenset({"CannotResend", "ArgumentsDoNotFit", "StepGone", "UnreadablePayload"})
"""The errors that the same record would cause again. A missing handler is not one: a deployment may add it."""


class ReconciliationStage(StrEnum):
    PROBE = "probe"
    RESEND = "resend"
    UNDO = "undo"
    INCIDENT = "incident"


class NextStage(Record):
    """A step's next reconciliation stage, and the earliest time for it."""

    stage: ReconciliationStage
    at_ms: int


def next_reconciliation_stage(
    step: Step, status: CallStatus, contract: Contract | None, *, marked: bool, now_ms: int
) -> NextStage:
    """Return the next reconciliation stage for a step whose outstanding effect has the status `status`."""
    settled_ms = settles_at_ms(step, contract)
    if contract is None:
        return NextStage(ReconciliationStage.INCIDENT, settled_ms)
    if status is UNKNOWN and contract.probe is not None:
        if step.inquiry.probe_at_once:
            return NextStage(ReconciliationStage.PROBE, 0)
        ask_at_ms = max(first_probe_at_ms(step, contract), _probe_again_ms(step, contract))
        has_probes_left = step.reconciliation.counted_probes < contract.probe.attempts_max
        if has_probes_left or max(ask_at_ms, now_ms) < settled_ms:  # no limit applies while the call may still land
            return NextStage(ReconciliationStage.PROBE, ask_at_ms)
    needs_undo = marked and status is PRESENT
    if needs_undo and _can_ask_for_output(step, contract):
        visible_ms = last_ended_at_ms(step) + contract.call.settle_ms
        return NextStage(ReconciliationStage.PROBE, max(visible_ms, _probe_again_ms(step, contract)))
    # After a success has gone on without the call, writing without evidence could revert the user's next request.
    may_write = marked and not (step.handling.handled and step.abandonment.undone_alone)
    may_resend = may_write or (marked and contract.call.idempotency is Idempotency.KEY)
    is_harmless_if_absent = contract.undo is not None and (
        contract.undo.idempotency is Idempotency.NATURAL or contract.restores == COMPARE
    )
    may_undo = may_write and contract.effect is not Effect.IRREVERSIBLE and undo_arguments_for(step) is not None
    may_undo_anyway = may_undo and status is UNKNOWN and is_harmless_if_absent
    resends = (
        step.reconciliation.resends if may_undo_anyway else step.reconciliation.resends - step.outage.excused
    )  # that undo can outlast the outage
    if may_resend and resends < RESENDS_MAX and can_resend(step, contract, now_ms):
        if step.chat.is_cut_off and step.present:  # its effect is visible already, and a user is waiting
            settled_ms = 0
        return NextStage(ReconciliationStage.RESEND, max(settled_ms, _resend_again_ms(step, contract)))
    if status is UNKNOWN:
        settled_ms = max(settled_ms, may_be_done_until_ms(step, contract))
    if may_undo_anyway:
        return NextStage(ReconciliationStage.UNDO, settled_ms)
    return NextStage(ReconciliationStage.INCIDENT, settled_ms)


def stage_validity_period(step: Step, contract: Contract | None, now_ms: int) -> tuple[int, int | None]:
    """Return the period around `now_ms` in which `next_reconciliation_stage` is constant for an unchanged step.

    The start is inclusive, or 0 if there is none. The end is exclusive, or None if there is none.
    """
    changes = [settles_at_ms(step, contract)]
    until_ms = None if contract is None else resent_until_ms(step, contract)
    if until_ms is not None:
        changes.append(until_ms)
    since = max((at_ms for at_ms in changes if at_ms <= now_ms), default=0)
    return since, min((at_ms for at_ms in changes if at_ms > now_ms), default=None)


def last_end_offset(step: Step) -> int:
    """Return the offset at which the step's last attempt ended. That event arms the reconciliation timer."""
    return max((attempt.ended_offset for attempt in step.attempts), default=NOWHERE)


def is_permanent_refusal(event: StepEvent) -> bool:
    """Whether a compensator reports that it did not re-send a call, and that another try would end the same way."""
    is_unsent_resend = event.status is StepStatus.NOT_EXECUTED and event.writer is Party.COMPENSATOR
    if not is_unsent_resend or event.error is None:
        return False
    return event.error.type.rpartition(".")[2] in _PERMANENT_REFUSALS


def _can_ask_for_output(step: Step, contract: Contract) -> bool:
    """Whether a probe may still supply the undo's arguments. It cannot once it has found the effect, or denied it."""
    if contract.probe is None or contract.undo is None:
        return False
    if step.present or undo_arguments_for(step) is not None:
        return False
    is_denied = any(incident.kind == "contradiction" for incident in step.incidents)
    return not is_denied and step.reconciliation.counted_probes < contract.probe.attempts_max


def can_resend(step: Step, contract: Contract, now_ms: int) -> bool:
    if contract.effect is Effect.IRREVERSIBLE or contract.undo is None:  # it could cause an effect that must stay
        return False
    if NO_RESEND in contract.attributes or contract.restores == COMPARE:
        return False
    if len(step.attempts) >= ATTEMPTS_MAX:
        return False
    until_ms = resent_until_ms(step, contract)
    return contract.call.idempotency is not Idempotency.NEITHER and (until_ms is None or now_ms < until_ms)


def resent_until_ms(step: Step, contract: Contract) -> int | None:
    """Return the time from which a call may no longer be re-sent, or None if there is no limit.

    That is when the service forgets the key, or when too little of the undo window remains to undo a new effect.
    """
    closing_ms = warned_at_ms(step, contract)
    reusable_ms = contract.call.key_reusable_ms
    if contract.call.idempotency is Idempotency.KEY and call_status(step) is PRESENT:
        closing_ms = None  # the re-send has no effect and only retrieves the response
    if contract.call.idempotency is not Idempotency.KEY or reusable_ms is None:
        return closing_ms
    forgets_ms = step.first_at_ms + reusable_ms
    return forgets_ms if closing_ms is None else min(forgets_ms, closing_ms)


def _resend_again_ms(step: Step, contract: Contract) -> int:
    """Return the earliest time for a re-send during an outage, or after one was abandoned before its call.

    An abandoned one's STARTED invalidates the commands still queued in the lane. Without a pause, each of those would
    in turn invalidate the next re-send.
    """
    if step.outage.excused and step.outage.overdue_at_ms:
        last_ms = last_ended_at_ms(step)
        return last_ms + doubled_ms(contract.call.settle_ms or 1_000, step.outage.excused - 1, RESEND_BACKOFF_MAX_MS)
    given_up = (a.ended_at_ms for a in step.attempts if a.state is AttemptState.NOT_EXECUTED)
    last = max(given_up, default=None)
    return 0 if last is None else last + contract.call.settle_ms


def _probe_again_ms(step: Step, contract: Contract) -> int:
    spent = step.reconciliation.counted_probes + step.outage.excused
    if spent == 0 or contract.probe is None:
        return (
            step.reconciliation.probed_at_ms if step.reconciliation.reply_at_ms else 0
        )  # the probe before a reply may have got a Retry-After
    return step.reconciliation.probed_at_ms + doubled_ms(
        contract.probe.backoff_ms, spent - 1, contract.probe.backoff_cap_ms
    )
