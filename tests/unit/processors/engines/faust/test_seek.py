"""Seeking backwards with Faust's own consumer, on an in-memory topic that drops records once."""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import AsyncIterator, Collection, Mapping
from types import SimpleNamespace
from typing import Any, cast

import pytest
from faust.transport.consumer import Consumer
from faust.types import TP, Message
from faust.types.tuples import ConsumerMessage
from tests.contract.tally import Tally

from amends.kafka.errors import ReadTimedOut
from amends.kafka.settings import KafkaSettings
from amends.processors.engines.faust.checkpoints import FaustCheckpointWriter
from amends.processors.engines.faust.recovery import FaustRecoveredPartition
from amends.processors.engines.faust.seek import REWINDS_MAX, GapSeeker
from amends.processors.engines.faust.worker import ProcessorApp, make_app
from amends.processors.engines.in_memory.engine import StoredRecord
from amends.processors.runtime.interfaces import LedgerHoleError, no_faults
from amends.processors.runtime.owned_partition import OwnedPartition
from amends.processors.settings import ProcessorSettings
from amends.schemas.topics import Topics

TOPICS = Topics()
LEDGER_TP = TP(TOPICS.ledger, 0)
EVENTS = 30
BATCH = 10
DEADLINE_S = 20.0


class LedgerConsumer(Consumer):
    """Faust's consumer over a partition in memory: what is fetched, and where it goes on; the rest is Faust's.

    `loses`: offsets that are skipped when they are first fetched. `deaf`: seeks that come to nothing.
    """

    def __init__(self, app: ProcessorApp, *, loses: Collection[int] = (), deaf: int = 0, **more: Any) -> None:
        self.inbox: asyncio.Queue[Message] = asyncio.Queue()

        async def hand_over(message: Message) -> None:
            await self.inbox.put(message)

        async def nothing(*args: Any) -> None:
            return

        super().__init__(app.transport, hand_over, nothing, nothing, **more)
        self.at = 0
        self.loses = set(loses)
        self.deaf = deaf
        self.seeks: list[int] = []
        self._set_active_tps({LEDGER_TP})

    async def _getmany(self, active_partitions: set[TP] | None, timeout: float) -> dict[TP, list[int]]:
        await asyncio.sleep(0)
        if LEDGER_TP not in (active_partitions or ()):
            return {}
        batch = [offset for offset in range(self.at, min(self.at + BATCH, EVENTS)) if offset not in self.loses]
        self.loses -= set(range(self.at, self.at + BATCH))
        self.at = min(self.at + BATCH, EVENTS)
        return {LEDGER_TP: batch}

    def _to_message(self, tp: TP, record: int) -> ConsumerMessage:
        return ConsumerMessage(tp.topic, tp.partition, record, 1.0, 1, [], b"key", b"fact %d" % record, None, tp=tp)

    async def seek_wait(self, partitions: Mapping[TP, int]) -> None:
        self.seeks.append(partitions[LEDGER_TP])
        if len(self.seeks) <= self.deaf:
            return
        self.at = partitions[LEDGER_TP]
        if self.at > 0:
            self._read_offset[LEDGER_TP] = self.at
        else:
            self._read_offset.pop(LEDGER_TP, None)

    async def sleep(self, n: float) -> None:
        await asyncio.sleep(min(n, 0.01))  # Faust sleeps for a second whenever it finds the partition paused

    def assignment(self) -> set[TP]:
        return {LEDGER_TP}

    def highwater(self, tp: TP) -> int:
        return EVENTS

    @contextlib.asynccontextmanager
    async def reading(self) -> AsyncIterator[None]:
        """Let Faust read, as its fetcher does."""
        fetcher = cast(Any, SimpleNamespace(_stopped=asyncio.Event()))
        reading = asyncio.get_running_loop().create_task(self._drain_messages(fetcher))
        try:
            yield
        finally:
            fetcher._stopped.set()
            self._stopped.set()
            reading.cancel()
            with contextlib.suppress(asyncio.CancelledError):
                await reading


LedgerConsumer.__abstractmethods__ = frozenset()  # what a driver for a broker has besides is not used here


def consumer_of(app: ProcessorApp, *, loses: Collection[int] = (), deaf: int = 0) -> LedgerConsumer:
    made: LedgerConsumer = cast(Any, LedgerConsumer)(app, loses=loses, deaf=deaf)
    return made


class Ledger:
    """A partition that is held, and where its ledger begins."""

    def __init__(self, next_offset: int = 0, *, again_s: float = 0.2) -> None:
        self.begins = 0
        self.asked = 0
        self.faults: list[ReadTimedOut] = []
        self.consumer: LedgerConsumer
        self.owned = OwnedPartition(0, Tally(0, TOPICS), next_offset)
        self.writer = FaustCheckpointWriter(
            FaustRecoveredPartition(self.owned, 0, 0, []),
            writer=1,
            checkpoint_ms=10,
            write=cast(Any, None),
            awake=cast(Any, None),
            faults=no_faults,
        )
        self.rewinds = GapSeeker(TOPICS.ledger, self._begins, lambda: self.consumer, again_s=again_s)
        self.rewinds.hold(self.writer, is_passed=False)

    async def _begins(self, partition: int) -> int:
        self.asked += 1
        if self.faults:
            raise self.faults.pop(0)
        return self.begins

    async def take(self, offset: int) -> None:
        """What the agent's body does with an event."""
        if await self.rewinds.comes_in_order(self.writer, offset):
            self.owned.take(StoredRecord(TOPICS.ledger, 0, offset, 1_000, b"key", b"fact %d" % offset))

    async def process(self) -> None:
        """Apply what Faust hands over, to the ledger's end."""
        while self.owned.next_offset < EVENTS:
            message = await asyncio.wait_for(self.consumer.inbox.get(), DEADLINE_S)
            await self.take(message.offset)


