"""Notices a resumed workflow that makes a call again, from the same line of code but with other arguments. No I/O.

A workflow that runs from the top may book another slot than before its pause. One that goes on from a checkpoint may
pay the rest of an order. The arguments do not tell the two apart, but the second does so from another line.

A call's *site* is a digest of its lines, its tool and its item. A scope that hands its workflow over lists its `SITES`,
and the one that finishes it compares them with its own. A cart that gets an item at each resume is therefore not
reported, because its checkout adds none. Neither is a loop, whose site has had several calls in one scope.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable

from amends.producers.model.effects import Admit
from amends.schemas.attributes.calls import SITES
from amends.schemas.facts import WorkflowEvent
from amends.schemas.rules.abandoned_calls import steps_in
from amends.schemas.rules.data_flow import id_digest
from amends.schemas.rules.repeats import is_work, name_item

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
        sites = self._name_sites()
        counts = Counter(sites.values())
        return " ".join(f"{step_id} {site}" for step_id, site in sites.items() if counts[site] == 1)

    def describe_doubled(self, is_left: Callable[[str, Admit], bool]) -> str:
        """Return this scope's `DOUBLED`. `is_left` says whether a step is in effect, and has not been repeated."""
        own = {site: step_id for step_id, site in self._name_sites().items()}
        doubled = {}
        for earlier, site in self._earlier.items():
            if site in own and is_left(earlier, self._made[own[site]]):
                doubled[own[site]] = earlier
        return " ".join(f"{later} {earlier}" for later, earlier in doubled.items())

    def _name_sites(self) -> dict[str, str]:
        return {
            step_id: id_digest(f"{call.lines} {call.contract.tool_name} {name_item(call.touches, call.arguments)}")
            for step_id, call in self._made.items()
            if is_work(call.contract, call.touches) and call.own_key is None and not call.repeatable
        }
