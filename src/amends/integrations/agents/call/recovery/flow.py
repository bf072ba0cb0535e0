"""Decides what follows a failed tool call: a retry, an alternative tool, or an error for the model. No I/O.

Before the model sees a failure, amends can retry the call (`retries=2`) and then call other tools
(`alternatives={"book_car": ["book_taxi"]}`). The model receives one sentence about what happened.

- A call with an unknown outcome is retried only if it has a valid idempotency key or is naturally idempotent, or once a
  probe has shown that it had no effect. If a probe finds that it did take effect, the model receives its result.
- Alternatives are tried only when every attempt is known to have had no effect. An alternative gets the same arguments,
  unless you give a function that converts them: `{"book_car": {"book_taxi": convert}}`.
- The failure of an alternative that amends tried needs no recovery of its own.
- amends calls an alternative's function directly, without the framework's middleware. It leaves an alternative to the
  model if it needs an approval or injected arguments.
"""

from __future__ import annotations

from collections.abc import Generator, Iterable
from dataclasses import dataclass

from amends.common.wording import questions
from amends.integrations.agents.base.adapter import Answer, ToolCall, Verdict
from amends.integrations.agents.base.ending import CallRecord, in_brackets
from amends.integrations.agents.repeats.reworded import EarlierCallDone, EarlierCallLost, EarlierCallUnknown
from amends.integrations.agents.state.invocation import NO_RESULT, ToolInvocation, is_already_done
from amends.schemas._record import Record
from amends.schemas.contract import Effect
from amends.schemas.rules.retries import doubled_ms
from amends.tools.errors import AlreadyDone, AlreadyRunning, AmendsError, NotApproved, OutcomeUnknown

_DELAY_MAX_MS = 30_000


@dataclass(frozen=True, slots=True)
class Retry:
    """Wait, then pass the call through the framework again. The answer is the new `ToolInvocation`."""

    delay_ms: int


class Resolve(Record):
    """Wait for unknown outcomes to be resolved."""


RecoveryFlow = Generator[Retry | Resolve | ToolCall, ToolInvocation, ToolInvocation | Answer]
"""Yields a `ToolCall` to have an alternative called. Returns the invocation whose result or error the model gets."""


def find_failures(invocation: ToolInvocation) -> list[CallRecord]:
    """Return the failed attempts that recovery applies to."""
    if invocation.outcome.verdict not in (Verdict.OK, Verdict.ERROR):
        return []
    done = {each._digest for each in invocation.steps.records if each.succeeded}
    failures = (each for each in invocation.steps.records if each._digest not in done and not each._is_handled)
    return [each for each in failures if each._effect is not Effect.UNCLASSIFIED]


def recovery_flow(first: ToolInvocation, retries: int, delay_ms: int, alternatives: Iterable[ToolCall]) -> RecoveryFlow:
    """Recover the call that `first` failed to make, as far as the policy allows."""
    name = first.call.name
    last = first
    failures = find_failures(first)
    tries = 1
    others = list(alternatives)
    if isinstance(first.refusal, OutcomeUnknown):  # such as a call that was running when its process was killed
        yield Resolve()
        if any(each.took_effect is None for each in failures):
            return first
        last = yield Retry(0)
        failures = find_failures(last)
    if not retries and not others:
        return last
    while find_failures(last) and tries <= retries:
        if last.refusal is not None:  # amends has rejected the call, so there is no tool error to retry
            break
        if not last.steps.is_repeatable:  # a retry could duplicate the effect of an attempt whose outcome is unknown
            yield Resolve()
            if any(each.took_effect is None for each in failures):
                break
        last = yield Retry(doubled_ms(delay_ms, tries - 1, _DELAY_MAX_MS))
        failures = [*failures, *find_failures(last)]
        tries = tries + 1
    if not find_failures(last):
        return last
    if others and any(each.took_effect is None for each in failures):
        yield Resolve()
        if any(each.took_effect for each in failures):
            recorded: ToolInvocation = yield Retry(0)  # it is answered from the record
            return recorded
    if last.refusal is not None and tries == 1:  # an alternative must not bypass a check
        return last
    how_often = f" {tries} times" if tries > 1 else ""
    what = f"{name} failed{how_often}{in_brackets(failures[0].error)}"
    if any(each.took_effect is not False for each in failures):
        return Answer(note=questions.MAY_STILL_HAVE_ACTED.format(what), is_error=True)
    is_partly_done = any(each.succeeded for each in last.steps.records)  # an alternative could do that part again
    return (yield from _try_alternatives(what, [] if is_partly_done else others))


def _try_alternatives(what: str, calls: list[ToolCall]) -> RecoveryFlow:
    tried: list[str] = []
    for call in calls:
        other: ToolInvocation = yield call
        if other.outcome.verdict is Verdict.CONTROL:
            return other
        has_succeeded = other.outcome.verdict is Verdict.OK and other.refusal is None and not find_failures(other)
        if has_succeeded:
            return answer_of_alternative(what, other)
        if any(each.took_effect is None for each in other.steps.records):
            yield Resolve()
        if any(each.took_effect is not False for each in other.steps.records):
            return Answer(note=questions.ALTERNATIVE_MAY_HAVE_ACTED.format(what, call.name), is_error=True)
        tried.append(call.name)
    also = f", and so did {' and '.join(tried)}" if tried else ""
    return Answer(note=f"{what}{also}, with no effect.", is_error=True)


def answer_of_alternative(what: str, other: ToolInvocation) -> Answer:
    """Return what the model is told about a successful alternative. `what` says which call failed."""
    value = other.outcome.value if other.outcome.result is NO_RESULT else other.outcome.result
    return Answer(value, questions.ALTERNATIVE_SUCCEEDED.format(what, other.call.name))


def answer_to_refusal(name: str, error: AmendsError) -> Answer:
    """Return what the model is told about a call that amends did not make."""
    if isinstance(error, EarlierCallDone):
        return Answer(error.output, error.message)
    if isinstance(error, EarlierCallUnknown | EarlierCallLost):
        return Answer(note=error.message, is_error=True)
    if is_already_done(error):
        note = questions.ALREADY_DONE.format(name)
        if isinstance(error, AlreadyDone):
            return Answer(note=note, is_error=True)
        return Answer(note)
    if isinstance(error, AlreadyRunning):
        note = questions.RUNNING.format(tool=name)
    elif isinstance(error, OutcomeUnknown):
        note = questions.MADE_BEFORE.format(tool=name)
    elif isinstance(error, NotApproved):
        note = questions.NOT_APPROVED.format(tool=name, why=in_brackets(error.reason))
    else:
        note = questions.REJECTED.format(tool=name, why=in_brackets(error.message.partition(": ")[2] or error.message))
    return Answer(note=note, is_error=True)
