"""Partition assignment under Faust: new owners, unresponsive members, and former owners that must stop committing."""

from __future__ import annotations

import asyncio
import gc
import threading
import weakref
from collections.abc import AsyncIterator, Callable, Sequence
from typing import Any, cast

import pytest
from tests.contract.tally import Tally
from tests.unit.processors.engines.faust.fake_changelog import Changelog, turns

from amends.kafka.errors import ReadTimedOut
from amends.kafka.settings import KafkaSettings
from amends.processors.engines.faust.assignment import PartitionAssignment
from amends.processors.engines.faust.broker_queries import BrokerQueries
from amends.processors.engines.faust.changelog_repair import ChangelogRepair
from amends.processors.engines.faust.membership import PauseDetector
from amends.processors.engines.faust.recovery import FaustRecoveredPartition
from amends.processors.engines.faust.seek import GapSeeker
from amends.processors.engines.in_memory.engine import StoredRecord
from amends.processors.runtime.interfaces import no_faults
from amends.processors.runtime.owned_partition import OwnedPartition
from amends.processors.runtime.partition_driver import PartitionDriver
from amends.processors.runtime.restore import InterruptedTakeoverError
from amends.processors.settings import ProcessorSettings
from amends.processors.store.commit_markers import COMMIT_MARKER_KEY, StateVersion, Value, VersionStamp
from amends.schemas.topics import Topics

TOPICS = Topics()
SLEPT_MS, SILENT_MS = 4_000, 3_000


def going_on() -> bool:
    return True


class Member:
    """A member of the group whose clock, changelog and reading of state the test holds."""

    def __init__(self, rebuild: Sequence[int] = ()) -> None:
        self.now_s = 100.0
        self.changelog = Changelog()
        self.finish_replay: list[frozenset[int]] = []
        self.while_reading: Callable[[], object] = lambda: None
        self.faults: list[ReadTimedOut] = []
        self.swept: list[tuple[int, StateVersion]] = []
        self.sweeps_take_long = False
        self.late: list[tuple[bytes, Value, VersionStamp]] = []
        kafka, settings = KafkaSettings(), ProcessorSettings(engine="faust")
        self.wakefulness = PauseDetector(slept_ms=SLEPT_MS, silent_ms=SILENT_MS, monotonic_s=lambda: self.now_s)
        self.asking = BrokerQueries(kafka, settings, lambda partition: Tally(partition, TOPICS), lambda _: True)
        self.serving = PartitionDriver(kafka, settings)
        self.sweeps = ChangelogRepair(self.late_records, first_ms=1_000, every_ms=10_000)
        self.holding = PartitionAssignment(
            self.read,
            self.serving,
            self.sweeps,
            GapSeeker(TOPICS.ledger, self.asking.ledger_begins, lambda: cast(Any, None)),
            self.wakefulness,
            rebuild=set(rebuild),
            checkpoint_ms=10,
            write=self.changelog.write,
            faults=no_faults,
        )

    async def read(self, partitions: frozenset[int], rebuild: frozenset[int]) -> Sequence[FaustRecoveredPartition]:
        self.finish_replay.append(rebuild)
        self.while_reading()
        await asyncio.sleep(0)
        if self.faults:
            raise self.faults.pop(0)
        return [
            FaustRecoveredPartition(OwnedPartition(partition, Tally(partition, TOPICS), 0), 0, 0, [])
            for partition in partitions
        ]

    async def late_records(
        self, partition: int, since: int, rank: StateVersion, goes_on: Callable[[int], bool]
    ) -> tuple[list[tuple[bytes, Value, VersionStamp]], int, StateVersion]:
        self.swept.append((since, rank))
        while self.sweeps_take_long:  # as a changelog is read, a batch at a time
            await asyncio.sleep(0)
            if not goes_on(1):
                raise InterruptedTakeoverError
        if self.faults:
            raise self.faults.pop(0)
        return self.late, since + 5, rank

    async def take(self) -> None:
        await self.holding.take(frozenset({0}), going_on)

    def process(self) -> None:
        """Apply an event whose checkpoint waits for no output record."""
        (writer,) = self.holding
        writer.owned.take(StoredRecord(TOPICS.ledger, 0, 0, 1_000, b"a", b"fact"))

    def written(self) -> list[bytes]:
        return [key for key, _ in self.changelog.written]

    def close(self) -> None:
        self.serving.close()
        self.asking.close()

    def sleep(self) -> None:
        """Sleep for longer than goes unseen."""
        self.now_s += SLEPT_MS / 1_000 + 1


@pytest.fixture
async def member() -> AsyncIterator[Member]:
    made = Member()
    yield made
    made.close()


async def test_a_member_that_was_suspended_during_recovery_waits_before_it_applies_events(member: Member) -> None:
    member.while_reading = member.sleep
    taking = asyncio.create_task(member.take())
    await turns()
    assert list(member.holding) == []
    assert list(member.holding.taking) == [0]
    member.now_s += SILENT_MS / 1_000
    await taking
    assert [writer.partition for writer in member.holding] == [0]


async def test_a_member_that_was_suspended_and_replaced_during_recovery_holds_nothing(member: Member) -> None:
    member.while_reading = member.sleep
    taking = asyncio.create_task(member.take())
    await turns()
    await member.holding.give_up(keep=True)
    member.now_s += SILENT_MS / 1_000
    await taking
    assert list(member.holding) == []


