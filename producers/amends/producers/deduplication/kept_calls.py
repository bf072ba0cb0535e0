"""Decide whether a job's retry can continue over the calls that its earlier tries have left in effect.

A kept call must never be made twice. If the retry could not go on without that risk, it *diverges*: its calls are
rejected, the run is rolled back, and the next try starts afresh.

    The retry                                                   The kept charge
    repeats it                                                  is replayed, or sent again under its first key
    repeats it, and neither is possible                         diverges
    skips it, having read that the order is paid                stays
    charges with other arguments, such as a new timestamp       diverges
    charges for other `resources`, or under its own id or key   stays, because that is other work

A call that sets a value is like SQL: the retry may set another, as it does to move its cursor on. If a try has set a
status to "active" and then to "failed", a replay of "active" would be untrue, so such a value is set again.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable, Sequence

from amends.producers.deduplication.known_steps import KnownStep, is_key_expired
from amends.producers.model.effects import Admit, Diverged, NotMade, Pending, Recorded
from amends.schemas.contract import Contract, Idempotency, find_reads, is_restorable
from amends.schemas.facts import StepEvent, StepStatus
from amends.schemas.rules.data_flow import RECORD
from amends.tools.arguments.expressions import MISSING

_OTHER_ARGUMENTS = "{} was called with other arguments before. Other work needs other `resources`, or a `call_id`"
_REVERTED = "the job has itself undone its call of {}. Leave that clean-up to amends"
_NO_RESULT = "the result of {} cannot be rebuilt. Return plain data or annotate its type, or give the tool a key"
_UNKNOWN = "the outcome of {} is unknown, and it cannot be sent again. Give the tool a key or a probe"
_AMBIGUOUS = "it has skipped calls, so it is unclear which call of {} it has repeated. Give each call a `call_id`"


class KeptCalls:
    """The kept calls of one try. Not thread-safe: the caller holds the scope's lock.

    Attributes:
        divergence: Why the try cannot continue, or "". It stays set, because the job may catch the error.
    """

    def __init__(self, steps: Iterable[KnownStep], events: Sequence[StepEvent]) -> None:
        self.divergence = ""
        self._unrepeated = {step.step_id: step for step in steps}
        self.step_ids = frozenset(self._unrepeated)
        self._equal_calls = Counter(step.call_digest for step in self._unrepeated.values())
        self._by_tool = Counter(step.tool_name for step in self._unrepeated.values())
        self._by_resources = Counter((step.tool_name, step.touches) for step in self._unrepeated.values())
        self._by_key = {(each.tool_name, each.key): each.call_digest for each in self._unrepeated.values() if each.key}
        overwrites = {each.step_id for each in events if each.captured is not None}
        self._writes = Counter(  # with those of this try
            _name_value(step.tool_name, step.touches, step.step_id in overwrites) for step in self._unrepeated.values()
        )
        refused = {each.step_id for each in events if each.status is StepStatus.FAILED}
        self._refused_calls = {each.call_digest for each in events if each.step_id in refused}
        self._alternatives: list[Admit] = []  # calls that an earlier try may have replaced with another
        self._ambiguous_tool = ""

    def must_set_again(self, call: Admit, step: KnownStep) -> bool:
        """Return whether the call repeats a kept step whose value may have been overwritten since."""
        value = _name_value(step.tool_name, step.touches, call.contract.captures)
        return step.present and step.step_id in self.step_ids and _sets_value(call) and self._writes[value] > 1

    def decide(
        self, call: Admit, step: KnownStep | None, known: NotMade | None, wall_ms: int, *, is_reverted: bool
    ) -> NotMade | None:
        """Return what a call gets instead of being sent, or None to send it.

        Args:
            step: The step that the call matches.
            known: What a resumed agent would get.
            is_reverted: The job has called the undo of that step itself.
        """
        tool_name = call.contract.tool_name
        is_distinct = call.call_id or call.is_key_shared or _sets_value(call)
        problem = ""
        if not is_distinct and (call.call_digest in self._refused_calls or is_restorable(call.contract)):
            self._alternatives.append(call)
        if self._by_key.get((tool_name, call.own_key or ""), call.call_digest) != call.call_digest:
            problem = _OTHER_ARGUMENTS  # the service would refuse it, or replay the earlier request
        elif step is None:
            self._writes[_name_value(tool_name, call.touches, call.contract.captures)] += 1
            problem = "" if is_distinct or not self._has_rival(call) else _OTHER_ARGUMENTS
        elif step.step_id in self.step_ids:
            if self._unrepeated.pop(step.step_id, None):
                self._by_tool[tool_name] -= 1
                self._by_resources[tool_name, step.touches] -= 1
            if self._equal_calls[step.call_digest] > 1 and not is_distinct:
                self._ambiguous_tool = tool_name
            if is_reverted:
                problem = _REVERTED
            elif self.must_set_again(call, step):
                known = None
                step.payload = None  # otherwise `admit_again` would replay it
            elif isinstance(known, Pending) and not step.here:
                problem = _UNKNOWN
            elif isinstance(known, Recorded) and known.payload is None and _needs_result(call):
                known = None
                problem = "" if _can_fetch_result(call.contract, step, wall_ms) else _NO_RESULT
        elif not is_distinct:
            self._alternatives.append(call)
        self.divergence = self.divergence or problem.format(tool_name)
        return Diverged(self.divergence) if self.divergence else known

    def finish(self) -> None:
        """Check a try that is about to succeed. Only now is it known which calls it has skipped.

        Suppose that the first try paid with a second card, because the first was refused. If the retry has paid with
        the first, the order is paid twice. Or a batch counts each item with an equal call. A retry that has skipped
        some items has then got their recorded calls in place of new ones.
        """
        if doubled := next(filter(self._has_rival, self._alternatives), None):
            self.divergence = _OTHER_ARGUMENTS.format(doubled.contract.tool_name)
        elif self._ambiguous_tool and self._unrepeated:
            self.divergence = _AMBIGUOUS.format(self._ambiguous_tool)

    def _has_rival(self, call: Admit) -> bool:
        """Whether a kept call that this try has not repeated may be the same work."""
        tool_name = call.contract.tool_name
        if not call.touches:
            return self._by_tool[tool_name] > 0
        return self._by_resources[tool_name, call.touches] + self._by_resources[tool_name, ()] > 0


def _name_value(tool_name: str, touches: tuple[str, ...], captures: bool) -> tuple[str, ...]:
    """Name what a call writes. All tools that overwrite one resource may write the same value."""
    return touches if touches and captures else (tool_name, *touches)


def _sets_value(call: Admit) -> bool:
    """Whether the call is declared to set a value. A before-image does not say so, as the call may add to it."""
    contract = call.contract
    if contract.tool_name.endswith((".update", ".replace")) and any(key.startswith(RECORD) for key in call.touches):
        return True  # of a REST resource
    reads = find_reads(contract, contract.writes)
    is_absolute = bool(contract.writes) and not (reads.output or reads.captured)
    return is_absolute or contract.call.idempotency is Idempotency.NATURAL


def _needs_result(call: Admit) -> bool:
    return call.rebuild is None or call.rebuild(None) is MISSING


def _can_fetch_result(contract: Contract, step: KnownStep, wall_ms: int) -> bool:
    has_key = contract.call.idempotency is Idempotency.KEY and not is_key_expired(contract.call, step, wall_ms)
    return has_key and not contract.captures  # a second before-image would need a new step, and so a new key
