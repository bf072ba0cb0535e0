"""Notices a resumed workflow that makes a call again, from the same line of code but with other arguments. No I/O.

A workflow that runs from the top may book another slot than before its pause. One that goes on from a checkpoint may
pay the rest of an order. The arguments do not tell the two apart, but the second does so from another line.

A call's *site* is a digest of its lines, its tool, and its resources or else its first argument. A scope that hands its
workflow over lists its `SITES`, and the one that finishes it compares them with its own. A cart that gets an item at
each resume is therefore not reported if its checkout adds none. Neither is a site that has several calls in one scope.
A call from another task or thread has other lines, and so has one that a deployment has moved within its function.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Callable

from amends.producers.model.effects import Admit
from amends.schemas.attributes.calls import SITES
from amends.schemas.facts import WorkflowEvent
from amends.schemas.payload.codec import canonical_digest
from amends.schemas.rules.abandoned_calls import steps_in
from amends.schemas.rules.data_flow import id_digest
from amends.schemas.rules.repeats import first_argument, is_work

CALLS_MAX = 50
"""How many of a scope's first calls are compared."""


class CallSites:
    """The sites of a workflow's calls. Not thread-safe: the caller holds the scope's lock."""

    def __init__(self) -> None:
        self._made: dict[str, Admit] = {}
        self._earlier: dict[str, str] = {}  # by step id

    def remember(self, event: WorkflowEvent) -> None:
        names = steps_in(event.attributes, SITES)
        self._earlier.update(zip(names[::2], names[1::2], strict=False))

    def reach(self, call: Admit, step_id: str) -> None:
        """Note a call of this scope, whether it is sent or replayed."""
        if call.lines is not None and len(self._made) < CALLS_MAX:
            self._made[step_id] = call

    def describe(self) -> str:
        """Return this scope's `SITES`."""
        return " ".join(f"{step_id} {site}" for site, step_id in self._find_single_calls().items())

    def describe_doubled(self, is_left: Callable[[str, Admit], bool]) -> str:
        """Return this scope's `DOUBLED`. `is_left` says whether a step is in effect, and has not been repeated."""
        own = self._find_single_calls()
        doubled = {}
        for earlier, site in self._earlier.items():
            if site in own and is_left(earlier, self._made[own[site]]):
                doubled[own[site]] = earlier
        return " ".join(f"{later} {earlier}" for later, earlier in doubled.items())

    def _find_single_calls(self) -> dict[str, str]:
        """Return the step of each site that has had only one call in this scope."""
        steps: dict[str, list[str]] = defaultdict(list)
        for step_id, call in self._made.items():
            if is_work(call.contract, call.touches) and call.own_key is None and not call.repeatable:
                item = sorted(call.touches) or dict(first_argument(call.arguments))
                steps[id_digest(f"{call.lines} {call.contract.tool_name} {canonical_digest(item)}")].append(step_id)
        return {site: ids[0] for site, ids in steps.items() if len(ids) == 1}
