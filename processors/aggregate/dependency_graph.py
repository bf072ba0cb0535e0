"""The dependency graph of a workflow's steps, which determines the order of their undos.

Steps are undone in the reverse order of their STARTED events. Two steps are independent only if both tools declare
their resources and the calls share none. Even then, the later step depends on the earlier one in these cases:

- It declares so with `after`.
- It uses an id that the earlier step produced (`state.DataFlow`).
- It may use one unnoticed: the earlier step's output was never seen, or its undo takes a value from that output that
  does not look like an id, such as order 17.

A step that is known to have had no effect is left out.

A step *claims* each name as a writer or a reader, as with a read-write lock: writers are ordered against all other
claims of that name, and readers only against writers. Each claim is linked only to its nearest neighbours, so n steps
have about n edges rather than n², and more distant dependencies follow from paths.

A step is *pending* while it remains to be undone, *held* while a step that depends on it by any path is pending, and
*ready* when it is pending and not held. Counters track this, so the cost of an event depends only on the edges of its
own step. A step's dependencies are called its *bases*.
"""

from __future__ import annotations

from bisect import bisect_left, bisect_right, insort
from collections.abc import Callable, Collection, Iterable
from enum import StrEnum
from typing import Final

from msgspec import Struct, field

from amends.processors.model.same_record import record_address
from amends.processors.model.state.step import ABSENT, DataFlow, Step
from amends.processors.model.step_queries import call_status
from amends.schemas.contract import Contract
from amends.schemas.rules.data_flow import UNKNOWN_ID, VALUE, is_id

ANY = "*"
"""The name that every step claims. A step that must be ordered against all others claims it as a writer."""
StepPosition = tuple[int, int]
"""A step's first offset and number, by which steps are ordered."""
Rank = tuple[int, int, int]
"""The priority of a ready step, lowest first: the window that closes first, then the later step."""
WINDOW_OPEN = 1 << 62
"""The closing time used for a step that has no undo window."""
_FIRST = (-2, -1)
_LAST = (1 << 62, 0)


class ClaimRole(StrEnum):
    WRITES = "writes"
    READS = "reads"
    MAKES = "makes"  # may have made any id: a writer to later steps, and a reader to earlier ones


_WRITES: Final = ClaimRole.WRITES
_READS: Final = ClaimRole.READS
_MAKES: Final = ClaimRole.MAKES


class Claim(Struct, frozen=True, gc=False):
    name: str
    role: ClaimRole


_BARRIER = frozenset({Claim(ANY, _WRITES)})


def claims_of(step: Step, contract: Contract | None) -> frozenset[Claim]:
    """Return a step's claims, based on what is currently known about it."""
    if step.undo is None and call_status(step) is ABSENT:
        return frozenset()
    flow = step.flow
    if flow is None or not may_be_independent(flow):
        return _BARRIER
    made = flow.makes or ()
    claims = {Claim(name, _READS) for name in flow.uses if name not in made and name[:1] != VALUE}
    for name in made:
        if name != UNKNOWN_ID:
            claims.add(Claim(name, _WRITES))
    for name in flow.touches:
        claims.add(Claim(f"key {name}", _WRITES))
    seen = flow.makes is not None and UNKNOWN_ID not in made
    is_traceable = seen and all(map(is_id, record_address(step, contract, "output")))
    claims.add(Claim(ANY, _READS if is_traceable else _MAKES))
    return frozenset(claims)


def may_be_independent(flow: DataFlow) -> bool:
    """Whether a step declares resources, and all that it names is known. Otherwise it is ordered against every step."""
    return bool(flow.touches) and UNKNOWN_ID not in flow.uses + flow.touches


