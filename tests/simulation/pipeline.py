"""The shared infrastructure of a run in virtual time: broker, idempotency registry, services and their latencies."""

from __future__ import annotations

from collections.abc import Callable, Iterable
from random import Random

from tests.simulation.callbacks import DeferredWork
from tests.simulation.decoding import encoded
from tests.simulation.diary import Diary
from tests.simulation.external_services import SETTLE_MS, Tool, World
from tests.simulation.random_faults import FaultCounter, FaultMix
from tests.simulation.schedule import Process, Schedule
from tests.simulation.slow_service import SlowService

from amends.compensators.core.idempotency_registry import MemoryRegistry
from amends.processors.engines.in_memory.engine import MemoryBroker, StoredRecord
from amends.processors.model.config import PartitionConfig
from amends.schemas.attributes.undo_requests import UNDO_REQUEST
from amends.schemas.facts import LedgerEvent, Resolution, StepEvent, Timeout, UndoEvent, WorkflowEvent
from amends.schemas.keys import partition_for
from amends.schemas.topics import Topics

LANDS_MAX_MS = SETTLE_MS * 6 // 10
LAG_MAX_MS = SETTLE_MS // 3
GROUP = "amends"
REPEAT_MS = 1_500
SNAPSHOT_AGAIN_MS = 1_000


class Broker(MemoryBroker):
    """The in-memory broker. It keeps expired and compacted records for the judges."""

    def __init__(self, partitions: int, now_ms: Callable[[], int]) -> None:
        super().__init__(partitions, now_ms)
        self._gone: dict[tuple[str, int], list[StoredRecord]] = {}

    def forget(self, topic: str, partition: int, before_offset: int) -> None:
        records = self.read(topic, partition)
        super().forget(topic, partition, before_offset)
        kept_from = self.start(topic, partition)
        self._gone.setdefault((topic, partition), []).extend(r for r in records if r.offset < kept_from)

    def compact(self, topic: str) -> None:
        before = [self.read(topic, partition) for partition in range(self.partitions)]
        super().compact(topic)
        for partition, records in enumerate(before):
            kept = {record.offset for record in self.read(topic, partition)}
            self._gone.setdefault((topic, partition), []).extend(r for r in records if r.offset not in kept)

    def whole(self, topic: str, partition: int) -> list[StoredRecord]:
        """Return all records of a partition, including expired and compacted ones."""
        return sorted(self._gone.get((topic, partition), []) + self.read(topic, partition), key=lambda r: r.offset)

    def discard_state(self, topics: Topics, partition: int) -> None:
        """Delete a partition's changelog and committed offset."""
        self.forget(topics.changelog(), partition, self.end(topics.changelog(), partition))
        self._committed.pop((GROUP, topics.ledger, partition), None)