@pytest.fixture
def app() -> Any:
    made = make_app(KafkaSettings(), ProcessorSettings(engine="faust"), lambda partition: Tally(partition, TOPICS))
    yield made
    made.engine.close()


async def test_events_that_faust_loses_in_a_batch_are_reread_before_later_ones(app: ProcessorApp) -> None:
    ledger = Ledger(again_s=DEADLINE_S)
    ledger.consumer = consumer_of(app, loses={3, 4, 13})
    async with ledger.consumer.reading():
        await ledger.process()
    assert ledger.owned.state_machine.applied_to == EVENTS - 1
    assert ledger.consumer.seeks == [3, 13], "nothing of the batch at hand came between and made one vain"


async def test_an_event_that_is_still_missing_is_sought_again(app: ProcessorApp) -> None:
    ledger = Ledger()
    ledger.consumer = consumer_of(app, loses={3}, deaf=1)
    async with asyncio.timeout(DEADLINE_S), ledger.consumer.reading():
        while len(ledger.consumer.seeks) < 2:
            await ledger.take((await ledger.consumer.inbox.get()).offset)
            if ledger.consumer.at == EVENTS and ledger.consumer.inbox.empty():
                ledger.consumer.at -= BATCH  # events go on coming
                ledger.consumer._read_offset[LEDGER_TP] = ledger.consumer.at
        await ledger.process()
    assert set(ledger.consumer.seeks) == {3}


async def test_a_partition_is_read_from_its_first_event_if_the_groups_offset_is_past_it(app: ProcessorApp) -> None:
    ledger = Ledger()
    ledger.rewinds.hold(ledger.writer, is_passed=True)
    ledger.consumer = consumer_of(app)
    ledger.consumer.at = EVENTS
    async with ledger.consumer.reading():
        assert ledger.rewinds.due() == [ledger.writer]
        assert ledger.rewinds.due() == []
        await ledger.rewinds.go_back(ledger.writer, 0)
        await ledger.process()


async def test_a_failed_query_for_the_ledgers_start_is_retried_without_a_new_event(
    app: ProcessorApp,
) -> None:
    ledger, now_s = Ledger(), 100.0
    ledger.rewinds = GapSeeker(
        TOPICS.ledger, ledger._begins, lambda: ledger.consumer, again_s=1.0, monotonic_s=lambda: now_s
    )
    ledger.rewinds.hold(ledger.writer, is_passed=False)
    ledger.consumer = consumer_of(app)
    ledger.faults.append(ReadTimedOut("the broker is away"))
    await ledger.take(5)
    assert ledger.consumer.seeks == []
    assert ledger.rewinds.due() == [], "not at once: the broker was away a moment ago"
    now_s += 1.1
    assert ledger.rewinds.due() == [ledger.writer]
    await ledger.rewinds.go_back(ledger.writer, 5)
    assert ledger.consumer.seeks == [0]


async def test_an_event_that_the_ledger_no_longer_holds_is_an_error_with_a_message(app: ProcessorApp) -> None:
    ledger = Ledger(3)
    ledger.begins = 4
    ledger.consumer = consumer_of(app)
    with pytest.raises(LedgerHoleError, match="expected offset 3 but found 5"):
        await ledger.take(5)


async def test_an_event_that_stays_missing_is_an_error_and_many_recovered_ones_are_not(
    app: ProcessorApp, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("amends.processors.engines.faust.seek.BATCH_DRAIN_S", 0.0)
    ledger = Ledger(again_s=0.0)
    ledger.consumer = consumer_of(app)
    for offset in range(2 * REWINDS_MAX):
        await ledger.take(offset + 1)
        await ledger.take(offset)
    for _ in range(REWINDS_MAX):
        await ledger.take(EVENTS + 2 * REWINDS_MAX)
    with pytest.raises(LedgerHoleError):
        await ledger.take(EVENTS + 2 * REWINDS_MAX)


async def test_a_partition_that_is_revoked_meanwhile_is_not_sought(
    app: ProcessorApp,
) -> None:
    ledger = Ledger()
    ledger.consumer = consumer_of(app)
    going = asyncio.create_task(ledger.take(5))
    while LEDGER_TP not in ledger.consumer._paused_partitions:  # noqa: ASYNC110  # Faust tells nobody
        await asyncio.sleep(0)
    ledger.writer.drop()
    ledger.rewinds.drop()
    await going
    assert ledger.consumer.seeks == []
