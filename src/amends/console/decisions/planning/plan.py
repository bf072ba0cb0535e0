"""A validated action, and how the ledger's order decides between it and another operator's. No I/O."""

from __future__ import annotations

from collections.abc import Callable, Iterable
from dataclasses import dataclass

from amends.console.decisions.incidents import Refused
from amends.console.decisions.model import Outcome
from amends.console.decisions.planning.history import Effect, RecordedDecision, RunHistory
from amends.console.views.times import format_timestamp
from amends.processors.model.state.step import Step
from amends.processors.model.state.undo import ClosedBy, UndoState
from amends.schemas.commands import Incident
from amends.schemas.facts import UNKNOWN_OFFSET, Resolution, WorkflowEvent
from amends.schemas.rules.operator_actions import action_name

UNKNOWN_COUNTS_FOR_MS = 600_000
"""How long a decision of unknown effect blocks others. The processor may have ignored it, which leaves no trace."""

NEEDS_SECOND_MESSAGE = "Recorded. It takes effect once a second operator makes the same decision."

NO_EFFECT_SUFFIX = " Your action had no effect."
"""Ends a conflict's message. It is left out where the conflict only explains a disabled action or a skipped member."""

RivalTest = Callable[[RecordedDecision], bool]


class Conflict(Refused):
    """Another decision came first, or the subject is no longer what the operator saw."""

    def __init__(self, message: str, first_by: str = "") -> None:
        super().__init__(message, late=True)
        self.first_by = first_by


class NotFound(Refused):
    """The subject of an action does not exist."""


@dataclass(frozen=True, slots=True)
class Plan:
    """The events that carry out an action, and what is needed to judge them once they are in the ledger."""

    events: tuple[Resolution | WorkflowEvent, ...]
    consequence: str  # "" for the text in the table of actions
    is_rival: RivalTest  # whether a decision is about the same subject, in the same version
    history_id: str  # the workflow id or other ledger key under which rivals are found
    workflow_offset: int = UNKNOWN_OFFSET
    incident: Incident | None = None
    version: int | None = None
    risk: str = ""
    warning: str = ""
    risk_kinds: frozenset[str] = frozenset()  # `retry_risk.py` defines them
    step: Step | None = None  # the subject, if it is a step without an incident


def find_rival(decisions: Iterable[RecordedDecision], is_rival: RivalTest, now_ms: int) -> RecordedDecision | None:
    """Return the first decision on the same subject that took effect, or recently may have."""
    return next((each for each in decisions if _counts(each, now_ms) and is_rival(each)), None)


def _counts(decision: RecordedDecision, now_ms: int) -> bool:
    if decision.effect is not Effect.UNKNOWN:
        return decision.effect is Effect.APPLIED
    is_never_ignored = isinstance(decision.event, WorkflowEvent) and decision.event.savepoint is None
    return is_never_ignored or now_ms - decision.at_ms < UNKNOWN_COUNTS_FOR_MS


def lost_to(rival: RecordedDecision) -> Conflict:
    """Return the conflict that tells an operator who acted first."""
    return Conflict(f"{_describe(rival)}.{NO_EFFECT_SUFFIX}", rival.by)


def _describe(rival: RecordedDecision) -> str:
    event = rival.event
    what = action_name(event)
    reason = f': "{event.reason[:200]}"' if event.reason else ""
    return f"{rival.by} acted first, at {format_timestamp(rival.at_ms)} UTC ({what.replace('_', '-')}{reason})"


def warn_of_attempt(step: Step | None) -> str:
    """Return a warning for an operator who stops an undo of which an attempt may have taken effect, or ""."""
    undo = None if step is None else step.undo
    if undo is None:
        return ""
    has_just_succeeded = undo.state is UndoState.UNDONE and undo.closed_by is not ClosedBy.OPERATOR
    if not (undo.doubt or undo.state is UndoState.OPEN or has_just_succeeded):
        return ""
    return "An attempt may already have undone the call. Check the service before you revert it by hand."


def judge_written(plan: Plan, history: RunHistory, offset: int, now_ms: int) -> tuple[Outcome, str, str]:
    """Return the outcome, the message and the operator who acted first, for a plan whose first event is at `offset`."""
    history = history if plan.incident is None else history.about(plan.incident)
    earlier = [each for each in history.decisions if each.offset < offset]
    effect = next((each.effect for each in history.decisions if each.offset == offset), Effect.UNKNOWN)
    rival = find_rival(earlier, plan.is_rival, now_ms)
    warning = ""
    if plan.step is not None:  # an attempt may have started since the plan was made
        warning = plan.warning or warn_of_attempt(history.step(plan.step.step_id))
    if effect is Effect.UNCONFIRMED:
        return Outcome.NEEDS_SECOND, f"{NEEDS_SECOND_MESSAGE} {warning}".strip(), ""
    if effect is Effect.APPLIED and rival is not None:
        return Outcome.WRITTEN, f"Recorded, but {_describe(rival)}, and both decisions count. Check the result.", ""
    if effect is Effect.IGNORED and rival is None:  # such as the same operator's own decision, still unconfirmed
        rival = next((e for e in reversed(earlier) if e.effect is Effect.UNCONFIRMED and plan.is_rival(e)), None)
    if rival is not None:
        return Outcome.CONFLICT, str(lost_to(rival)), rival.by
    if effect is Effect.IGNORED:
        return Outcome.CONFLICT, "The workflow moved on before your decision arrived, so it had no effect.", ""
    if plan.step is not None:
        return Outcome.WRITTEN, f"Recorded. amends starts no new undo of {plan.step.tool_name}. {warning}".strip(), ""
    return Outcome.WRITTEN, f"Recorded. {plan.consequence}", ""