class _Name(Struct, gc=False):
    """The steps that claim one name, sorted by position."""

    writers: list[StepPosition] = field(default_factory=list)
    readers: list[StepPosition] = field(default_factory=list)
    makers: list[StepPosition] = field(default_factory=list)

    def of(self, role: ClaimRole) -> list[StepPosition]:
        if role is _WRITES:
            return self.writers
        return self.readers if role is _READS else self.makers

    def after(self, position: StepPosition, role: ClaimRole) -> list[StepPosition]:
        """Return the nearest dependents of the claim at `position`."""
        writer = _next(self.writers, position) if self.writers else _LAST
        if role is not _READS and self.makers:
            writer = min(writer, _next(self.makers, position))
        found = _between(self.readers, position, writer) if role is not _READS and self.readers else []
        if writer is not _LAST:
            found.append(writer)
        return found

    def before(self, position: StepPosition, role: ClaimRole) -> list[StepPosition]:
        """Return the nearest dependencies of the claim at `position`."""
        writer = _previous(self.writers, position) if self.writers else _FIRST
        found = _between(self.readers, writer, position) if role is _WRITES and self.readers else []
        nearest = max(writer, _previous(self.makers, position)) if self.makers else writer
        if nearest is not _FIRST:
            found.append(nearest)
        return found


def _next(positions: list[StepPosition], position: StepPosition) -> StepPosition:
    at = bisect_right(positions, position)
    return positions[at] if at < len(positions) else _LAST


def _previous(positions: list[StepPosition], position: StepPosition) -> StepPosition:
    at = bisect_left(positions, position)
    return positions[at - 1] if at else _FIRST


def _between(positions: list[StepPosition], low: StepPosition, high: StepPosition) -> list[StepPosition]:
    return positions[bisect_right(positions, low) : bisect_left(positions, high)]


class _Node(Struct, gc=False):
    position: StepPosition
    claims: frozenset[Claim]
    queue: str = ""
    rank: Rank = (0, 0, 0)
    declared_bases: set[int] = field(default_factory=set)  # its declared dependencies
    declared_dependents: set[int] = field(default_factory=set)  # steps that declare a dependency on it
    pending: bool = False  # still to be undone
    held_by: int = 0  # how many of its direct dependents hold it


