"""Orders the rollbacks of several workflows: newest first wherever they claim the same name. No I/O.

Workflow A changes a plan from basic to pro, and workflow B then changes it to trial. An operator rolls back both. B's
undo restores pro and A's restores basic, so B must go first.

For each name, a workflow has the position of its first call that claims it, because the workflow that wrote a record
first has the original value and must be undone last. A writer waits for all later claims, and a reader for later
writers. Only the nearest claims are linked, so n workflows have about n links.

Workflows that wrote several names in opposite orders wait for each other. They are put in the order of their first
calls, and an undo that compares then reports a mismatch. One that does not compare would silently restore a wrong
value, so its workflows are reported as `unsafe`.
"""

from __future__ import annotations

from bisect import bisect
from collections import Counter, defaultdict
from collections.abc import Iterable, Iterator, Mapping, Sequence
from itertools import pairwise
from math import inf
from typing import NamedTuple

from amends.console.views.effects.claims import (
    ANY_RECORD,
    MAKES,
    OVERWRITES,
    READS,
    ROW,
    TABLE,
    WRITES,
    claimed_name,
    list_written,
    role_of,
)
from amends.console.views.effects.footprint import Call, Reversal
from amends.schemas._record import Record

LATER_MAX = 5


class SharedResource(NamedTuple):
    description: str
    tool: str = ""  # the tool that named it, unless it is a table or a row


class _LaterUse[K](NamedTuple):
    at_ms: int
    workflow: K


class _Use(NamedTuple):
    at_ms: int
    workflow: int
    role: str


class Order(Record):
    """The order of some workflows, which are named by their index."""

    sequence: list[int]  # all of them, each after those that it waits for, and otherwise newest first
    after: list[set[int]]  # for each, those whose rollbacks must finish first
    unsafe: set[int]


def find_order(workflows: Sequence[Sequence[Call]]) -> Order:
    """Return the order for workflows, given their calls. List them oldest first, which decides within a millisecond."""
    after: list[set[int]] = [set() for _ in workflows]
    blind = set[tuple[int, int]]()
    for uses in _index_uses(workflows).values():
        writer = None
        readers = list[_Use]()
        for use in sorted(uses, reverse=True):
            waits_for = ([] if writer is None else [writer]) + ([] if use.role == READS else readers)
            for user in waits_for:
                if user.workflow != use.workflow:
                    after[use.workflow].add(user.workflow)
                    if OVERWRITES in (use.role, user.role) and READS not in (use.role, user.role):
                        blind.add((use.workflow, user.workflow))
            if use.role == READS:
                readers.append(use)
            else:
                writer = use
                readers = []
    sequence = list[int]()
    unsafe = set[int]()
    last_of = dict[int, int]()
    for cycle in _find_components(after):
        cycle.sort(key=lambda index: (min((call.at_ms for call in workflows[index]), default=0), index), reverse=True)
        position = {index: number for number, index in enumerate(cycle)}
        for index in cycle:
            for later in after[index]:
                if position.get(later, -1) > position[index] and (index, later) in blind:
                    unsafe |= {index, later}
        outside = {last_of[later] for index in cycle for later in after[index] if later not in position}
        after[cycle[0]] = outside
        for first, second in pairwise(cycle):
            after[second] = {first}
        last_of |= dict.fromkeys(cycle, cycle[-1])
        sequence += cycle
    return Order(sequence, after, unsafe)


def _index_uses(workflows: Sequence[Sequence[Call]]) -> dict[str, list[_Use]]:
    """Return the first read and the first write of each workflow, by name."""
    found: defaultdict[str, dict[tuple[int, bool], _Use]] = defaultdict(dict)
    makers = _find_makers(workflows)
    for index, calls in enumerate(workflows):
        for call in sorted(calls, key=lambda call: call.at_ms):
            for claim in call.claims:
                role = role_of(claim)
                name = claimed_name(claim)
                if role == MAKES:
                    role = WRITES if len(makers[name]) == 1 else READS
                found[name].setdefault((index, role == READS), _Use(call.at_ms, index, role))
    return {name: list(uses.values()) for name, uses in found.items() if len(uses) > 1}


