"""Tracks which calls of a workflow gave their caller a result, so that the others can be abandoned.

Only the agent knows this: a repeated call that is answered from the record leaves no step event in the ledger.

An intercepted request is not abandoned if the program handled its error, which means that the block, tool or activity
that made it returned normally. Whatever became of such a request, the success stands and nothing is undone. The
same applies to a call that its tool interrupted to pause the run.
"""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import dataclass, field
from enum import Enum

from amends.producers.model.effects import StatusView
from amends.producers.model.savepoints import LedgerPosition, is_rolled_back
from amends.schemas.attributes.calls import ABANDONED, KEPT, LATE
from amends.schemas.contract import Effect
from amends.schemas.facts import (
    ACCEPTED,
    INTERRUPTED,
    NOT_AWAITED,
    Decision,
    LedgerEvent,
    Party,
    Resolution,
    StepEvent,
    StepStatus,
    WorkflowEvent,
    WorkflowStatus,
)
from amends.schemas.rules.abandoned_calls import Finding, steps_in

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


class Tracking(Enum):
    """Which calls are tracked, and which errors of requests count as handled."""

    REQUESTS = "requests"  # only requests, and all their errors are handled: an ordinary block
    UNLESS_ABANDONED = "unless_abandoned"  # handled, unless the call is abandoned: a protected agent
    IF_REPORTED = "if_reported"  # handled, if the code that made the call has reported that: an activity
    NEVER_HANDLED = "never_handled"  # a block with `undo_abandoned=True`


@dataclass(slots=True)
class _Call:
    tool_name: str
    call_id: str
    call_digest: str
    effect: Effect
    attempts: dict[str, StepStatus] = field(default_factory=dict[str, StepStatus])
    positions: dict[str, LedgerPosition] = field(default_factory=dict[str, LedgerPosition])
    awaited: set[str] = field(default_factory=set[str])  # attempts that a caller in this scope is waiting for
    answers: set[str] = field(default_factory=set[str])  # attempts whose result a caller received
    unheard: set[str] = field(default_factory=set[str])  # attempts whose caller had stopped waiting
    absent: set[str] = field(default_factory=set[str])
    interrupted: set[str] = field(default_factory=set[str])  # attempts that ended because the tool paused the run
    is_present: bool = False
    is_kept: bool = False
    is_request: bool = False
    looks_successful: bool = False  # its caller got a response that it may rely on, although the outcome is unknown
    is_handled: bool = False  # some scope has reported that it handled the request's error
    is_abandoned: bool = False
    is_met: bool = False  # this scope has sent the request, or was told that it is pending
    is_dismissed: bool = False  # this scope has since handled its error, so it does not wait for the outcome

    @property
    def is_answered(self) -> bool:
        return self.is_kept or bool(self.answers - self.unheard)

    @property
    def is_awaited(self) -> bool:
        return bool(self.awaited - self.unheard)

    @property
    def was_refused(self) -> bool:
        """Whether the agent saw every attempt fail without effect."""
        return not (self.is_present or self.unheard or any(s not in _WITHOUT_EFFECT for s in self.attempts.values()))

    @property
    def is_unanswered(self) -> bool:
        return not self.is_answered and not self.is_awaited and not self.was_refused

    @property
    def is_only_interrupted(self) -> bool:
        """Whether the only attempts that may have taken effect are interrupted ones."""
        others = (status for attempt, status in self.attempts.items() if attempt not in self.interrupted)
        return bool(self.interrupted) and not self.is_abandoned and all(s in _WITHOUT_EFFECT for s in others)

    @property
    def took_effect(self) -> bool | None:
        if self.is_present:
            return True
        return None if any(s in _UNSURE and a not in self.absent for a, s in self.attempts.items()) else False


