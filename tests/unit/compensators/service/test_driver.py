"""The driver saves reads and produce requests only where that cannot change a decision."""

from __future__ import annotations

import asyncio
from dataclasses import replace

import pytest
from tests.support.compensator_harness import AS_OF, entry, run_of

from amends.compensators.core.effects import Succeeded
from amends.compensators.core.execute_command import decide
from amends.compensators.core.idempotency_registry import NoRegistry
from amends.compensators.service import driver
from amends.compensators.service.ledger_reader import WorkflowReader
from amends.kafka.errors import MaybeWritten
from amends.kafka.records import Ack, Record
from amends.schemas.facts import UndoEvent, UndoStatus
from amends.schemas.serialization.codec import decode, encode

BATCH = tuple(entry(step, attempt=0) for step in ("s1", "s2", "s3"))


def rival(step):
    return encode(UndoEvent("w", step, 0, 0, UndoStatus.STARTED, "other"))


class Partition:
    """Acts as the publisher, the follower and the handlers.

    `ahead[n]` is a key and value that lands just before the driver's nth record, and the records in `unacknowledged`
    land without an acknowledgement.
    """

    def __init__(self, ahead=None, unacknowledged=()):
        self.ahead, self.unacknowledged = ahead or {}, unacknowledged
        self.records, self.requests, self.called, self.reads = [], [], [], 0
        self.count = 0

    def begin(self, records):
        self.requests.append([f"{(event := decode(r.value)).step_id} {event.status.value}" for r in records])
        begun = []
        for record in records:
            if self.count in self.ahead:
                self.append(*self.ahead[self.count])
            ack = Ack(0, self.append(record.key, record.value), 0)
            future = asyncio.get_running_loop().create_future()
            future.set_result(MaybeWritten("lost", code="X") if self.count in self.unacknowledged else ack)
            begun.append((record, future))
            self.count += 1
        return begun

    def append(self, key, value):
        self.records.append(Record("ledger", 0, AS_OF + 1 + len(self.records), 0, key, value))
        return self.records[-1].offset

    async def answers(self, begun):
        return [await future for _, future in begun]

    async def publish_each(self, records):
        return await self.answers(self.begin(records))

    async def read(self, partition, key, first, last, deadline_ms):
        self.reads += 1
        return [record for record in self.records if record.key == key and first <= record.offset <= last]

    async def call_undo(self, effect, source):
        self.called.append(effect.entry.step_id)
        await asyncio.sleep(0)
        return Succeeded()

    async def execute(self, command):
        reader = WorkflowReader(self, 0, b"w")
        parts = {"publisher": self, "registry": NoRegistry(), "handlers": self, "reader": reader}
        steps = decide(command, "me", "c1")
        return await driver.Driver(**parts, ledger="ledger", partition=0, key=b"w", source="/c1").play(steps)


@pytest.fixture(autouse=True)
def _hold_for_long(monkeypatch):
    monkeypatch.setattr(driver, "HOLD_MS", 600_000)


@pytest.mark.parametrize("at_once", [False, True])
async def test_a_range_of_only_own_events_is_not_fetched(at_once):
    partition = Partition()
    await partition.execute(run_of(*BATCH, at_once=at_once))
    assert (partition.called, partition.reads) == (["s1", "s2", "s3"], 0)


@pytest.mark.parametrize("at_once", [False, True])
@pytest.mark.parametrize("position", [0, 1, 2])
async def test_a_rival_in_any_gap_between_own_events_is_found(at_once, position):
    partition = Partition({position: (b"w", rival("s3"))})
    await partition.execute(run_of(*BATCH, at_once=at_once))
    assert partition.called == ["s1", "s2"]


async def test_a_record_of_another_workflow_costs_one_read():
    partition = Partition({0: (b"another", rival("s1"))})
    await partition.execute(run_of(*BATCH, at_once=True))
    assert (partition.called, partition.reads) == (["s1", "s2", "s3"], 1)


async def test_an_unacknowledged_write_does_not_vouch_for_an_offset():
    partition = Partition(unacknowledged={1})
    await partition.execute(run_of(*BATCH, at_once=True))
    assert (partition.called, partition.reads) == (["s1"], 1)


async def test_a_command_from_a_longer_ledger_runs_nothing():
    partition = Partition()
    await partition.execute(replace(run_of(*BATCH, at_once=True), as_of=AS_OF + 50))
    assert partition.called == []


async def test_other_bytes_at_an_acknowledged_offset_are_not_taken_for_the_own_event():
    class Recreated(Partition):
        async def read(self, partition, key, first, last, deadline_ms):
            return [Record("ledger", 0, last, 0, key, rival("s1"))]

    partition = Recreated({0: (b"another", b"")})
    await partition.execute(run_of(entry("s1")))
    assert partition.called == []


async def test_a_batch_of_quick_undos_takes_two_writes():
    partition = Partition()
    await partition.execute(run_of(*BATCH, at_once=True))
    assert partition.requests == [[f"s{n} {status}" for n in (1, 2, 3)] for status in ("STARTED", "UNDONE")]


async def test_a_slow_undo_does_not_hold_back_an_earlier_outcome(monkeypatch):
    monkeypatch.setattr(driver, "HOLD_MS", 1)

    class Slow(Partition):
        async def call_undo(self, effect, source):
            while self.called and ["s1 UNDONE"] not in self.requests:  # noqa: ASYNC110
                await asyncio.sleep(0.001)
            return await super().call_undo(effect, source)

    await asyncio.wait_for(Slow().execute(run_of(*BATCH, at_once=True)), 30)


async def test_the_outcome_of_a_retry_is_written_before_the_next_handler_can_block_the_loop():
    written_before = {}

    class Watched(Partition):
        async def call_undo(self, effect, source):
            written_before[effect.entry.step_id] = self.requests[1:]
            return await super().call_undo(effect, source)

    await Watched().execute(run_of(entry("s1", attempt=1), entry("s2", attempt=1), at_once=True))
    assert written_before == {"s1": [], "s2": [["s1 UNDONE"]]}


async def test_a_cancelled_command_still_writes_the_outcomes_that_it_has():
    class Cancelled(Partition):
        async def call_undo(self, effect, source):
            if self.called:
                raise asyncio.CancelledError
            return await super().call_undo(effect, source)

    partition = Cancelled()
    with pytest.raises(asyncio.CancelledError):
        await partition.execute(run_of(*BATCH, at_once=True))
    assert partition.requests[1:] == [["s1 UNDONE"]]
