"""Checkpoints under Faust: the order of writes, and what an unacknowledged write blocks."""

from __future__ import annotations

import asyncio
from types import SimpleNamespace
from typing import Any, NoReturn, cast

import pytest
from faust.types import EventT
from tests.contract.tally import Tally
from tests.unit.processors.engines.faust.fake_changelog import Changelog, turns

from amends.kafka.settings import KafkaSettings
from amends.processors.engines.faust.checkpoints import ChangelogLostError, FaustCheckpointWriter
from amends.processors.engines.faust.engine import FaustEngine
from amends.processors.engines.faust.membership import PauseDetector
from amends.processors.engines.faust.recovery import FaustRecoveredPartition
from amends.processors.engines.faust.worker import SendGuard, make_app
from amends.processors.engines.in_memory.engine import StoredRecord
from amends.processors.runtime.interfaces import EngineError, no_faults
from amends.processors.runtime.owned_partition import OwnedPartition
from amends.processors.settings import ProcessorSettings
from amends.processors.store.commit_markers import COMMIT_MARKER_KEY, StateVersion, VersionStamp
from amends.schemas.topics import Topics

TOPICS = Topics()


class Held:
    """A checkpoint writer of a partition with two events applied and confirmed, and what Faust was told is done."""

    def __init__(self, contested: dict[bytes, bytes | None] | None = None) -> None:
        self.changelog = Changelog()
        self.done: list[int] = []
        self.owned = OwnedPartition(0, Tally(0, TOPICS), 0)
        for offset, key in enumerate((b"a", b"b")):
            self.owned.take(StoredRecord(TOPICS.ledger, 0, offset, 1_000, key, b"fact"))
        for number, _ in self.owned.take_outputs(0, timers=False):
            self.owned.confirm(number)
        self.writer = FaustCheckpointWriter(
            FaustRecoveredPartition(self.owned, 3, 0, [], contested=contested or {}),
            writer=7,
            checkpoint_ms=10,
            write=self.changelog.write,
            awake=self._awake,
            faults=no_faults,
        )

    async def _awake(self) -> None:
        return

    async def events_done(self) -> None:
        async def acknowledge(event: EventT[Any]) -> None:
            self.done.append(cast(Any, event).offset)

        for offset in range(2):
            await self.writer.done(offset, cast("EventT[Any]", SimpleNamespace(offset=offset)), acknowledge)


async def test_the_commit_marker_waits_for_every_change_and_events_are_acknowledged_after_it() -> None:
    held = Held()
    await held.events_done()
    last = asyncio.create_task(held.writer.last())
    await turns()
    mark = VersionStamp(StateVersion(3, 1), 7)
    assert held.changelog.written == [(b"a", mark), (b"b", mark)]
    held.changelog.answer()
    await turns()
    assert held.changelog.written[2:] == [(COMMIT_MARKER_KEY, mark)]
    assert held.done == []
    held.changelog.answer()
    await last
    assert held.done == [0, 1]
    assert not held.owned.dirty


async def test_an_unacknowledged_change_is_never_committed() -> None:
    held = Held()
    await held.events_done()
    last = asyncio.create_task(held.writer.last())
    await turns()
    held.changelog.answer(RuntimeError("MessageSizeTooLarge"))
    with pytest.raises(ChangelogLostError, match=r"MessageSizeTooLarge.*max\.message\.bytes"):
        await last
    assert COMMIT_MARKER_KEY not in [key for key, _ in held.changelog.written]
    assert held.done == []


async def test_a_revoked_partition_writes_nothing_more() -> None:
    held = Held()
    held.writer.drop()
    await held.writer.last()
    assert held.changelog.written == []


async def test_a_checkpoint_in_progress_on_a_revoked_partition_is_never_committed() -> None:
    held = Held()
    held.writer.advance(0)
    held.writer.advance(1_000)
    await turns()
    assert len(held.changelog.written) == 2
    held.writer.drop()
    held.changelog.answer()
    await turns()
    assert COMMIT_MARKER_KEY not in [key for key, _ in held.changelog.written]


async def test_queued_writes_of_a_revoked_partition_are_dropped() -> None:
    held = Held()
    held.changelog.takes.clear()
    held.writer.advance(0)
    held.writer.advance(1_000)
    await turns()
    held.writer.drop()
    held.changelog.takes.set()
    await turns()
    assert held.changelog.written == []


async def test_a_last_checkpoint_of_a_partition_that_was_revoked_meanwhile_is_never_committed() -> None:
    held = Held()
    last = asyncio.create_task(held.writer.last())
    await turns()
    held.writer.drop()
    held.changelog.answer()
    await last
    assert COMMIT_MARKER_KEY not in [key for key, _ in held.changelog.written]


async def kept(held: Held) -> None:
    """Confirm what was emitted, and answer until a checkpoint is kept."""
    for number, _ in held.owned.take_outputs(0, timers=False):
        held.owned.confirm(number)
    last = asyncio.create_task(held.writer.last())
    while not last.done():
        await turns()
        held.changelog.answer()


