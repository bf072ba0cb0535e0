"""Tracks which calls of a workflow gave their caller a result, so that the others can be abandoned.

Only the agent knows this: a repeated call that is answered from the record leaves no step event in the ledger.
"""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import dataclass, field

from amends.producers.model.effects import StatusView
from amends.producers.model.savepoints import LedgerPosition, is_rolled_back
from amends.schemas.contract import Effect
from amends.schemas.facts import (
    ACCEPTED,
    LATE,
    NOT_AWAITED,
    Decision,
    Fact,
    Party,
    Resolution,
    StepEvent,
    StepStatus,
    WorkflowEvent,
    WorkflowStatus,
)
from amends.schemas.rules.abandoned_calls import ABANDONED, KEPT, Finding, steps_in

_WITHOUT_EFFECT = (StepStatus.FAILED, StepStatus.NOT_EXECUTED)
_UNSURE = (StepStatus.STARTED, StepStatus.UNKNOWN)


@dataclass(frozen=True, slots=True)
class CallResult:
    """What is known about one call of a workflow. Retries that share an idempotency key are one call.

    Attributes:
        step_id: The id of the call's step.
        tool_name: The tool's name.
        call_id: The caller's `call_id` or the model's `tool_call_id`, or else an id derived from the arguments.
        call_digest: A digest of the tool and its arguments, which is equal for equal calls.
        effect: The tool's effect class.
        answered: Whether the agent received the call's result, or kept the call with `keep`.
        took_effect: Whether the call took effect, or None if that is unknown.
    """

    step_id: str
    tool_name: str
    call_id: str
    call_digest: str
    effect: Effect
    answered: bool
    took_effect: bool | None


@dataclass(slots=True)
class _Call:
    tool_name: str
    call_id: str
    call_digest: str
    effect: Effect
    attempts: dict[str, StepStatus] = field(default_factory=dict[str, StepStatus])
    places: dict[str, LedgerPosition] = field(default_factory=dict[str, LedgerPosition])
    awaited: set[str] = field(default_factory=set[str])  # attempts that a caller in this scope is waiting for
    answers: set[str] = field(default_factory=set[str])  # attempts whose result a caller received
    unheard: set[str] = field(default_factory=set[str])  # attempts whose caller had stopped waiting
    absent: set[str] = field(default_factory=set[str])
    is_present: bool = False
    is_kept: bool = False

    @property
    def is_answered(self) -> bool:
        return self.is_kept or bool(self.answers - self.unheard)

    @property
    def is_awaited(self) -> bool:
        return bool(self.awaited - self.unheard)

    @property
    def took_effect(self) -> bool | None:
        if self.is_present:
            return True
        return None if any(s in _UNSURE and a not in self.absent for a, s in self.attempts.items()) else False


