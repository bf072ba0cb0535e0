"""Run the agent and the processor's state machine without Kafka: the agent writes a ledger, the processor reads it."""

from __future__ import annotations

import asyncio
import contextlib
import multiprocessing
import time
import weakref
from collections import defaultdict
from collections.abc import Callable, Iterable, Iterator
from concurrent.futures import ProcessPoolExecutor
from itertools import zip_longest
from typing import Any

from amends.processors.engines.transactional.disk_storage import DiskStorage
from amends.processors.model.config import PartitionConfig
from amends.processors.state_machine.partition import Partition
from amends.producers import workflow
from amends.producers.execution.default_runtime import set_default_runtime
from amends.producers.execution.runtime import Runtime
from amends.producers.model.effects import Acknowledged, Write
from amends.producers.model.ledger import Listener
from amends.producers.settings import ProducerSettings
from amends.producers.testing import MemoryLedger
from amends.schemas.commands import Phase, StatusRecord
from amends.schemas.facts import (
    LedgerEvent,
    StepEvent,
    StepStatus,
    UndoEvent,
    UndoStatus,
    WorkflowEvent,
    WorkflowStatus,
)
from amends.schemas.serialization.codec import encode
from amends.schemas.topics import HOUR_MS
from bench.alone import Entry
from bench.tools import LANE, StepRefusedError, step
from bench.workload.jobs import Job

Records = list[tuple[bytes, bytes]]
IN_FLIGHT = 8
"""Workflows that run at once. The processor gets one event of each in a batch, so it plans after every event."""
CHECKPOINT_EVENTS = 200
EVENTS_PER_MS = 20
LEASE = "10m"
"""Long enough that no workflow sends a heartbeat during a run."""
_WHILE_RUNNING = {"rules": "1000"}  # a literal, because this also runs with the code of other releases
_ANSWERS = {
    WorkflowStatus.STARTED: (Phase.RUNNING, 0),
    WorkflowStatus.SUCCEEDED: (Phase.SUCCEEDED, 0),
    WorkflowStatus.FAILED: (Phase.TURNED, 1),
}


