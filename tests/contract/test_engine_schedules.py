"""Two owners of a partition reach the same state under any schedule of failovers, crashes and zombies."""

from __future__ import annotations

import pytest
from hypothesis import given
from hypothesis import strategies as st
from tests.contract.tally import Count, Tally, decode

from amends.processors.engines.in_memory.engine import MemoryBroker, MemoryEngine
from amends.schemas.topics import Topics

TOPICS = Topics()
KEYS = (b"a", b"b", b"c")
STEPS = ("fold", "send", "checkpoint", "tick", "crash", "take", "lose")
Action = tuple[str, int]  # what, and which key or which owner

actions = st.lists(
    st.one_of(
        st.tuples(st.just("append"), st.integers(0, len(KEYS) - 1)),
        st.tuples(st.sampled_from(STEPS), st.integers(0, 1)),
        # Most of the time owners work.
        st.tuples(st.sampled_from(("fold", "send", "checkpoint")), st.integers(0, 1)),
    ),
    max_size=120,
)


class Schedule:
    def __init__(self) -> None:
        self.now_ms = 0
        self.broker = MemoryBroker(1, lambda: self.now_ms)
        self.owners = [
            MemoryEngine(self.broker, TOPICS, lambda partition: Tally(partition, TOPICS), lambda: self.now_ms)
            for _ in range(2)
        ]
        self.expected: dict[bytes, Count] = {}

    def act(self, action: Action) -> None:
        what, which = action
        self.now_ms += 1
        if what == "append":
            self.append(KEYS[which])
            return
        owner = self.owners[which]
        if what == "take":
            owner.take(0)
        elif what == "crash":
            owner.crash()
        elif 0 in owner.partitions:
            step = {"fold": owner.apply_next, "send": owner.send_next, "checkpoint": owner.checkpoint}
            {**step, "tick": owner.tick, "lose": owner.lose}[what](0)

    def append(self, key: bytes) -> None:
        value = b"%d" % self.now_ms
        offset = self.broker.append(TOPICS.ledger, key=key, value=value).offset
        self.expected[key] = self.expected.get(key, Count()).with_event(offset, 0, value)

    def state(self) -> dict[bytes, Count]:
        return {r.key or b"": decode(r.value or b"") for r in self.broker.read(TOPICS.changelog(), 0)}

    def emitted(self) -> list[tuple[bytes, Count]]:
        return [(r.key or b"", decode(r.value or b"")) for r in self.broker.read(TOPICS.workflows, 0)]


@given(actions)
def test_the_durable_state_always_matches_a_prefix_of_the_ledger(done: list[Action]) -> None:
    schedule = Schedule()
    for action in done:
        schedule.act(action)
        committed = schedule.broker.committed("amends", TOPICS.ledger, 0) or 0
        wanted: dict[bytes, Count] = {}
        for event in schedule.broker.read(TOPICS.ledger, 0)[:committed]:
            key = event.key or b""
            wanted[key] = wanted.get(key, Count()).with_event(event.offset, 0, event.value)
        assert schedule.state() == wanted


@given(actions)
def test_what_a_checkpoint_covers_was_emitted_before_it(done: list[Action]) -> None:
    schedule = Schedule()
    for action in done:
        schedule.act(action)
        emitted = schedule.emitted()
        for key, count in schedule.state().items():
            assert any(k == key and e.count >= count.count for k, e in emitted)


@pytest.mark.failure_case("C40")
@given(actions)
def test_the_last_owner_of_the_partition_ends_in_the_ledgers_state(done: list[Action]) -> None:
    schedule = Schedule()
    for action in done:
        schedule.act(action)
    schedule.owners[0].take(0)
    schedule.owners[0].settle()
    assert schedule.state() == schedule.expected
    last = dict(schedule.emitted())
    assert {key: last[key].count for key in schedule.expected} == {k: c.count for k, c in schedule.expected.items()}