async def test_a_partition_revoked_while_its_state_is_read_is_neither_held_nor_recovering(member: Member) -> None:
    taking = asyncio.create_task(member.take())
    await asyncio.sleep(0)
    assert list(member.holding.taking) == [0]
    await member.holding.give_up(keep=True)
    assert not member.holding.taking, "else the watchdog would wait for what nobody does"
    await taking
    assert list(member.holding) == []


async def test_a_recovery_that_a_broker_outage_interrupted_is_retried(
    member: Member, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("amends.processors.engines.faust.assignment.TAKE_AGAIN_S", 0.0)
    member.faults.append(ReadTimedOut("the broker is away"))
    await member.take()
    assert len(member.finish_replay) == 2
    assert [writer.partition for writer in member.holding] == [0]


async def test_a_partition_is_rebuilt_again_until_one_of_its_checkpoints_is_committed() -> None:
    member = Member(rebuild=[0, 1])
    try:
        await member.take()
        await member.holding.give_up(keep=False)
        await member.take()
        member.process()
        giving_up = asyncio.create_task(member.holding.give_up(keep=True))
        while not giving_up.done():
            await turns()
            member.changelog.answer()
        await giving_up
        await member.take()
    finally:
        member.close()
    assert member.finish_replay == [{0, 1}, {0, 1}, {1}]
    assert member.holding.kept == 1


async def test_an_owner_that_loses_its_partition_during_a_checkpoint_writes_no_commit_marker(member: Member) -> None:
    await member.take()
    member.process()
    (writer,) = member.holding
    writer.advance(0)
    writer.advance(1_000)
    await turns()
    assert member.written() == [b"a"]
    await member.holding.give_up(keep=False)
    member.changelog.answer()
    await turns()
    assert member.written() == [b"a"]


async def test_a_last_checkpoint_that_takes_too_long_is_aborted_and_never_committed(
    member: Member, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("amends.processors.engines.faust.assignment.LAST_CHECKPOINT_S", 0.05)
    await member.take()
    member.process()
    with pytest.raises(TimeoutError):
        await member.holding.give_up(keep=True)
    assert list(member.holding) == []
    member.changelog.answer()
    await turns()
    assert member.written() == [b"a"]
    assert COMMIT_MARKER_KEY not in member.written()


async def test_a_suspended_member_skips_the_last_checkpoint_and_counts_the_pending_one_as_refused(
    member: Member,
) -> None:
    await member.take()
    member.process()
    (writer,) = member.holding
    writer.advance(0)
    writer.advance(1_000)
    await turns()
    member.now_s += SLEPT_MS / 1_000 + 1
    await member.holding.give_up(keep=True)
    assert member.written() == [b"a"]
    assert member.holding.refused == 1


async def test_the_state_of_a_released_partition_is_freed_before_the_next_is_read(member: Member) -> None:
    await member.take()
    state: Any = next(iter(member.holding)).owned.state_machine
    state.cycle = state  # the real state has reference cycles too
    released = weakref.ref(state)
    del state
    while_reading: list[object] = []
    member.while_reading = lambda: while_reading.append(released())
    gc.disable()
    try:
        await member.holding.give_up(keep=True)
        await member.take()
    finally:
        gc.enable()
    assert while_reading == [None]


async def test_a_released_partition_gets_no_repair_pass(member: Member) -> None:
    await member.take()
    (writer,) = member.holding
    await member.holding.give_up(keep=False)
    await member.sweeps.sweep(writer, 0)
    assert member.swept == []


async def test_a_repair_pass_is_aborted_when_its_partition_is_released(member: Member) -> None:
    await member.take()
    (writer,) = member.holding
    member.sweeps_take_long = True
    sweeping = asyncio.create_task(member.sweeps.sweep(writer, 0))
    await turns()
    await member.holding.give_up(keep=False)
    await asyncio.wait_for(sweeping, 60)
    assert list(member.holding) == []


async def test_a_repair_pass_resumes_where_the_last_ended_and_repeats_soon_after_a_finding(
    member: Member,
) -> None:
    await member.take()
    (writer,) = member.holding
    late = (b"old", b"counts", VersionStamp(StateVersion(0, -1), 5))
    member.faults.append(ReadTimedOut("the broker is away"))
    await member.sweeps.sweep(writer, 0)
    assert member.sweeps.due(999) == []
    assert member.sweeps.due(1_000) == [writer]
    member.late = [late]
    await member.sweeps.sweep(writer, 1_000)
    assert member.sweeps.due(2_000) == [writer]
    member.late = []
    await member.sweeps.sweep(writer, 2_000)
    assert member.sweeps.due(11_999) == []
    assert member.sweeps.due(12_000) == [writer]
    assert [since for since, _ in member.swept] == [0, 0, 5]
    writer.advance(0)
    await turns()
    assert member.changelog.written == [(late[0], late[2])]


async def test_recovery_does_not_wait_for_a_repair_pass(member: Member, monkeypatch: pytest.MonkeyPatch) -> None:
    is_over = threading.Event()

    def read_for_long(*args: object) -> tuple[list[object], int, StateVersion]:
        is_over.wait(30)
        return [], 0, StateVersion(0, 0)

    monkeypatch.setattr("amends.processors.engines.faust.broker_queries.late_records", read_for_long)
    sweeping = asyncio.create_task(member.asking.late_records(0, 0, StateVersion(0, 0), lambda _: True))
    await turns()
    try:
        assert await asyncio.wait_for(member.asking.take(frozenset(), frozenset()), 60) == []
        assert not sweeping.done()
    finally:
        is_over.set()
    await sweeping
