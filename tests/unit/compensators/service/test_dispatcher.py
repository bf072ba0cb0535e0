"""The dispatcher keeps order within a sequence, bounds total concurrency, and commits only finished work."""

from __future__ import annotations

import asyncio
from dataclasses import replace
from itertools import permutations

from tests.support.compensator_harness import entry, probe, resend, run_of

from amends.compensators.service.dispatcher import Dispatcher
from amends.compensators.service.lane_consumer import Delivery, PartitionAssignment, UnreadableCommand
from amends.compensators.service.offset_tracker import PartitionProgress
from amends.kafka.records import Record
from amends.schemas.attributes.undo_requests import DRY_ROLE
from amends.schemas.commands import Command
from amends.schemas.contract import POSTGRES_TRANSACTION


def delivery(
    key: str,
    offset: int,
    command: Command | None = None,
    *,
    assignment: PartitionAssignment | None = None,
    lane: str = "default",
) -> Delivery:
    record = Record("amends.undo.default", 0, offset, 0, key.encode(), b"")
    readable = command or run_of(entry(f"s{offset}"))
    return Delivery(lane, record, assignment or PartitionAssignment(0), 0, readable)


class DispatcherRig:
    """Deliveries that go on until they are told to end."""

    def __init__(self, concurrency_max: int = 100, of_tool_max: int | None = None) -> None:
        self.begun: list[tuple[str, int]] = []
        self.dropped: list[int] = []
        self._gates: dict[int, asyncio.Event] = {}
        self.dispatcher = Dispatcher(
            self._run,
            lambda given: self.dropped.append(given.record.offset),
            concurrency_max=concurrency_max,
            of_tool_max=of_tool_max,
        )

    async def _run(self, given: Delivery) -> None:
        key = (given.record.key or b"").decode()
        self.begun.append((key, given.record.offset))
        gate = self._gates[given.record.offset] = asyncio.Event()
        await gate.wait()

    async def put(self, *deliveries: Delivery) -> None:
        self.dispatcher.put(deliveries)
        await self.settle()

    async def end(self, offset: int) -> None:
        self._gates[offset].set()
        await self.settle()

    async def settle(self) -> None:
        for _ in range(5):
            await asyncio.sleep(0)


async def test_retries_of_one_workflow_follow_one_another_and_others_run_beside_them() -> None:
    harness = DispatcherRig()
    await harness.put(delivery("a", 1), delivery("a", 2), delivery("b", 3))
    assert harness.begun == [("a", 1), ("b", 3)]
    await harness.end(1)
    assert harness.begun == [("a", 1), ("b", 3), ("a", 2)]
    assert harness.dispatcher.open == 2
    await harness.end(2)
    await harness.end(3)
    assert harness.dispatcher.open == 0


async def test_first_attempts_run_side_by_side_unless_they_repeat_a_batch_or_lock_rows() -> None:
    harness = DispatcherRig()
    batch = run_of(entry("s1", attempt=0), entry("s2", attempt=0))
    single = run_of(entry("s3", attempt=0))
    locking = [run_of(entry(step, attempt=0, tool_name=POSTGRES_TRANSACTION)) for step in ("t1", "t2")]
    await harness.put(*(delivery("a", offset, each) for offset, each in enumerate((batch, single, *locking))))
    await harness.put(delivery("a", 4, batch))
    assert harness.begun == [("a", 0), ("a", 1), ("a", 2)]
    for offset in range(5):
        await harness.end(offset)
    assert harness.dispatcher.open == 0


async def test_dry_checks_run_together_unless_they_lock_rows_and_a_running_one_is_not_repeated() -> None:
    harness = DispatcherRig()
    read = replace(probe(), attributes={DRY_ROLE: "capture"})
    locking = replace(read, tool_name=POSTGRES_TRANSACTION)
    checks = [replace(each, step_id=f"s{n}") for n, each in enumerate((read, read, locking, locking))]
    await harness.put(*(delivery("a", offset, each) for offset, each in enumerate(checks)))
    await harness.put(delivery("a", 4, checks[2]))
    assert (harness.begun, harness.dropped) == ([("a", 0), ("a", 1), ("a", 2)], [4])
    for offset in range(4):
        await harness.end(offset)
    assert harness.dispatcher.open == 0


