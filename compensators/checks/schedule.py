"""Decide when a check runs next, and when its outcomes amount to a failure. No I/O.

A failure stops every gated agent that uses the tool, so one outcome is never enough. A refusal counts when it is
repeated at once. A check that gets no answer counts as failed only after it has got none for two whole intervals.
For the same time, a failure outlasts harmless outcomes, which may never end, as where AWS STS cannot be reached.
"""

from __future__ import annotations

from dataclasses import replace
from typing import NamedTuple

from amends.schemas._record import Record
from amends.schemas.undo_checks import REPORT_MS, Status

CONFIRM_MS = 2_000
RETRY_AFTER_MAX_MS = 3_600_000


class Outcome(NamedTuple):
    """What one run of a check found.

    Attributes:
        is_harmless: An `unknown` outcome that never becomes a failure, because undos may work however long it lasts.
    """

    status: Status
    reason: str = ""
    is_harmless: bool = False
    retry_after_ms: int = 0


class CheckState(Record):
    """What a compensator reports for one check, and when it runs the check again."""

    status: Status = "unknown"
    reason: str = "it has not run yet"
    due_ms: int = 0
    was_refused: bool = False  # since the last pass
    unanswered_since_ms: int | None = None
    failed_at_ms: int = 0  # the time of the last outcome that supports the failure


def after_outcome(state: CheckState, outcome: Outcome, now_ms: int, interval_ms: int) -> CheckState:
    """Return a check's state after a run."""
    if outcome.status in ("passed", "unchecked"):
        return CheckState(outcome.status, outcome.reason, now_ms + interval_ms)
    again_ms = now_ms + max(min(interval_ms, REPORT_MS), min(outcome.retry_after_ms, RETRY_AFTER_MAX_MS))
    # Agents are stopped while a check fails, so a service cannot put off the next run for longer than an interval.
    failed = CheckState("failed", state.reason, min(again_ms, now_ms + interval_ms), failed_at_ms=now_ms)
    if outcome.status == "failed":
        if state.was_refused or state.status == "failed":
            return replace(failed, reason=outcome.reason)
        return CheckState("unknown", outcome.reason, now_ms + min(interval_ms, CONFIRM_MS), was_refused=True)
    if state.status == "failed" and not outcome.is_harmless:
        return failed
    if state.status == "failed" and now_ms - state.failed_at_ms < 2 * interval_ms:
        return replace(failed, failed_at_ms=state.failed_at_ms)
    since_ms = now_ms if state.unanswered_since_ms is None else state.unanswered_since_ms
    if not outcome.is_harmless and now_ms - since_ms >= 2 * interval_ms:
        return replace(failed, reason=f"it keeps getting no answer: {outcome.reason}")
    return CheckState("unknown", outcome.reason, again_ms, state.was_refused, None if outcome.is_harmless else since_ms)
