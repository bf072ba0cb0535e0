"""Replays without listed skips read the partition once between them, and still see every record of their id."""

from __future__ import annotations

from itertools import count

import pytest
from hypothesis import given
from hypothesis import strategies as st
from tests.support.parent_child_builders import CONFIG, GRACE_MS, time_passes
from tests.support.parent_child_cluster import BOOK, SHIP, ParentChildCluster
from tests.support.partition_ledger import Entry

from amends.processors.state_machine import key_index
from amends.processors.state_machine.key_index import BLOCK_RECORDS, KeyIndex
from amends.processors.state_machine.replay_pass import ReplayPass
from amends.processors.state_machine.replay_queue import INDEX_KEPT_MS
from amends.schemas.facts import Party, Timeout, TimeoutKind, WorkflowEvent, WorkflowStatus
from amends.schemas.rules.lookups import ranges_to_read

OFFSETS = st.integers(0, 6 * BLOCK_RECORDS)
RANGES = st.tuples(OFFSETS, OFFSETS).map(sorted)
FAMILIES, OTHERS = 8, 12 * BLOCK_RECORDS


@given(st.sets(OFFSETS, max_size=4), st.lists(RANGES, max_size=5), RANGES)
def test_a_skip_never_covers_a_record_of_the_key_whatever_was_read_before(own, read, wanted):
    index = KeyIndex()
    for first, last in read:
        for offset in range(first, last + 1):
            index.take(Entry(offset, 0, b"w" if offset in own else b"other", None))
    skips = list(index.find_skips(b"w", *wanted))
    assert all(wanted[0] <= first <= last <= wanted[1] for first, last in skips)
    assert not any(first <= offset <= last for first, last in skips for offset in own)


def test_a_block_is_not_skipped_if_the_signature_screen_has_hidden_a_key():
    index, end = KeyIndex(), 3 * BLOCK_RECORDS
    for offset in range(end):
        index.take(Entry(offset, 0, None if offset in (0, BLOCK_RECORDS + 5) else b"other", None))
    assert list(index.find_skips(b"w", 0, end - 1)) == [(2 * BLOCK_RECORDS, end - 1)]


def test_a_full_index_drops_the_blocks_that_were_indexed_first(monkeypatch):
    monkeypatch.setattr(key_index, "INDEX_BYTES_MAX", 400)
    index, end = KeyIndex(), 5 * BLOCK_RECORDS
    for offset in range(end):
        index.take(Entry(offset, 0, b"other", None))
    assert ranges_to_read(0, end - 1, index.find_skips(b"w", 0, end - 1)) == [(0, 3 * BLOCK_RECORDS - 1)]


@pytest.fixture
def read(monkeypatch):
    """The offsets that replays have read."""
    offsets, take = [], ReplayPass.take
    monkeypatch.setattr(ReplayPass, "take", lambda self, record: (offsets.append(record.offset), take(self, record)))
    return offsets


class EvictedTrees(ParentChildCluster):
    """One partition with parents and their children, which have succeeded and are followed by much other work."""

    def __init__(self):
        super().__init__(CONFIG, partitions=1)
        self._others = count()
        for number in range(FAMILIES):
            parent, child = f"parent-{number}", f"child-{number}"
            self.start(parent)
            self.did(parent, f"book-{number}", BOOK)
            self.child(parent, child)
            self.did(child, f"ship-{number}", SHIP)
            self.succeeded(child)
            self.succeeded(parent)
        self.other_work(OTHERS)

    def other_work(self, records):
        for _ in range(records // 2):
            other = f"other-{next(self._others)}"
            self.start(other)
            self.succeeded(other)
        time_passes(self, GRACE_MS + 1)

    def rewind(self, number):
        parent, asked = f"parent-{number}", WorkflowStatus.ROLLBACK_REQUESTED
        assert self.held(parent) is self.held(f"child-{number}") is None
        self.add(WorkflowEvent(parent, 0, asked, workflow_offset=self.starts[parent], writer=Party.PERSON, by="ann"))
        self.settle()


def test_evicted_parents_and_children_that_are_rolled_back_in_turn_cost_one_scan(read):
    made = EvictedTrees()
    for number in reversed(range(FAMILIES)):
        made.rewind(number)
    assert made.undone == [f"{step}-{n}" for n in reversed(range(FAMILIES)) for step in ("ship", "book")]
    assert len(read) < OTHERS + 2 * FAMILIES * 2 * BLOCK_RECORDS


@pytest.mark.slow
@pytest.mark.parametrize("is_indexed", [False, True])
def test_a_replay_finds_a_rollback_that_happened_long_after_the_run(is_indexed):
    made = EvictedTrees()
    made.rewind(0)
    made.other_work(3 * BLOCK_RECORDS)
    if is_indexed:
        made.rewind(1)
    assert made.undone[:2] == ["ship-0", "book-0"]
    made.undone.clear()
    made.rewind(0)
    assert (made.undone, made.held("parent-0")) == ([], None)


@pytest.mark.slow
def test_a_heartbeat_timeout_is_judged_by_the_real_idle_gaps_and_not_by_skipped_blocks():
    made = EvictedTrees()
    start = made.start("dead", lease_ms=1_000)
    made.did("dead", "charge", BOOK)
    last = made.add(WorkflowEvent("dead", 0, WorkflowStatus.HEARTBEAT, lease_ms=1_000))
    for _ in range(8 * BLOCK_RECORDS):  # if these were skipped, they would look like a gap that extends the lease
        made.now_ms += 1
        made.add(WorkflowEvent("neighbour", 0, WorkflowStatus.HEARTBEAT))
    made.add(Timeout("dead", TimeoutKind.HEARTBEAT, 0, last, made.now_ms, start))
    made.settle()
    made.other_work(2 * BLOCK_RECORDS)
    made.rewind(0)
    assert made.held("dead") is None
    made.add(WorkflowEvent("dead", 0, WorkflowStatus.HEARTBEAT, workflow_offset=start))
    made.settle()
    assert made.held("dead") is None  # it was rolled back and has closed, so it is evicted again at once


def test_the_index_is_dropped_after_an_hour_without_a_replay(read):
    made = EvictedTrees()
    made.rewind(0)
    time_passes(made, INDEX_KEPT_MS + 1)
    read.clear()
    made.rewind(1)
    assert len(read) > OTHERS