async def test_no_more_run_at_once_than_the_bound_and_a_busy_workflow_does_not_keep_others_out() -> None:
    harness = DispatcherRig(concurrency_max=1)
    await harness.put(delivery("a", 1), delivery("a", 2), delivery("a", 3), delivery("b", 4))
    assert harness.begun == [("a", 1)]
    assert harness.dispatcher.waiting == 3
    await harness.end(1)
    assert harness.begun == [("a", 1), ("b", 4)]
    for offset in (4, 2, 3):
        await harness.end(offset)


async def test_a_slow_tool_delays_only_the_commands_that_wait_for_it() -> None:
    harness = DispatcherRig(concurrency_max=4, of_tool_max=2)
    slow, quick = run_of(entry("s", tool_name="slow")), run_of(entry("q", tool_name="quick"))
    await harness.put(*(delivery(key, offset, slow) for offset, key in enumerate("abcd")))
    await harness.put(delivery("e", 4, quick), delivery("c", 5, quick))
    assert harness.begun == [("a", 0), ("b", 1), ("e", 4)]
    await harness.end(0)
    assert harness.begun[3:] == [("c", 2)]
    await harness.end(2)
    assert harness.begun[4:] == [("d", 3), ("c", 5)]  # what follows in a workflow keeps its order
    for offset in (1, 3, 4, 5):
        await harness.end(offset)
    assert harness.dispatcher.open == 0


async def test_commands_that_wait_for_a_tool_skip_those_whose_partition_was_revoked() -> None:
    harness = DispatcherRig(of_tool_max=1)
    slow, gone = run_of(entry("s", tool_name="slow")), PartitionAssignment(0)
    await harness.put(delivery("a", 1, slow), delivery("b", 2, slow, assignment=gone), delivery("c", 3, slow))
    gone.held = False
    await harness.end(1)
    assert harness.begun == [("a", 1), ("c", 3)]
    await harness.end(3)
    assert harness.dispatcher.open == 0


async def test_a_command_that_was_repeated_while_it_waited_runs_once() -> None:
    harness = DispatcherRig()
    for command in (run_of(entry("s1"), entry("s2")), probe(), resend()):
        first = len(harness.dropped)
        key = type(command).__name__
        offsets = [10 * len(harness.begun) + i for i in range(1, 6)]
        await harness.put(delivery(key, offsets[0], command))
        await harness.put(*(delivery(key, offset, command) for offset in offsets[1:]))
        assert harness.dropped[first:] == offsets[1:4], "the first runs, of the rest only the last waits"
        await harness.end(offsets[0])
        await harness.end(offsets[4])
        assert [offset for name, offset in harness.begun if name == key] == [offsets[0], offsets[4]]


async def test_another_attempt_and_an_unreadable_command_are_never_taken_for_a_repeat() -> None:
    harness = DispatcherRig()
    first, second = run_of(entry("s1", attempt=1)), run_of(entry("s1", attempt=2))
    unreadable = [
        Delivery("default", Record("t", 0, 5 + i, 0, b"a", b""), PartitionAssignment(0), 0, UnreadableCommand(""))
        for i in (0, 1)
    ]
    await harness.put(delivery("a", 1, first), delivery("a", 3, second), *unreadable)
    assert harness.dropped == []
    for _ in range(4):
        await harness.end(harness.begun[-1][1])
    assert len(harness.begun) == 4


async def test_unstarted_commands_of_a_revoked_partition_are_left_to_the_next_owner() -> None:
    harness = DispatcherRig()
    assignment = PartitionAssignment(0)
    await harness.put(delivery("a", 1, assignment=assignment), delivery("a", 2, assignment=assignment))
    assignment.held = False
    await harness.end(1)
    assert harness.begun == [("a", 1)]
    assert harness.dispatcher.open == 0


async def test_a_drain_starts_nothing_waits_for_running_commands_and_cancels_the_rest() -> None:
    harness = DispatcherRig()
    await harness.put(delivery("a", 1), delivery("a", 2), delivery("b", 3))
    draining = asyncio.create_task(harness.dispatcher.drain(200))
    await harness.settle()
    await harness.end(1)
    assert await draining == 1
    assert harness.begun == [("a", 1), ("b", 3)]


def test_only_the_contiguous_prefix_may_be_committed_in_whatever_order_commands_end() -> None:
    offsets = (3, 4, 7, 8)
    for order in permutations(offsets):
        progress = PartitionProgress()
        for offset in offsets:
            progress.take(offset)
        for count, offset in enumerate(order, start=1):
            progress.done(offset)
            done = set(order[:count])
            assert progress.position == min(set(offsets) - done, default=9)