class RecordingLedger(MemoryLedger):
    """Encodes events and confirms starts and outcomes, but keeps no objects that would burden the garbage collector."""

    def __init__(self) -> None:
        super().__init__()
        self.records: Records = []
        self._taken = 0
        self._followers: dict[str, Listener] = {}
        self._effects: dict[str, list[tuple[str, int]]] = defaultdict(list)
        self._failed: list[str] = []

    def write(self, event: StepEvent | WorkflowEvent) -> Write:
        offset = self._record(event)
        if isinstance(event, StepEvent):
            if event.status is StepStatus.SUCCEEDED:
                self._effects[event.workflow_id].append((event.step_id, event.workflow_offset))
        elif event.status in _ANSWERS:
            phase, epoch = _ANSWERS[event.status]
            if phase is Phase.TURNED:
                self._failed.append(event.workflow_id)
            run = offset if phase is Phase.RUNNING else event.workflow_offset
            if listener := self._followers.get(event.workflow_id):
                attributes = _WHILE_RUNNING if phase is Phase.RUNNING else {}
                listener(
                    StatusRecord(
                        event.workflow_id, run, epoch, phase, offset, answers_offset=run, attributes=attributes
                    )
                )
        return Acknowledged(offset, time.time_ns() // 1_000_000)

    def follow(self, workflow_id: str, listener: Listener) -> Callable[[], None]:
        self._followers[workflow_id] = listener
        return lambda: self._unsubscribe(workflow_id)

    def undo_failed(self) -> None:
        """Append the events that a compensator would write for the workflows that have failed since the last call."""
        for events in zip_longest(*map(self._undo_events, self._failed)):
            for event in filter(None, events):
                self._record(event)
        self._failed.clear()
        self._effects.clear()

    def take(self) -> Records:
        taken, self.records = self.records, []
        self._taken += len(taken)
        return taken

    def _record(self, event: LedgerEvent) -> int:
        self.records.append((event.workflow_id.encode(), encode(event)))
        return self._taken + len(self.records) - 1

    def _unsubscribe(self, workflow_id: str) -> None:
        self._followers.pop(workflow_id, None)

    def _undo_events(self, workflow_id: str) -> Iterator[UndoEvent]:
        for step_id, run in reversed(self._effects[workflow_id]):
            yield UndoEvent(workflow_id, step_id, 0, 0, UndoStatus.STARTED, "bench", run, lease_ms=30_000)
            yield UndoEvent(workflow_id, step_id, 0, 0, UndoStatus.UNDONE, "bench", run)


class InProcessAgent:
    """Runs real workflows on a `RecordingLedger`. Each method returns its events and its CPU microseconds per event."""

    def __init__(self) -> None:
        self._ledger = RecordingLedger()
        self._loop = asyncio.new_event_loop()
        self._open: list[asyncio.Task[None]] = []
        self._started = 0
        self._runtime = Runtime(ProducerSettings(), self._ledger)
        set_default_runtime(self._runtime)

    def close(self) -> None:
        self._runtime.close()
        self._loop.close()

    def run(self, job: Job, workflows: int) -> tuple[Records, float]:
        """Run workflows to their end, undos included."""

        async def wave(numbers: Iterable[int]) -> None:
            await asyncio.gather(*(self._workflow(job.steps, job.fails(number)) for number in numbers))

        spent_s, events = 0.0, 0
        for first in range(0, workflows, IN_FLIGHT):
            began, before = time.process_time(), len(self._ledger.records)
            self._loop.run_until_complete(wave(range(first, min(workflows, first + IN_FLIGHT))))
            spent_s, events = spent_s + time.process_time() - began, events + len(self._ledger.records) - before
            self._ledger.undo_failed()
        return self._ledger.take(), 1e6 * spent_s / events

    def open(self, workflows: int, steps: int = 1) -> tuple[Records, float]:
        """Start workflows that stay open after their steps."""

        async def start() -> None:
            for first in range(0, workflows, IN_FLIGHT):
                parked = [self._loop.create_future() for _ in range(min(IN_FLIGHT, workflows - first))]
                self._open += [asyncio.ensure_future(self._workflow(steps, False, future)) for future in parked]
                await asyncio.gather(*parked)

        began = time.process_time()
        self._loop.run_until_complete(start())
        spent_s = time.process_time() - began
        self._ledger.undo_failed()
        records = self._ledger.take()
        return records, 1e6 * spent_s / len(records)

    async def _workflow(self, steps: int, fails: bool, parked: asyncio.Future[None] | None = None) -> None:
        self._started += 1
        with contextlib.suppress(StepRefusedError):
            async with workflow(f"order-{self._started:012}", agent="bench", lease=LEASE):
                for index in range(steps):
                    await step(index, fails and index == steps - 1)
                if parked is not None:
                    parked.set_result(None)
                    await self._loop.create_future()


class InProcessProcessor:
    """Applies events to one partition as an engine does: in batches, with their output, timers and checkpoints.

    Args:
        on_disk: Keep closed workflows on disk, as the default engine does.
        grace_events: Evict a workflow about this many events after it has closed.
        on_checkpoint: Receives the changelog records of each checkpoint.
    """

    def __init__(
        self,
        *,
        on_disk: bool = True,
        grace_events: int = HOUR_MS * EVENTS_PER_MS,
        on_checkpoint: Callable[[list[tuple[bytes, bytes | None]]], object] = len,
    ) -> None:
        self._config = PartitionConfig(lanes=frozenset({LANE}), grace_ms=grace_events // EVENTS_PER_MS)
        self.partition = Partition(0, self._config, DiskStorage(0) if on_disk else None)
        weakref.finalize(self, self.partition.close)
        self._on_checkpoint = on_checkpoint
        self._offset = 0
        self._first_ms = time.time_ns() // 1_000_000

    def apply(self, records: Records, *, open_after: int) -> float:
        """Return the CPU microseconds per event. Exits unless `open_after` workflows are open afterwards."""
        partition, began = self.partition, time.process_time()
        for key, value in records:
            now_ms = self._first_ms + self._offset // EVENTS_PER_MS
            # A Kafka client allocates the bytes of each record, and the state may keep them.
            partition.apply_record(Entry(self._offset, now_ms, bytes(memoryview(key)), bytes(memoryview(value))))
            self._offset += 1
            if self._offset % IN_FLIGHT == 0:
                self._send_outputs(now_ms)
            if self._offset % CHECKPOINT_EVENTS == 0:
                partition.timeouts(now_ms)
                self._on_checkpoint(partition.changes())
        self._send_outputs(self._first_ms + self._offset // EVENTS_PER_MS)
        self._on_checkpoint(partition.changes())
        spent_s = time.process_time() - began
        if partition.open_workflows() != open_after:
            raise SystemExit(f"the processor has {partition.open_workflows()} open workflows, not {open_after}")
        return 1e6 * spent_s / len(records)

    def _send_outputs(self, now_ms: int) -> None:
        for record in self.partition.outputs(now_ms):
            if record.topic == self._config.topics.ledger_dead_letters:
                raise SystemExit(f"the processor rejected an event: {record.headers}")


def in_own_process[T](function: Callable[..., T], *arguments: Any) -> T:
    """Call `function` in a forked process, so that its heap and its collector settings affect nothing else."""
    with ProcessPoolExecutor(1, multiprocessing.get_context("fork")) as pool:
        return pool.submit(function, *arguments).result()
