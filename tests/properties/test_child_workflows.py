"""A failed root rolls back all its descendants in dependency order, and no other workflow.

This holds whichever processes die and whichever workflows are evicted in between.
"""

from __future__ import annotations

import random

import pytest
from tests.support.parent_child_cluster import PAY, ParentChildCluster

from amends.processors.model.config import PartitionConfig

GRACE_MS = 60_000
SEEDS = 40
MOVES = 24


class Play:
    """A tree of workflows whose growth and faults come from a seed."""

    def __init__(self, seed: int) -> None:
        self.rng = random.Random(seed)
        self.cluster = ParentChildCluster(PartitionConfig(grace_ms=GRACE_MS))
        self.open: list[str] = ["root"]
        self.steps: dict[str, tuple[str, int]] = {}  # (workflow, order of its start)
        self.children: list[tuple[str, str, int]] = []  # (parent, child, order)
        self.announced: dict[str, tuple[str, int]] = {}  # children whose STARTED is in progress
        self.late_steps: dict[str, str] = {}
        self.detached_steps: set[str] = set()
        self.cluster.start("root")
        self._order = 0

    def move(self) -> None:
        moves = (self.step, self.child, self.announce, self.arrive, self.detached, self.succeed, self.fail)
        disturbances = (self.process_some, self.crash, self.expire_grace)
        self.rng.choices((*moves, *disturbances), weights=(8, 4, 2, 1, 1, 3, 1, 4, 2, 1))[0]()

    def _next(self) -> int:
        self._order += 1
        return self._order

    def step(self) -> None:
        id = self.rng.choice(self.open)
        order = self._next()
        self.steps[f"s{order}"] = (id, order)
        self.cluster.did(id, f"s{order}", PAY)

    def child(self) -> None:
        parent = self.rng.choice(self.open)
        order = self._next()
        self.cluster.child(parent, f"c{order}")
        self.children.append((parent, f"c{order}", order))
        self.open.append(f"c{order}")

    def announce(self) -> None:
        """Announce a child whose STARTED is delayed."""
        parent, order = self.rng.choice(self.open), self._next()
        self.announced[f"c{order}"] = (parent, self.cluster.announce(parent, f"c{order}"))
        self.children.append((parent, f"c{order}", order))

    def arrive(self) -> None:
        """Deliver a delayed STARTED and one call, whatever the parent's state."""
        if not self.announced:
            return
        id = self.rng.choice(sorted(self.announced))
        parent, at = self.announced.pop(id)
        self.cluster.start(id, parent=parent, announced=at)
        order = self._next()
        self.late_steps[f"s{order}"] = id
        self.cluster.did(id, f"s{order}", PAY)

    def detached(self) -> None:
        parent, order = self.rng.choice(self.open), self._next()
        self.cluster.announce(parent, f"d{order}", detached=True)
        self.cluster.start(f"d{order}")
        self.cluster.did(f"d{order}", f"s{order}", PAY)
        self.detached_steps.add(f"s{order}")

    def _end(self) -> str | None:
        ends = [id for id in self.open if id != "root"]
        if not ends:
            return None
        id = self.rng.choice(ends)
        self.open.remove(id)
        return id

    def succeed(self) -> None:
        if (id := self._end()) is not None:
            self.cluster.succeeded(id)

    def fail(self) -> None:
        if (id := self._end()) is not None:
            self.cluster.failed(id)
            self._roll_back(id)

    def _roll_back(self, id: str) -> None:
        """Stop the descendants of a failed workflow from making calls."""
        for parent, child, _ in self.children:
            if parent == id:
                if child in self.open:
                    self.open.remove(child)
                self._roll_back(child)

    def process_some(self) -> None:
        """Process only some partitions, so that the others lag."""
        there = {p for p in range(self.cluster.partitions) if self.rng.random() < 0.6}
        self.cluster.settle(only=lambda partition: partition in there)

    def crash(self) -> None:
        number = self.rng.randrange(2)
        engine = self.cluster.engines[number]
        for partition in engine.partitions:
            for _ in range(self.rng.randrange(6)):
                engine.apply_next(partition)
                if self.rng.random() < 0.5:
                    engine.send_next(partition)
        self.cluster.crash(number)

    def expire_grace(self) -> None:
        """Let the grace period of closed workflows expire, and advance each partition's time."""
        self.announced.clear()  # after half a lease, an announced child can no longer start
        self.cluster.settle()
        self.cluster.now_ms += GRACE_MS + 1
        for partition in range(self.cluster.partitions):
            self.cluster.start(self.cluster.other_id(partition))
        self.cluster.settle()

    def end(self) -> None:
        self.cluster.failed("root")
        self.process_some()
        self.crash()
        for _ in range(8):
            self.cluster.wait(6_000, step_ms=3_000)
            self.arrive()
        self.cluster.wait(6_000, step_ms=3_000)

    def below(self, id: str) -> set[str]:
        found = {id}
        for parent, child, _ in self.children:
            if parent in found:
                found.add(child)
        return found


@pytest.mark.failure_case("C15")
@pytest.mark.parametrize("seed", range(SEEDS))
def test_a_failed_root_has_all_its_descendants_undone_once_and_in_order(seed: int) -> None:
    play = Play(seed)
    for _ in range(MOVES):
        play.move()
    play.end()
    undone, cluster = play.cluster.undone, play.cluster
    assert sorted(undone) == sorted([*play.steps, *play.late_steps]), f"seed {seed}"
    assert len(undone) == len(set(undone))
    assert cluster.phase("root") == "COMPENSATED", f"seed {seed}"
    assert {cluster.phase(id) for _, id, _ in play.children} <= {"COMPENSATED", ""}, f"seed {seed}"
    for parent, child, order in play.children:
        members = play.below(child)
        theirs = [undone.index(step) for step, (id, _) in play.steps.items() if id in members]
        earlier = [undone.index(step) for step, (id, at) in play.steps.items() if id == parent and at < order]
        assert not theirs or not earlier or max(theirs) < min(earlier), f"seed {seed}: {parent} before {child}"
