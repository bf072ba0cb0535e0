"""Decide whether a job's retry can continue over the calls that its earlier tries have left in effect.

A kept call must never be made twice. If the retry could not go on without that risk, it *diverges*: its calls are
rejected, the run is rolled back, and the next try starts afresh.

    The retry                                                   The kept charge
    repeats it                                                  is replayed, or sent again under its first key
    repeats it, and neither is possible                         diverges
    skips it, having read that the order is paid                stays
    charges with other arguments, such as a new timestamp       diverges
    charges for other `resources`, or under its own id or key   stays, because that is other work

Setting a value is never a second effect, so a job may move its cursor on. If a try has set a status to "active" and
then to "failed", a replay of "active" would be untrue, so a value that was set more than once is set again.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable

from amends.producers.deduplication.known_steps import KnownStep, is_key_expired
from amends.producers.model.effects import Admit, Diverged, NotMade, Pending, Recorded
from amends.schemas.contract import Contract, Idempotency, Reads, find_reads, is_restorable
from amends.schemas.rules.data_flow import RECORD
from amends.tools.arguments.expressions import MISSING

_OTHER_ARGUMENTS = "{} was called with other arguments before. Give the tool `resources`, or each call a `call_id`"
_NO_RESULT = "the result of {} cannot be rebuilt. Return plain data or annotate its type, or give the tool a key"
_UNKNOWN = "the outcome of {} is unknown, and it cannot be sent again. Give the tool a key or a probe"
_AMBIGUOUS = "it has skipped calls, so it is unclear which call of {} it has repeated. Give each call a `call_id`"


class KeptCalls:
    """The kept calls of one try. Not thread-safe: the caller holds the scope's lock.

    Attributes:
        divergence: Why the try cannot continue, or "". It stays set, because the job may catch the error.
    """

    def __init__(self, steps: Iterable[KnownStep]) -> None:
        self.divergence = ""
        self._unrepeated = {step.step_id: step for step in steps}
        self.step_ids = frozenset(self._unrepeated)
        self._equal_calls = Counter(step.call_digest for step in self._unrepeated.values())
        self._by_tool = Counter(step.tool_name for step in self._unrepeated.values())
        self._by_resources = Counter((step.tool_name, step.touches) for step in self._unrepeated.values())
        self._writes = self._by_resources.copy()  # with those of this try
        self._alternatives: list[Admit] = []  # calls that an earlier try may have replaced with another
        self._ambiguous_tool = ""

    def may_be_overwritten(self, call: Admit, step: KnownStep) -> bool:
        """Return whether a call must be a new step, because its kept step's value may have been replaced since."""
        is_kept_value = step.present and step.step_id in self.step_ids and call.contract.captures
        return is_kept_value and _sets_value(call) and self._writes[step.tool_name, step.touches] > 1

    def decide(self, call: Admit, step: KnownStep | None, known: NotMade | None, wall_ms: int) -> NotMade | None:
        """Return what a call gets instead of being sent, or None to send it.

        Args:
            step: The step that the call matches.
            known: What a resumed agent would get.
        """
        tool_name = call.contract.tool_name
        is_distinct = call.call_id or call.is_key_shared or _sets_value(call)
        problem = ""
        if step is None:
            self._writes[tool_name, call.touches] += 1
            problem = "" if is_distinct or not self._has_rival(call) else _OTHER_ARGUMENTS
        elif step.step_id in self.step_ids:
            if self._unrepeated.pop(step.step_id, None):
                self._by_tool[tool_name] -= 1
                self._by_resources[tool_name, step.touches] -= 1
            if self._equal_calls[step.call_digest] > 1 and not is_distinct:
                self._ambiguous_tool = tool_name
            if is_restorable(call.contract) and not is_distinct:
                self._alternatives.append(call)
            if isinstance(known, Pending) and not step.here:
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


def _sets_value(call: Admit) -> bool:
    """Whether the call is declared to set a value. A before-image does not say so, as the call may add to it."""
    contract = call.contract
    if contract.tool_name.endswith((".update", ".replace")) and any(key.startswith(RECORD) for key in call.touches):
        return True  # of a REST resource
    writes_input = find_reads(contract, contract.writes or "") == Reads(input=True, output=False, captured=False)
    return writes_input or contract.call.idempotency is Idempotency.NATURAL


def _needs_result(call: Admit) -> bool:
    return call.rebuild is None or call.rebuild(None) is MISSING


def _can_fetch_result(contract: Contract, step: KnownStep, wall_ms: int) -> bool:
    has_key = contract.call.idempotency is Idempotency.KEY and not is_key_expired(contract.call, step, wall_ms)
    return has_key and not contract.captures  # a second before-image would need a new step, and so a new key
