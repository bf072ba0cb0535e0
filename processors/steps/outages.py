"""Outlast a service's outage, instead of handing each waiting step to an operator.

Suppose that a payment service is down for an hour. A refund would use up its ten attempts in four minutes, and a probe
its five even sooner. So a failure that the compensator marks as `UNAVAILABLE` is *excused*: it lengthens the backoff,
but does not count against the limit. What was unsafe to repeat still is, and a key's lifetime, an undo's window and
`retry_within` still apply.

A step is *overdue* from the time at which it would have used up its attempts. Its tool then has a `breaker_open`
incident (`throttling.tool_outages`), which opens later by any delay that the service has asked for. A day later, its
failures count again. They always count if the contract sets `attempts`.
"""

from __future__ import annotations

from collections.abc import Mapping

from amends.processors.model.state.step import NO_OUTAGE, Step
from amends.processors.model.step_queries import find_recheck_ms, is_doubted_refusal
from amends.schemas._record import replace
from amends.schemas.attributes.undos import UNAVAILABLE
from amends.schemas.contract import Contract, ProbeTerms, UndoTerms
from amends.schemas.rules.late_requests import UNANSWERED_MAX_MS
from amends.schemas.rules.retries import OUTAGE_MAX_MS, doubled_ms, has_fixed_attempts, requested_delay_ms

RESENDS_TAKE_MS = 15_000
"""About how long a call's re-sends last without an outage."""


def after_undo_failure(
    step: Step, attributes: Mapping[str, str], contract: Contract | None, at_ms: int
) -> tuple[Step, bool]:
    """Return a step after an undo attempt that has not succeeded, and whether that failure is excused."""
    if contract is None or contract.undo is None or has_fixed_attempts(contract, contract.undo):
        return step, False
    step = _note_answer(step, attributes, _total_backoff_ms(contract.undo), at_ms)
    return step, _is_excused(step, at_ms)


def after_probe(step: Step, attributes: Mapping[str, str], contract: Contract | None, at_ms: int) -> Step:
    """Return a step whose probe or recheck has just been answered."""
    if find_recheck_ms(step):
        return _note_answer(step, attributes, UNANSWERED_MAX_MS, at_ms)
    if is_doubted_refusal(step):
        # Its check is over. Even one that has expired counts as an answer, so that the checks behind it can end too.
        return end_outage(step)
    if contract is None or contract.probe is None or has_fixed_attempts(contract, contract.probe):
        return end_outage(step)
    step = _note_answer(step, attributes, _total_backoff_ms(contract.probe), at_ms)
    if not _is_excused(step, at_ms):
        return step
    probes_before = min(step.reconciliation.probes, step.reconciliation.probes_before + 1)
    return step.with_reconciliation(probes_before=probes_before).with_outage(excused=step.outage.excused + 1)


def after_resend(step: Step, attributes: Mapping[str, str], at_ms: int) -> Step:
    """Return a step whose re-send has just ended."""
    if UNAVAILABLE not in attributes:
        return step.with_outage(overdue_at_ms=0)  # the earlier ones stay excused
    step = _note_answer(step, attributes, RESENDS_TAKE_MS, at_ms)
    return step.with_outage(excused=step.outage.excused + 1) if _is_excused(step, at_ms) else step


def end_outage(step: Step) -> Step:
    """Return a step whose service has answered, or whose limits an operator has reset."""
    return replace(step, outage=NO_OUTAGE) if step.outage.overdue_at_ms else step


def _note_answer(step: Step, attributes: Mapping[str, str], overdue_after_ms: int, at_ms: int) -> Step:
    if UNAVAILABLE not in attributes:
        return end_outage(step)
    overdue_at_ms = step.outage.overdue_at_ms or at_ms + overdue_after_ms
    return step.with_outage(overdue_at_ms=overdue_at_ms, requested_wait_ms=requested_delay_ms(attributes))


def _is_excused(step: Step, at_ms: int) -> bool:
    return step.outage.overdue_at_ms > 0 and at_ms < step.outage.overdue_at_ms + OUTAGE_MAX_MS


def _total_backoff_ms(terms: UndoTerms | ProbeTerms) -> int:
    return sum(doubled_ms(terms.backoff_ms, number, terms.backoff_cap_ms) for number in range(terms.attempts_max - 1))
