"""Builds a parent workflow with a child, and advances the ledger time on every partition."""

from __future__ import annotations

from tests.support.parent_child_cluster import BOOK, PAY, SHIP, ParentChildCluster

from amends.processors.model.config import PartitionConfig

GRACE_MS = 60_000
CONFIG = PartitionConfig(grace_ms=GRACE_MS)


def parent_with_child(child: str = "d") -> tuple[ParentChildCluster, int]:
    """A parent that booked, had a child ship, which has succeeded, and paid."""
    made = ParentChildCluster(CONFIG)
    made.start("p")
    made.did("p", "book", BOOK)
    announced = made.child("p", child)
    made.did(child, "ship", SHIP)
    made.succeeded(child)
    made.did("p", "pay", PAY)
    made.settle()
    assert (made.phase("p"), made.phase(child)) == ("RUNNING", "SUCCEEDED")
    return made, announced


def time_passes(made: ParentChildCluster, ms: int) -> None:
    """Events of somebody else on every partition: it is the ledger's time that passes."""
    made.now_ms += ms
    for number in range(made.partitions):
        made.start(made.other_id(number))
    made.settle()