class CallResults:
    """The results of one workflow's calls. Not thread-safe: the caller holds the scope's lock."""

    def __init__(self) -> None:
        self._calls: dict[str, _Call] = {}

    def note(self, event: StepEvent, *, here: bool) -> None:
        """Record a step event that this scope (`here`) or another one wrote."""
        call, attempt = self._calls.get(event.step_id), event.attempt
        if event.status is StepStatus.STARTED:
            if call is None:
                call = _Call(event.tool_name, event.call_id, event.call_digest, event.side_effect_classification)
                self._calls[event.step_id] = call
            call.attempts.setdefault(attempt, event.status)
            if here:
                call.awaited.add(attempt)
        elif call is not None and event.status not in (StepStatus.HEARTBEAT, StepStatus.REQUESTED):
            call.awaited.discard(attempt)
            call.is_present |= event.status is StepStatus.SUCCEEDED
            if call.attempts.get(attempt, StepStatus.STARTED) in _UNSURE:
                call.attempts[attempt] = event.status
            if LATE in event.attributes:
                call.unheard.add(attempt)
            elif event.writer is Party.AGENT and _is_result(event):
                call.answers.add(attempt)

    def placed(self, event: StepEvent, offset: int) -> None:
        """Record the offset of an attempt's STARTED."""
        if (call := self._calls.get(event.step_id)) is not None:
            call.places.setdefault(event.attempt, LedgerPosition(event.epoch, offset))

    def remember(self, history: Iterable[tuple[int, Fact]]) -> None:
        """Add the events that others wrote, in ledger order."""
        for offset, event in history:
            if isinstance(event, StepEvent):
                self.note(event, here=False)
                if event.status is StepStatus.STARTED:
                    self.placed(event, offset)
            elif isinstance(event, Resolution) and (call := self._calls.get(event.step_id or "")) is not None:
                call.is_present |= event.decision is Decision.PRESENT
                if event.decision in (Decision.ABSENT, Decision.MARK_ABSENT):
                    call.absent.update(event.attempts)
            elif isinstance(event, WorkflowEvent) and event.status is WorkflowStatus.HEARTBEAT:
                for step_id in steps_in(event.attributes, KEPT):
                    self.keep(step_id)
                for step_id in steps_in(event.attributes, ABANDONED):
                    self.abandon(step_id)

    def knows(self, step_id: str) -> bool:
        return step_id in self._calls

    def keep(self, step_id: str) -> bool:
        """Make a call part of the success, and return whether it was not already."""
        call = self._calls.get(step_id)
        if call is None or call.is_answered:
            return False
        call.is_kept = True
        return True

    def abandon(self, step_id: str) -> bool:
        """Disregard the results of a call's attempts so far, and return whether that changes anything."""
        call = self._calls.get(step_id)
        if call is None or not (call.is_kept or call.attempts.keys() - call.unheard):
            return False
        call.is_kept = False
        call.unheard.update(call.attempts)
        return True

    def abandoned(self, status: StatusView) -> list[str]:
        """Return the steps that gave no caller a result, except those that the agent saw fail without effect."""
        return [
            step_id
            for step_id, call in self._current(status)
            if not call.is_answered
            and not call.is_awaited
            and (call.is_present or call.unheard or any(s not in _WITHOUT_EFFECT for s in call.attempts.values()))
        ]

    def unknown(self, status: StatusView) -> dict[str, int]:
        """Return the steps whose outcome is unknown and that no caller waits for, each with its first offset."""
        return {
            step_id: min((place.offset for place in call.places.values()), default=status.workflow_offset)
            for step_id, call in self._current(status)
            if call.took_effect is None and not call.is_awaited
        }

    def results(self, status: StatusView, asked: Iterable[str] = ()) -> tuple[CallResult, ...]:
        """Return every call that was sent. For the steps in `asked`, `status` has the processor's findings."""
        found = dict.fromkeys(steps_in(status.attributes, Finding.ABSENT), False)
        found |= dict.fromkeys(steps_in(status.attributes, Finding.PRESENT), True)
        found = {step_id: found[step_id] for step_id in asked if step_id in found}
        return tuple(
            CallResult(
                step_id,
                call.tool_name,
                call.call_id,
                call.call_digest,
                call.effect,
                call.is_answered,
                found.get(step_id, call.took_effect),
            )
            for step_id, call in self._current(status)
        )

    def _current(self, status: StatusView) -> Iterable[tuple[str, _Call]]:
        """Yield the calls that were sent and are not marked for compensation."""
        for step_id, call in self._calls.items():
            is_sent = any(each is not StepStatus.NOT_EXECUTED for each in call.attempts.values())
            is_marked = step_id not in status.spared and is_rolled_back(call.places.values(), status.turns)
            if is_sent and not is_marked and step_id not in status.abandoned:
                yield step_id, call


def _is_result(event: StepEvent) -> bool:
    """Whether the caller received a value that it relies on. The value may only promise the effect."""
    if event.status is not StepStatus.UNKNOWN or event.error is None:
        return event.status is StepStatus.SUCCEEDED
    return event.error.type == NOT_AWAITED or (event.error.type == ACCEPTED and event.output_payload is not None)
