"""Count a partition's open incidents, unsettled dead letters and waiting undos, for the processor's metrics.

The counts are derived from the state, so a new owner reports the same. An event only marks its run as changed. The run
is counted when the totals are next read, so the work follows the changed runs that need attention.
"""

from __future__ import annotations

import re
from collections.abc import Hashable, Iterable, Iterator, Mapping
from enum import StrEnum
from typing import NamedTuple

from amends.processors.aggregate.workflow import Workflow
from amends.processors.model.state.undo import UNDO_DEAD
from amends.processors.output.summaries import find_awaited_step
from amends.processors.steps.undo_attempts import ABANDONED_KINDS
from amends.schemas.commands import Incident
from amends.schemas.contract import lane_of
from amends.schemas.rules.incident_decisions import SHARED_KINDS, UNREADABLE_COMMAND

LEDGER_LANE = "ledger"
"""The lane under which the ledger's dead letters are counted."""

_OPEN_INCIDENT = re.compile(rb'",-?\d+,\d+,null[,\]]')  # the end of its reason, its offset, its time and no end


class Item(StrEnum):
    """What is counted."""

    INCIDENT = "incident"
    DEAD_LETTER = "dead letter"
    UNDO = "undo"


class Group(NamedTuple):
    """The items that are counted together. Only incidents have a kind."""

    item: Item
    lane: str
    kind: str = ""
    tool: str = ""
    is_shared: bool = False  # several partitions report the same item, so their counts must not be added


class Total(NamedTuple):
    """The size of a group, and the append time at which its oldest item began."""

    items: int
    oldest_at_ms: int


class Backlog(NamedTuple):
    """A partition's totals. A group that has become empty stays in them, so that its metric returns to zero."""

    partition: int
    as_of_ms: int  # the append time of the last event applied, or 0 if this owner has applied none
    totals: Mapping[Group, Total]
    jobs_forgotten_until_ms: int = 0  # see `EndedJobs`


class BacklogCounter:
    """Keeps the totals of one partition."""

    def __init__(self) -> None:
        self._changed: dict[Hashable, Workflow] = {}
        self._counted: dict[Hashable, list[tuple[Group, int]]] = {}
        self._began: dict[Group, dict[int, int]] = {}  # how many of a group's items began at each time

    def note(self, run: Hashable, workflow: Workflow) -> None:
        """Note that a run may have changed."""
        if workflow.outstanding or workflow.with_incidents or workflow.header.incidents or run in self._counted:
            self._changed[run] = workflow
        else:  # the reference would keep a closed workflow in memory until the totals are read
            self._changed.pop(run, None)

    def drop(self, run: Hashable) -> None:
        """Stop counting a run."""
        self._changed.pop(run, None)
        for group, at_ms in self._counted.pop(run, ()):
            began = self._began[group]
            began[at_ms] -= 1
            if not began[at_ms]:
                del began[at_ms]

    def totals(self, others: Iterable[tuple[Group, int]]) -> dict[Group, Total]:
        """Return the totals of the runs, together with `others`, the items that are stored outside any run."""
        self._count_changed()
        self._count(None, others)
        return {group: Total(sum(began.values()), min(began, default=0)) for group, began in self._began.items()}

    def has_undos_of(self, tool: str) -> bool:
        """Return whether any undo of a tool waits for its turn or, having been abandoned, for an operator."""
        self._count_changed()
        return any(self._began[group] for group in self._began if group.tool == tool and not group.kind)

    def _count_changed(self) -> None:
        changed, self._changed = self._changed, {}
        for run, workflow in changed.items():
            self._count(run, _list_items(workflow))

    def _count(self, run: Hashable, items: Iterable[tuple[Group, int]]) -> None:
        self.drop(run)
        for item in items:
            self._counted.setdefault(run, []).append(item)
            began = self._began.setdefault(item[0], {})
            began[item[1]] = began.get(item[1], 0) + 1


def may_have_open_incident(rows: Iterable[bytes | None]) -> bool:
    """Return False if these encoded headers and steps have no open incident. It is much faster than decoding them."""
    return any(row is not None and _OPEN_INCIDENT.search(row) for row in rows)


def list_incident_items(incidents: Iterable[Incident]) -> Iterator[tuple[Group, int]]:
    """Yield the items of open incidents that belong to no workflow."""
    for each in incidents:
        yield Group(Item.INCIDENT, each.lane, each.kind, each.tool_name, each.kind in SHARED_KINDS), each.opened_at_ms
        if each.kind == UNREADABLE_COMMAND:
            yield Group(Item.DEAD_LETTER, each.lane), each.opened_at_ms


def _list_items(workflow: Workflow) -> Iterator[tuple[Group, int]]:
    """Yield the group and the start of each item of a run, by the same rules as the console."""
    header = workflow.header
    for step, incident in workflow.list_open_incidents():
        contract = None if step is None else workflow.contract_of(step)
        lane = "" if contract is None else lane_of(contract)
        at_ms = incident.opened_at_ms
        tool = "" if step is None or step.child is not None else step.tool_name  # a child's step is named by its id
        yield Group(Item.INCIDENT, lane, incident.kind, tool), at_ms
        is_dead = step is not None and step.undo_state is UNDO_DEAD
        if is_dead and contract is not None and incident.kind in ABANDONED_KINDS:
            yield Group(Item.DEAD_LETTER, lane, tool=tool), at_ms
    for _ in header.replay.unread:
        yield Group(Item.DEAD_LETTER, LEDGER_LANE), header.started_at_ms
    for number in () if header.observe else workflow.outstanding:
        step = workflow.steps[number]
        contract = workflow.contract_of(step)
        awaits_operator = step.undo_state is UNDO_DEAD or find_awaited_step(workflow, step)
        if contract is not None and step.child is None and not awaits_operator:
            marked_at_ms = next((r.at_ms for r in header.rollbacks if r.at_ms >= step.first_at_ms), step.first_at_ms)
            yield Group(Item.UNDO, lane_of(contract), tool=step.tool_name), marked_at_ms
