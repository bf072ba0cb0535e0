"""Names a call without an id by its tool, its arguments and the number of equal calls that its scope has made.

After a rollback to a savepoint, the counts are reset to their values at the savepoint, so that an agent that is resumed
later derives the same ids. An earlier scope may have tried a counted call several times. A resumed agent is matched to
the try that may have taken effect, whatever its count.
"""

from __future__ import annotations

import re

from amends.producers.deduplication.known_steps import KnownStep, KnownSteps
from amends.producers.model.effects import Admit
from amends.producers.model.savepoints import Savepoints
from amends.schemas.keys import digest
from amends.schemas.rules.repeat_table import OTHER_OBJECTS

UNRECORDED_TRIES_MAX = 100_000
"""How many tries that left no event, as in an outage of the ledger, a resumed agent can count past."""
MAY_BE_LATER_TRY = (
    f"an earlier run made an equal call, under a call_id or after over {UNRECORDED_TRIES_MAX} unrecorded tries, and it "
    "is unknown whether this one repeats it. Give the call a call_id"
)
_MAY_BE_THAT_TRY = (
    "an earlier run made an equal call after one that was refused, and this run has already received its result; "
    "it is unknown whether this is that call or a new one"
)
_COUNT_ID = re.compile(r"[0-9a-f]{32}")


class CallCounts:
    """The counts of one scope. Not thread-safe: the caller holds the scope's lock.

    Attributes:
        prefix: What all these ids start with.
        by_call: By canonical call, the count of its next id.
        matched_early: By canonical call, the count and step of a later try to which it was matched.
    """

    def __init__(self, steps: KnownSteps, savepoints: Savepoints, prefix: str) -> None:
        self.prefix = prefix
        self.by_call: dict[str, int] = {}
        self.matched_early: dict[str, tuple[int, KnownStep]] = {}
        self._steps = steps
        self._savepoints = savepoints

    def take_id(self, canonical: str) -> str:
        """Count a call, and return its id."""
        number = self.by_call.get(canonical, 0)
        self.by_call[canonical] = number + 1
        return self.prefix + _count_id(canonical, number)

    def give_back(self, canonical: str, call_id: str) -> None:
        """Stop counting the latest such call, if it has got this id."""
        number = self.by_call.get(canonical, 0) - 1
        if call_id == self.prefix + _count_id(canonical, number):
            self.by_call[canonical] = number

    def reset(self, counts: dict[str, int]) -> None:
        """Go back to the counts of a savepoint."""
        self.by_call = counts
        self.matched_early.clear()

    def find_later_try(self, call: Admit) -> KnownStep | None:
        """Skip an earlier scope's tries that had no effect, and return the first that may have taken effect.

        Counting continues from that try. A try made after the earlier scope's next savepoint is a different call.
        """
        first = self.by_call.get(call.canonical, 0)
        ahead = self._savepoints.ahead(call.status.turns)
        unplaced = {
            step.call_id: step
            for step in self._steps.values()
            if step.call_digest == call.call_digest and self._is_counted(step)
            if step.may_stand() and not step.marked(call.status)
        }
        for number in range(first + len(self._steps) + UNRECORDED_TRIES_MAX):  # an id does not reveal its count
            if not unplaced:
                return None
            step = unplaced.pop(self.prefix + _count_id(call.canonical, number), None)
            if step is None or number < first:
                continue
            step = self._steps.find(step.call_id, call.status) or step
            if step.here or step.sent_at() > ahead:
                return None
            self.by_call[call.canonical] = number + 1
            self.matched_early[call.canonical] = (number, step)
            if self._steps.inherited[call.call_digest]:
                self._steps.ambiguous[step.step_id] = OTHER_OBJECTS
            return step
        step = next((each for each in unplaced.values() if not each.here), None)
        if step is not None:
            self._steps.ambiguous[step.step_id] = MAY_BE_LATER_TRY
        return step

    def _is_counted(self, step: KnownStep) -> bool:
        """Return whether a step's call id has the form of those that this scope derives from a count."""
        return step.call_id.startswith(self.prefix) and bool(_COUNT_ID.fullmatch(step.call_id, len(self.prefix)))

    def doubt_early_matches(self, met: KnownStep) -> None:
        """Mark as doubtful the tries that were matched early and were sent after `met`.

        The agent has gone on to a call that preceded such a try. The try may therefore belong to a later call that is
        still to come, or the next equal call may be new. There is no way to tell which.
        """
        for canonical, (number, step) in list(self.matched_early.items()):
            if met.sent_at() < step.sent_at():
                del self.matched_early[canonical]
                if self.by_call.get(canonical) == number + 1:
                    self.by_call[canonical] = number
                    self._steps.ambiguous[step.step_id] = _MAY_BE_THAT_TRY


def _count_id(canonical: str, number: int) -> str:
    return digest(f"{number}\n{canonical}".encode())[:32]