def _find_makers(workflows: Iterable[Sequence[Call]]) -> Mapping[str, set[int]]:
    makers: defaultdict[str, set[int]] = defaultdict(set)
    for index, calls in enumerate(workflows):
        for call in calls:
            for claim in call.claims:
                if role_of(claim) == MAKES:
                    makers[claimed_name(claim)].add(index)
    return makers


def _find_components(after: Sequence[set[int]]) -> Iterator[list[int]]:
    """Yield the strongly connected components, each after those that it points to (Tarjan, without recursion)."""
    found_at = dict[int, int]()
    low = dict[int, int]()
    stack = list[int]()
    done = set[int]()
    for root in reversed(range(len(after))):
        path = [] if root in found_at else [(root, iter(sorted(after[root], reverse=True)), len(stack))]
        while path:
            node, successors, depth = path[-1]
            if node not in found_at:
                found_at[node] = low[node] = len(found_at)
                stack.append(node)
            if (new := next((each for each in successors if each not in found_at), None)) is not None:
                path.append((new, iter(sorted(after[new], reverse=True)), len(stack)))
                continue
            path.pop()
            low[node] = min([low[node], *(low[each] for each in after[node] if each not in done)])
            if low[node] == found_at[node]:
                component, stack[depth:] = stack[depth:], []
                done.update(component)
                yield component


class LaterUses[K]:
    """Finds the workflows that stay in effect, and that used what some others had written or created."""

    def __init__(self, workflows: Sequence[Sequence[Call]]) -> None:
        self._workflows = workflows
        self._makers = _find_makers(workflows)
        self._names = Counter(
            name for calls in workflows for name in {claimed_name(c) for call in calls for c in call.claims}
        )
        self._latest: defaultdict[tuple[str, bool], list[_LaterUse[K]]] = defaultdict(list)  # by name and "it writes"
        self._made_elsewhere = set[str]()

    def add(self, key: K, calls: Iterable[Call]) -> None:
        """Take the calls of a workflow that stays in effect."""
        uses = {claim: call.at_ms for call in calls for claim in call.claims if claimed_name(claim) in self._names}
        for claim, at_ms in uses.items():
            if role_of(claim) == MAKES:
                self._made_elsewhere.add(claimed_name(claim))
            else:
                latest = self._latest[claimed_name(claim), role_of(claim) != READS]
                latest.append(_LaterUse(at_ms, key))
                latest.sort(key=lambda use: -use.at_ms)
                del latest[LATER_MAX:]

    def find(self, index: int) -> dict[K, SharedResource]:
        """Return a few of the later users of one workflow's resources, each with a description of the resource."""
        found: dict[K, SharedResource] = {}
        for call in self._workflows[index] if self._latest else ():
            for claim in call.claims:
                role = role_of(claim)
                name = claimed_name(claim)
                if role == MAKES and (name in self._made_elsewhere or len(self._makers[name]) > 1):
                    continue
                if role == READS and not name.startswith(ANY_RECORD):
                    continue
                readers = [] if role == READS else self._latest.get((name, False), [])
                for at_ms, key in (*self._latest.get((name, True), ()), *readers):
                    if at_ms >= call.at_ms and len(found) < LATER_MAX:
                        found.setdefault(key, _describe(name, call))
        return found

    def find_busy(self, index: int) -> set[str]:
        """Return the ids, such as an account's, whose further use says nothing about a workflow's unchecked undos.

        Such an id has steady later traffic, is claimed by several of the workflows, and comes with another name that
        identifies what the call did. Watching it would make a rewind of a live system skip every workflow.
        """
        busy = set[str]()
        needed = set[str]()
        for call in self._workflows[index]:
            if call.is_unchecked and not call.overwrites:
                written = {claimed_name(claim) for claim in call.claims if role_of(claim) == WRITES}
                shared = {name for name in written if self._names[name] > 1 and self._has_traffic(name, call.at_ms)}
                (busy if shared < written else needed).update(shared)
        return busy - needed

    def _has_traffic(self, name: str, since_ms: int) -> bool:
        uses = (self._latest.get((name, writes), []) for writes in (True, False))
        return any(len(latest) == LATER_MAX and latest[-1].at_ms >= since_ms for latest in uses)