class DependencyGraph:
    """An incrementally updated dependency graph over step numbers. With `lifo`, the steps form a single chain.

    `ready` maps each tool to the sorted ranks of its pending steps that no dependent holds.
    """

    def __init__(self, find_contract: Callable[[str], Contract | None], *, lifo: bool = False) -> None:
        self._find_contract = find_contract
        self._lifo = lifo
        self._names: dict[str, _Name] = {}
        self._nodes: dict[int, _Node] = {}
        self.ready: dict[str, list[Rank]] = {}

    # --- queries ----------------------------------------------------------------------------------------------------

    def built_on(self, number: int) -> set[int]:
        """Return the direct dependents of a step."""
        node = self._nodes[number]
        found = {n for claim in node.claims for _, n in self._names[claim.name].after(node.position, claim.role)}
        if node.declared_dependents:
            found.update(n for n in node.declared_dependents if self._nodes[n].position > node.position)
        return found

    def bases_of(self, number: int) -> set[int]:
        """Return the direct dependencies of a step."""
        node = self._nodes[number]
        found = self._before(node.position, node.claims)
        if node.declared_bases:
            found.update(n for n in node.declared_bases if self._nodes[n].position < node.position)
        return found

    def holds(self, number: int) -> bool:
        """Whether this step blocks its dependencies, because it or one of its dependents is pending."""
        node = self._nodes[number]
        return node.pending or node.held_by > 0

    def is_pending(self, number: int) -> bool:
        return self._nodes[number].pending

    def held_by(self, number: int) -> int:
        """Return how many of the step's direct dependents hold it."""
        return self._nodes[number].held_by

    def rank_of(self, number: int) -> Rank:
        return self._nodes[number].rank

    # --- updates ----------------------------------------------------------------------------------------------------

    def build(self, steps: Iterable[tuple[Step, Collection[int], bool, int]]) -> None:
        """Build the graph from (step, declared dependencies, whether it is pending, when its undo window closes)."""
        self._names = {}
        self._nodes = {}
        self.ready = {}
        for step, declared, pending, closes_at_ms in sorted(
            steps, key=lambda each: each[0].first_offset
        ):  # bases first
            node = self._node(step, closes_at_ms)
            node.claims = self._claims(step)
            node.pending = pending
            self._add(node.position, node.claims)
            if declared:
                self._declare(step.number, declared)
        for number in sorted(self._nodes, key=lambda n: self._nodes[n].position, reverse=True):
            self._count(number)

    def put(self, step: Step, declared: Iterable[int], pending: bool, closes_at_ms: int = WINDOW_OPEN) -> None:
        """Bring one step up to date, or add it."""
        number = step.number
        position = (step.first_offset, step.number)
        node = self._nodes.get(number)
        if node is None:
            node = self._node(step, closes_at_ms)
        claims = self._claims(step)
        if node.position != position or node.claims != claims or any(t not in node.declared_bases for t in declared):
            self._move(number, node, position, claims, declared)
        rank = (closes_at_ms, -step.first_offset, number)
        if node.rank != rank or node.queue != step.tool_name:
            self._mark(node, ready=False)
            node.rank = rank
            node.queue = step.tool_name
        if node.pending is not pending:
            held = self.holds(number)
            node.pending = pending
            self._propagate(number, held)
        else:
            self._mark(node, ready=pending and not node.held_by)

    def _node(self, step: Step, closes_at_ms: int) -> _Node:
        number = step.number
        rank = (closes_at_ms, -step.first_offset, number)
        node = _Node((step.first_offset, number), frozenset(), step.tool_name, rank)
        self._nodes[number] = node
        return node

    def _claims(self, step: Step) -> frozenset[Claim]:
        claims = claims_of(step, self._find_contract(step.contract))
        return _BARRIER if claims and self._lifo else claims

    def _move(
        self, number: int, node: _Node, position: StepPosition, claims: frozenset[Claim], declared: Iterable[int]
    ) -> None:
        """Change a step's position or claims, and recount only the neighbours of the claims that changed."""
        gone = node.claims if node.position != position else node.claims - claims
        new = claims if node.position != position else claims - node.claims
        touched = {number, *self._before(node.position, gone), *node.declared_bases}
        for claim in gone:
            self._names[claim.name].of(claim.role).remove(node.position)
        node.position = position
        node.claims = claims
        self._add(position, new)
        self._declare(number, declared)
        touched.update(self._before(position, new), node.declared_bases)
        for each in sorted(touched, key=lambda n: self._nodes[n].position, reverse=True):
            held = self.holds(each)
            self._count(each)
            self._propagate(each, held)

    def _add(self, position: StepPosition, claims: Iterable[Claim]) -> None:
        for claim in claims:
            insort(self._names.setdefault(claim.name, _Name()).of(claim.role), position)

    def _before(self, position: StepPosition, claims: Iterable[Claim]) -> set[int]:
        return {number for claim in claims for _, number in self._names[claim.name].before(position, claim.role)}

    def _declare(self, number: int, declared: Iterable[int]) -> None:
        """Record a step's declared dependencies. Queries ignore any that come after the step."""
        node = self._nodes[number]
        node.declared_bases = {base for base in declared if base in self._nodes and base != number}
        for base in node.declared_bases:
            self._nodes[base].declared_dependents.add(number)

    def _count(self, number: int) -> None:
        node = self._nodes[number]
        node.held_by = sum(map(self.holds, self.built_on(number)))
        self._remark(number)

    def _mark(self, node: _Node, *, ready: bool) -> None:
        queue = self.ready.get(node.queue)
        if queue is None:
            if not ready:
                return
            queue = self.ready[node.queue] = []
        at = bisect_left(queue, node.rank)
        there = at < len(queue) and queue[at] == node.rank
        if ready and not there:
            queue.insert(at, node.rank)
        elif there and not ready:
            del queue[at]

    def _remark(self, number: int) -> None:
        node = self._nodes[number]
        self._mark(node, ready=node.pending and not node.held_by)

    def _propagate(self, number: int, held: bool) -> None:
        """Propagate a change in whether a step holds its dependencies. `held` is the value before the change."""
        self._remark(number)
        holds = self.holds(number)
        waiting = [number] if holds is not held else []
        while waiting:
            for base in self.bases_of(waiting.pop()):
                node = self._nodes[base]
                before = self.holds(base)
                node.held_by += 1 if holds else -1
                self._remark(base)
                if self.holds(base) is not before:
                    waiting.append(base)