async def test_no_two_checkpoints_of_an_owner_have_the_same_version() -> None:
    """Records of a rank whose seal stands would count before they are all there."""
    held = Held()
    held.owned.take(StoredRecord(TOPICS.ledger, 0, 2, 1_000, b"c", b"again 0"))
    await kept(held)
    stretch = held.owned.state_machine.next_replay()
    assert stretch is not None
    held.owned.finish_replay(stretch)
    await kept(held)
    seals = [mark.version for key, mark in held.changelog.written if key == COMMIT_MARKER_KEY]
    assert seals == [StateVersion(3, 2), StateVersion(3, 2, 1)]


async def test_uncommitted_writes_of_other_owners_are_overwritten_in_the_first_checkpoint() -> None:
    held = Held({b"old": b"counts", b"new": None, b"a": b"before"})
    await kept(held)
    first = list(held.changelog.written)
    assert sorted(key for key, _ in first) == [COMMIT_MARKER_KEY, b"a", b"b", b"new", b"old"]
    held.owned.take(StoredRecord(TOPICS.ledger, 0, 2, 1_000, b"c", b"fact"))
    await kept(held)
    assert [key for key, _ in held.changelog.written[len(first) :]] == [b"c", COMMIT_MARKER_KEY]


async def test_an_event_that_is_already_in_the_state_is_acknowledged_at_once() -> None:
    held = Held()
    last = asyncio.create_task(held.writer.last())
    await turns()
    held.changelog.answer()
    await turns()
    held.changelog.answer()
    await last
    await held.events_done()
    assert held.done == [0, 1]


def test_a_member_suspended_past_its_session_waits_for_the_group() -> None:
    now_s = 100.0
    wakefulness = PauseDetector(slept_ms=4_000, silent_ms=3_000, monotonic_s=lambda: now_s)
    now_s += 3.9
    assert not wakefulness.look()
    now_s += 4.1
    assert wakefulness.look()
    now_s += 2.9
    assert wakefulness.look()
    now_s += 0.2
    assert not wakefulness.look()


def test_a_member_that_is_assigned_its_partitions_again_stops_waiting() -> None:
    now_s = 100.0
    wakefulness = PauseDetector(slept_ms=4_000, silent_ms=3_000, monotonic_s=lambda: now_s)
    now_s += 5
    assert wakefulness.look()
    wakefulness.is_member()
    assert not wakefulness.look()


def test_a_send_of_faust_that_fails_ends_the_process() -> None:
    told: list[BaseException] = []
    SendGuard(told.append).on_send_error(cast(Any, None), RuntimeError("no answer"), None)
    assert isinstance(told[0], EngineError)
    assert "no answer" in str(told[0])


class Raising(Tally):
    def apply_record(self, record: object) -> None:
        raise RuntimeError("a bug")


async def test_an_error_does_not_escape_the_faust_agent_and_the_event_is_not_acknowledged() -> None:
    engine = FaustEngine(KafkaSettings(), ProcessorSettings(), lambda partition: Tally(partition, TOPICS))
    told: list[EngineError] = []
    engine.on_failure = told.append
    engine.write = Changelog().write
    engine._holding.hold(FaustRecoveredPartition(OwnedPartition(0, Raising(0, TOPICS), 0), 0, 0, []))
    message = SimpleNamespace(partition=0, offset=0, timestamp=1.0, key=b"a", value=b"fact", headers=[])
    done: list[object] = []

    async def acknowledge(event: EventT[Any]) -> None:
        done.append(event)

    try:
        await engine.take_event(cast("EventT[Any]", SimpleNamespace(message=message)), acknowledge)
    finally:
        engine.close()
    assert [str(error) for error in told] == ["RuntimeError: a bug"]
    assert done == []


class Unkeepable(Tally):
    def changes(self) -> NoReturn:
        raise RuntimeError("a bug")


async def test_leaving_releases_everything_and_never_raises_if_the_last_checkpoint_fails() -> None:
    engine = FaustEngine(KafkaSettings(), ProcessorSettings(), lambda partition: Tally(partition, TOPICS))
    told: list[EngineError] = []
    engine.on_failure = told.append
    engine.write = Changelog().write
    tenure = OwnedPartition(0, Unkeepable(0, TOPICS), 0)
    engine._holding.hold(FaustRecoveredPartition(tenure, 0, 0, []))
    tenure.take(StoredRecord(TOPICS.ledger, 0, 0, 1_000, b"a", b"fact"))
    try:
        await engine.leave()
    finally:
        engine.close()
    assert [str(error) for error in told] == ["RuntimeError: a bug"]
    assert engine.progress.partitions == ()


def test_the_app_is_one_agent_and_one_table_with_our_changelog() -> None:
    kafka = KafkaSettings(topic_prefix="mine")
    app = make_app(kafka, ProcessorSettings(engine="faust"), lambda partition: Tally(partition, kafka.topics))
    try:
        (agent,) = app.agents.values()
        assert agent.concurrency == 1
        assert agent.channel.get_topic_name() == "mine.ledger"
        (table,) = app.tables.values()
        assert table.changelog_topic.get_topic_name() == "mine.processor-faust-changelog"
        with pytest.raises(TypeError, match="state machine may write this table"):
            table.data[b"a"] = b"x"
    finally:
        app.engine.close()