def _describe(name: str, call: Call) -> SharedResource:
    if name.startswith(ROW):
        tables = " or ".join(table for table, *_ in call.tables[:3])
        more = " or others" if len(call.tables) > 3 else ""
        return SharedResource(f"a row of {tables}{more}")
    if name.startswith(TABLE):
        return SharedResource(name)
    return SharedResource(f"a resource of {call.tool}", call.tool)


class OtherRollbacks:
    """Finds the workflows whose undos would restore a wrong value because of another rollback.

    An undo that does not compare restores what its call overwrote. If the previous writer has been undone since, that
    brings its value back. If a later writer is still being undone, the two undos race.

    An undo that compares also brings that value back, if an operator kept the newer one instead of undoing it.
    """

    def __init__(self, workflows: Sequence[Sequence[Call]]) -> None:
        self.found: dict[int, str] = {}  # the id of the other workflow, by index
        self._uses: defaultdict[str, list[tuple[int, int]]] = defaultdict(list)  # sorted times and indexes, by claim
        self._restores: defaultdict[str, list[tuple[Call, int]]] = defaultdict(list)  # by name
        for index, calls in enumerate(workflows):
            # A workflow's first write is undone last, so it decides the value.
            first = {claim: call for call in sorted(calls, key=lambda call: -call.at_ms) for claim in call.claims}
            for claim, call in first.items():
                if call.overwrites:
                    self._uses[claim].append((call.at_ms, index))
                is_restore = call.overwrites or call.compared or call.tables
                if is_restore and role_of(claim) != READS:
                    self._restores[claimed_name(claim)].append((call, index))
        for uses in self._uses.values():
            uses.sort()
        self.is_needed = bool(self._uses)
        self.has_restores = bool(self._restores)

    def add(
        self, workflow_id: str, reversals: Iterable[Reversal], *, is_awaited: bool, owner: int | None = None
    ) -> None:
        """Take a workflow's undos.

        `is_awaited` says that older workflows wait for the end of its rollback. `owner` is its own index, if any.
        """
        for each in reversals:
            after_ms = each.called_at_ms if is_awaited or each.undone_at_ms is not None else -1
            until_ms = inf if each.undone_at_ms is None else each.undone_at_ms
            names = list_written(each.superseded)
            for call, index in (use for name in names for use in self._restores.get(name, ())):
                is_between = each.called_at_ms <= call.at_ms <= until_ms
                if is_between and index != owner and names.issuperset(call.compared):
                    self.found[index] = workflow_id
            overwrites = any(role_of(claim) == OVERWRITES for claim in each.claims)
            for claim in each.claims:
                # Between two overwrites a read counts too, because it may name the parent of the record.
                roles = {OVERWRITES: OVERWRITES + READS, WRITES: OVERWRITES, READS: OVERWRITES * overwrites}
                for uses in (self._uses.get(role + claimed_name(claim), []) for role in roles.get(role_of(claim), "")):
                    between = slice(bisect(uses, (after_ms, inf)), bisect(uses, (until_ms, inf)))
                    self.found |= {index: workflow_id for _, index in uses[between] if index != owner}
                    uses[between] = [(at_ms, index) for at_ms, index in uses[between] if index == owner]


def share_overwritten(some: Iterable[Call], others: Iterable[Call]) -> bool:
    """Return whether one side claims a name that an undo on the other side restores without comparing."""
    ours, theirs = ({claim for call in calls for claim in call.claims} for calls in (some, others))
    return any(
        not {claimed_name(claim) for claim in one if role_of(claim) == OVERWRITES}.isdisjoint(
            claimed_name(claim) for claim in other
        )
        for one, other in ((ours, theirs), (theirs, ours))
    )