class CallResults:
    """The results of one workflow's calls. Not thread-safe: the caller holds the scope's lock."""

    def __init__(self, tracking: Tracking = Tracking.NEVER_HANDLED) -> None:
        self._tracking = tracking
        self._calls: dict[str, _Call] = {}

    def note(self, event: StepEvent, *, here: bool) -> None:
        """Record a step event that this scope (`here`) or another one wrote."""
        call = self._calls.get(event.step_id)
        attempt = event.attempt
        if event.status is StepStatus.STARTED:
            if call is None:
                if self._tracking is Tracking.REQUESTS and not event.is_request:
                    return
                call = _Call(event.tool_name, event.call_id, event.call_digest, event.side_effect_classification)
                call.is_request = event.is_request
                self._calls[event.step_id] = call
            call.attempts.setdefault(attempt, event.status)
            if here:
                call.awaited.add(attempt)
                self.meet(event.step_id)
        elif call is not None and event.status not in (StepStatus.HEARTBEAT, StepStatus.REQUESTED):
            call.awaited.discard(attempt)
            call.is_present |= event.status is StepStatus.SUCCEEDED
            if call.attempts.get(attempt, StepStatus.STARTED) in _UNSURE:
                call.attempts[attempt] = event.status
            if event.error is not None and event.error.type == INTERRUPTED:
                call.interrupted.add(attempt)
            if LATE in event.attributes:
                call.unheard.add(attempt)
            elif event.writer is Party.AGENT and _is_result(event):
                call.answers.add(attempt)
            elif event.writer is Party.AGENT:
                call.looks_successful = event.looks_successful
            if self._tracking is Tracking.REQUESTS and (call.is_answered or call.was_refused):
                del self._calls[event.step_id]  # to limit memory in long runs

    def meet(self, step_id: str) -> None:
        """Note that this scope makes a call, or is told that an earlier attempt of it is pending."""
        if (call := self._calls.get(step_id)) is not None:
            call.is_met = True
            call.is_dismissed = False

    def record_position(self, event: StepEvent, offset: int) -> None:
        """Record the offset of an attempt's STARTED."""
        if (call := self._calls.get(event.step_id)) is not None:
            call.positions.setdefault(event.attempt, LedgerPosition(event.epoch, offset))

    def remember(self, history: Iterable[tuple[int, LedgerEvent]]) -> None:
        """Add the events that others wrote, in ledger order."""
        for offset, event in history:
            if isinstance(event, StepEvent):
                self.note(event, here=False)
                if event.status is StepStatus.STARTED:
                    self.record_position(event, offset)
            elif isinstance(event, Resolution) and (call := self._calls.get(event.step_id or "")) is not None:
                call.is_present |= event.decision is Decision.PRESENT
                if event.decision in (Decision.ABSENT, Decision.MARK_ABSENT):
                    call.absent.update(event.attempts)
            elif isinstance(event, WorkflowEvent) and event.status is WorkflowStatus.HEARTBEAT:
                for step_id in steps_in(event.attributes, KEPT):
                    self.keep(step_id)
                for step_id in steps_in(event.attributes, ABANDONED):
                    self.abandon(step_id)
                for step_id in event.handled:
                    if (call := self._calls.get(step_id)) is not None:
                        call.is_handled = True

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
        if call is None:
            return False
        if not (call.is_kept or call.attempts.keys() - call.unheard or (call.is_request and not call.is_abandoned)):
            return False
        call.is_kept = False
        call.is_abandoned = True
        call.unheard.update(call.attempts)
        return True

    def handle(self, step_ids: Iterable[str] | None = None) -> tuple[str, ...]:
        """Note that the errors of these calls are handled, and return those that are known.

        The default is every request from which this scope got no result.
        """
        if step_ids is None:
            step_ids = [step_id for step_id, call in self._calls.items() if call.is_met and call.is_unanswered]
            step_ids = [step_id for step_id in step_ids if self._calls[step_id].is_request]
        calls = {each: call for each in step_ids if (call := self._calls.get(each)) is not None}
        for call in calls.values():
            call.is_handled = True
            call.is_dismissed = not call.looks_successful
        return tuple(calls)

    def abandoned(self, status: StatusView) -> list[str]:
        """Return the steps that gave no caller a result, except refused calls and requests with a handled error."""
        return [step_id for step_id, call in self._current(status) if call.is_unanswered and not self._is_spared(call)]

    def handled(self, status: StatusView) -> tuple[str, ...]:
        """Return the requests that may have taken effect, and from whose error the program went on."""
        return tuple(
            step_id
            for step_id, call in self._current(status)
            if call.is_unanswered and self._is_spared(call) and not call.looks_successful
        )

    def _is_spared(self, call: _Call) -> bool:
        if call.is_only_interrupted or (call.is_handled and not call.is_request and not call.is_abandoned):
            return True
        if not call.is_request or self._tracking is Tracking.NEVER_HANDLED:
            return False
        if self._tracking is Tracking.REQUESTS:
            return True
        return not call.is_abandoned and (call.is_handled or self._tracking is Tracking.UNLESS_ABANDONED)

    def unknown(self, status: StatusView) -> dict[str, int]:
        """Return the steps whose outcome is unknown and that no caller waits for, each with its first offset."""
        return {
            step_id: min((position.offset for position in call.positions.values()), default=status.workflow_offset)
            for step_id, call in self._current(status)
            if call.took_effect is None and not (call.is_awaited or call.is_dismissed or call.is_only_interrupted)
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
            is_marked = step_id not in status.spared and is_rolled_back(call.positions.values(), status.turns)
            if is_sent and not is_marked and step_id not in status.abandoned:
                yield step_id, call


def _is_result(event: StepEvent) -> bool:
    """Whether the caller received a value that it relies on. The value may only promise the effect."""
    if event.status is not StepStatus.UNKNOWN or event.error is None:
        return event.status is StepStatus.SUCCEEDED
    if event.may_repeat:
        return True
    return event.error.type == NOT_AWAITED or (event.error.type == ACCEPTED and event.output_payload is not None)