class Pipeline:
    """The infrastructure that all processes of a run share."""

    def __init__(
        self, schedule: Schedule, mix: FaultMix, rng: Random, tools: Iterable[Tool], fault_counter: FaultCounter
    ) -> None:
        self.schedule = schedule
        self.mix = mix
        self.fault_counter = fault_counter
        self.rng = rng
        self.topics = Topics(lanes=("default",))
        self.config = PartitionConfig(
            self.topics,
            frozenset({"default"}),
            command_repeat_ms=REPEAT_MS,
            grace_ms=mix.grace_ms,
            held_longer_ms=mix.held_longer_ms,
            carry_after_ms=mix.retention_ms // 4 or None,
            snapshot_again_ms=SNAPSHOT_AGAIN_MS,
            partitions=mix.partitions,
            status_shards=mix.status_shards,
            **mix.budgets,
        )
        self.broker = Broker(mix.partitions, self._append_time_ms)
        self.broker.partition_counts[self.topics.status] = mix.status_shards
        self.registry = MemoryRegistry(lambda: schedule.now_ms)
        self.world = World()
        self.diary = Diary()
        self.deferred_work = DeferredWork(self)
        self.slow_service = SlowService(self)
        self.tools = {tool.name: tool for tool in tools}
        self.outage_until_ms = 0  # the ledger accepts no writes until then
        self.had_uneven_outage = False  # a write that waited for one outage landed during the next
        self.began_ms = schedule.now_ms
        self.faults_stopped = False  # faults have stopped, and the remaining work must finish

    def _append_time_ms(self) -> int:
        jitter_ms = self.mix.jitter_ms
        return self.schedule.now_ms + (self.rng.randint(-jitter_ms, jitter_ms) if jitter_ms else 0)

    def partition_of(self, workflow_id: str) -> int:
        """Return the ledger partition of a workflow."""
        partitions = self.mix.partitions
        return 0 if partitions == 1 else partition_for(workflow_id.encode(), partitions)

    def list_records(self, topic: str) -> list[StoredRecord]:
        """Return every record that a topic has ever had."""
        return [record for number in range(self.mix.partitions) for record in self.broker.whole(topic, number)]

    def are_services_down(self) -> bool:
        return self.schedule.now_ms - self.began_ms in self.mix.services_down_ms

    def happens(self, rate: float) -> bool:
        return not self.faults_stopped and rate > 0 and self.rng.random() < rate and self.fault_counter.happen()

    def delay_ms(self, high_ms: int = 4) -> int:
        """Draw the latency of a message."""
        if self.happens(self.mix.slow):
            return self.rng.choice((self.rng.randint(20, 400), self.rng.randint(200, 2_500)))
        return self.rng.randint(1, high_ms) if self.mix.slow else 1

    def _repeat(self, key: bytes, data: bytes, event: LedgerEvent) -> None:
        wait_ms = self.outage_until_ms - self.schedule.now_ms
        if wait_ms > 0:  # the ledger is unavailable
            self.schedule.after(wait_ms + self.delay_ms(), lambda: self._repeat(key, data, event))
            return
        stored = self.broker.append(
            self.topics.ledger, key=key, value=data, partition=self.partition_of(event.workflow_id)
        )
        self.schedule.log(self.ledger_name(stored.partition), f"{stored.offset}: duplicate of {describe(event)}")

    def ledger_name(self, partition: int) -> str:
        """Return a ledger partition's name in the timeline."""
        return "ledger" if self.mix.partitions == 1 else f"ledger {partition}"

    def landing_ms(self, *, uncertain: bool) -> int:
        """Draw a request's latency, short enough for its effect to be visible within `settle_ms` (assumption A1)."""
        if uncertain and self.rng.random() < 0.5:
            return self.rng.randint(1, LANDS_MAX_MS)
        return min(self.delay_ms(), LANDS_MAX_MS)

    def write(self, process: Process, event: LedgerEvent, on_written: Callable[[StoredRecord | bool], None]) -> None:
        """Append an event to the ledger, and call back with the result.

        The result is the record, True if the write certainly failed, or False if its outcome is unknown. A process's
        writes arrive in order, even if it has died since.
        """
        schedule, mix = self.schedule, self.mix
        if self.happens(mix.write_refused):
            schedule.after(self.delay_ms(), lambda: on_written(True), process)
            return
        lost = self.happens(mix.ack_lost)
        if lost and self.rng.random() < 0.5:
            schedule.after(self.delay_ms(), lambda: on_written(False), process)
            return
        data = encoded(event)
        key, partition = event.workflow_id.encode(), self.partition_of(event.workflow_id)
        at_ms = max(schedule.now_ms + self.delay_ms(), process.written_at_ms)
        waits = at_ms < self.outage_until_ms
        if waits:
            at_ms = self.outage_until_ms + self.delay_ms()
        process.written_at_ms = at_ms
        answer_ms = self.delay_ms()

        def arrive() -> None:
            self.had_uneven_outage |= waits and schedule.now_ms < self.outage_until_ms
            stored = self.broker.append(self.topics.ledger, key=key, value=data, partition=partition)
            if schedule.is_tracing:
                schedule.log(self.ledger_name(partition), f"{stored.offset}: {describe(event)} (from {process.name})")
            if not lost:
                schedule.after(answer_ms, lambda: on_written(stored), process)

        schedule.after(at_ms - schedule.now_ms, arrive)
        if self.happens(mix.repeated):  # at-least-once delivery: a client's retry, or a replay
            again_ms = self.rng.choice(mix.late_ms)
            schedule.after(at_ms - schedule.now_ms + again_ms, lambda: self._repeat(key, data, event))
        if lost:
            schedule.after(answer_ms, lambda: on_written(False), process)


def describe(event: LedgerEvent) -> str:
    """Format an event for the timeline."""
    match event:
        case StepEvent():
            what = f"{event.call_id or 'step'} ({event.tool_name}, {event.step_id[:6]}) {event.status}"
            return f"{what}, attempt {event.attempt}, epoch {event.epoch}"
        case WorkflowEvent() if UNDO_REQUEST in event.attributes:
            return f"{event.attributes[UNDO_REQUEST]} for the undo of {event.workflow_id}"
        case WorkflowEvent():
            to = f" {event.savepoint}" if event.savepoint else ""
            return f"{event.workflow_id} {event.status}{to}, epoch {event.epoch}"
        case UndoEvent():
            which = f"attempt {event.generation}/{event.attempt} by {event.owner}"
            return f"undo of {event.tool_name} ({event.step_id[:6]}) {event.status}, {which}"
        case Resolution():
            about = f"step {event.step_id[:6]}" if event.step_id else event.workflow_id
            return f"{event.by} decides {event.decision} for {about} {', '.join(event.attempts)}".rstrip()
        case Timeout():
            return f"{event.kind} of {event.workflow_id} timed out, epoch {event.epoch}"
        case _:
            return f"{type(event).__name__} {event.workflow_id}"
