"""Recognises a call without an id as the retry of an earlier one, so that a retry layer does not repeat an effect.

A call is unanswered if it may have taken effect and its caller got no result: it raised, returned an error, timed out
or was cancelled. The next equal call is its retry, whatever has been learned since. The call stays unanswered until a
retry returns a result. A call that is still running has no retry. A model's call can be unanswered too, because it is
also matched by its arguments. If its tool allows duplicates, only an unanswered call matches (`find_retried_step`).

A retry is a new attempt of the same step, with the same key, if the service then applies it at most once. Otherwise it
is a new step that names the first one, so that the processor can report it if both took effect.
"""

from __future__ import annotations

from collections.abc import Reversible

from msgspec import Struct

from amends.producers.deduplication.equivalence import are_equivalent
from amends.producers.deduplication.known_steps import (
    MAY_HAVE_EFFECT,
    KnownStep,
    has_valid_key,
    is_key_expired,
    reaches_caller,
)
from amends.producers.model.effects import Admit
from amends.schemas.commands import Phase
from amends.schemas.contract import ALLOW, Contract, Effect, Idempotency
from amends.schemas.facts import StepEvent
from amends.schemas.rules.repeats import may_overlap
from amends.tools.runner import Unrecorded


class TriedCall(Struct, eq=False):
    """A call without an id, across its retries."""

    step: KnownStep  # the step whose key a retry reuses
    first_step_id: str
    unrecorded: Unrecorded
    number: int  # of its latest try, among all calls of the scope
    is_unanswered: bool

    def has_objects_of(self, retry: Admit) -> bool:
        """Return whether `retry` has the same unrecorded objects, or ones made anew that stand for them."""
        return self.has_equal_objects(retry) or are_equivalent(self.unrecorded, retry.unrecorded)

    def has_equal_objects(self, retry: Admit) -> bool:
        """Return whether `retry` also has the same objects, as far as the recorded arguments do not show them."""
        theirs = retry.unrecorded
        return theirs.is_like(self.unrecorded) and theirs.has_objects_of(self.unrecorded, same_id=False)

    def may_double(self, retry: Admit, step: KnownStep | None) -> bool:
        """Return whether `retry` could repeat the effect if it is sent in `step`, or in a new step if that is None."""
        if step is not None and step.step_id == self.first_step_id:
            return False
        return retry.contract.effect is not Effect.NONE and retry.contract.call.idempotency is not Idempotency.NATURAL


class Retries:
    """The running and unanswered calls of one scope. Not thread-safe: the caller holds the scope's lock."""

    def __init__(self) -> None:
        self._running: dict[str, TriedCall] = {}  # by attempt
        self._unanswered: dict[str, list[TriedCall]] = {}  # by call digest, oldest first
        self._calls = 0
        self._last_call_of: dict[str, int] = {}  # tool -> the number of its last call

    def find(self, call: Admit) -> TriedCall | None:
        """Return the call that `call` retries, preferring one with the same objects."""
        if call.call_digest not in self._unanswered or not can_be_retry(call):
            return None
        equal = [tried for tried in self._unanswered[call.call_digest] if not tried.step.marked(call.status)]
        same = [tried for tried in equal if tried.has_equal_objects(call)]
        return next(iter(same or [tried for tried in equal if tried.has_objects_of(call)] or equal), None)

    def step_for(self, tried: TriedCall, retry: Admit, wall_ms: int) -> KnownStep | None:
        """Return the step of `tried` if `retry` can be another attempt of it."""
        contract = retry.contract
        step = tried.step
        may_be_reverted = contract.undo is not None and self._was_called_since(contract.undo.agent_tool, tried)
        if may_be_reverted or not tried.has_objects_of(retry):
            return None
        if contract.call.idempotency is Idempotency.NATURAL:
            # A recorded result would not set the value again, and a later write makes the before-image stale.
            may_be_overwritten = contract.captures and self._was_called_since(contract.tool_name, tried)
            return None if step.present or may_be_overwritten else step
        has_key = contract.call.idempotency is Idempotency.KEY and not is_key_expired(contract.call, step, wall_ms)
        return step if has_key else None

    def _was_called_since(self, tool_name: str, tried: TriedCall) -> bool:
        return self._last_call_of.get(tool_name, 0) > tried.number

    def begin(self, call: Admit, step: KnownStep, attempt: str, retried: TriedCall | None, *, again: bool) -> None:
        """Note that a call is about to be sent. `again` says that `step` may already have taken effect."""
        self._calls += 1
        self._last_call_of[call.contract.tool_name] = self._calls
        if can_be_retry(call):
            first_step_id = step.step_id if retried is None else retried.first_step_id
            is_unanswered = (retried is not None and self.take(retried, call)) or again
            self._running[attempt] = TriedCall(step, first_step_id, call.unrecorded, self._calls, is_unanswered)
        elif is_matched_by_arguments(call):
            self.forget(step)
            self._running[attempt] = TriedCall(step, step.step_id, call.unrecorded, self._calls, again)

    def forget(self, step: KnownStep) -> None:
        """Stop expecting a retry of `step`, because a model's call has taken it over."""
        if others := [tried for tried in self._unanswered.pop(step.call_digest, ()) if tried.step is not step]:
            self._unanswered[step.call_digest] = others

    def take(self, tried: TriedCall, retry: Admit) -> bool:
        """Stop expecting a retry of `tried`, unless `retry` has other objects and so may be another call."""
        if not tried.has_objects_of(retry):
            return False
        equal = self._unanswered[retry.call_digest]
        equal.remove(tried)
        if not equal:
            del self._unanswered[retry.call_digest]
        return True

    def expect(self, call: Admit, step: KnownStep) -> None:
        """Expect a retry of a call that was not sent because the outcome of `step` is unknown."""
        if can_be_retry(call):
            tried = TriedCall(step, step.step_id, call.unrecorded, self._calls, is_unanswered=True)
            self._unanswered.setdefault(call.call_digest, []).append(tried)

    def note(self, event: StepEvent) -> None:
        """Note an attempt's outcome. One without effect changes nothing: an earlier attempt may have had one."""
        tried = self._running.get(event.attempt)
        if tried is not None and event.status in MAY_HAVE_EFFECT:
            tried.is_unanswered = not reaches_caller(event)

    def answered(self, attempt: str) -> None:
        """Note that an attempt's caller gets the result of another process's call."""
        self._running.pop(attempt, None)

    def end(self, attempt: str) -> None:
        """Note that an attempt's caller has stopped waiting for it."""
        tried = self._running.pop(attempt, None)
        if tried is not None and tried.is_unanswered:
            self._unanswered.setdefault(tried.step.call_digest, []).append(tried)

    def needs(self, step: KnownStep) -> bool:
        """Return whether a retry may still come for `step`."""
        equal = self._unanswered.get(step.call_digest)
        return equal is not None and any(tried.step is step for tried in equal)


def can_be_retry(call: Admit) -> bool:
    """Return whether a call is identified only by its tool and arguments."""
    return call.call_id is None and call.tool_call_id is None and not call.repeatable


def is_matched_by_arguments(call: Admit) -> bool:
    """Return whether a call is a model's, and counts as the same as an equal call with another id."""
    is_models = call.call_id is None and call.tool_call_id is not None
    return is_models and not call.repeatable and call.contract.duplicates != ALLOW


def find_retried_step(call: Admit, steps: Reversible[KnownStep]) -> KnownStep | None:
    """Return the unanswered step that a model's call retries, for a tool whose equal calls are otherwise separate."""
    contract = call.contract
    if contract.call.idempotency is Idempotency.NEITHER:
        return None
    sets_value = contract.call.idempotency is Idempotency.NATURAL or contract.effect is Effect.REVERSIBLE
    later: list[KnownStep] = []
    for step in reversed(steps):
        is_equal = step.call_digest == call.call_digest and call.unrecorded.is_like(step.unrecorded)
        if is_equal and step.is_unanswered and not step.marked(call.status):
            is_outdated = any(_may_take_back(each, step, contract, sets_value=sets_value) for each in later)
            is_value_set = sets_value and step.present
            return None if is_outdated or step.open() or is_value_set else step
        later.append(step)
    return None


def _may_take_back(later: KnownStep, step: KnownStep, contract: Contract, *, sets_value: bool) -> bool:
    """Return whether a later call may have removed a step's effect. A retry must not get a replay of it then."""
    if later.tool_name == step.tool_name:
        return sets_value and later.touches == step.touches
    if contract.undo is not None and later.tool_name == contract.undo.agent_tool:
        return True
    return later.may_destroy and may_overlap(later.touches, step.touches)


def can_fetch_result(call: Admit, step: KnownStep, wall_ms: int) -> bool:
    """Return whether a call should be sent again to get its result, because a probe confirmed it without one."""
    if not step.present or step.payload is not None:
        return False
    if step.open() or not step.unknown():
        return False
    return can_be_retry(call) and call.status.phase is Phase.RUNNING and has_valid_key(call.contract, step, wall_ms)
