"""Simulated processors: the real in-memory engine and state machine, run step by step, with failovers and zombies."""

from __future__ import annotations

from collections.abc import Callable, Generator
from functools import partial

from tests.simulation.last_operator import read_open_incidents
from tests.simulation.pipeline import GROUP, Pipeline
from tests.simulation.schedule import Process
from tests.support.memory_storage import MemoryStorage

from amends.processors.engines.in_memory.engine import MemoryEngine, StoredRecord
from amends.processors.runtime.interfaces import LedgerHoleError
from amends.processors.state_machine.partition import Partition

SESSION_MS = 3_000

DISTANT_MS = 12 * 3_600_000
"""While an incident is open, a later timer is no work in progress: a held undo has one for the expiry of its key."""


def next_work_ms(machine: Partition) -> int | None:
    """Return when the state machine next has work, ignoring snapshots, which recur as long as a workflow is open."""
    if machine._replays.is_wanted:
        return 0
    due = (machine._wakes.next_ms(), machine._leases.next_ms(), machine._admission.next_due_ms(machine._looked_at_ms))
    return min((at_ms for at_ms in due if at_ms is not None), default=None)


class ProcessorProcess(Process):
    """A processor process that competes for one fixed partition."""

    def __init__(self, pipeline: Pipeline, name: str, number: int) -> None:
        super().__init__("processor", name)
        self.number = number
        self._pipeline = pipeline
        self.engine = MemoryEngine(
            pipeline.broker,
            pipeline.topics,
            lambda partition: Partition(partition, pipeline.config, self._new_storage()),
            self.now_ms,
            group=GROUP,
        )
        self.skew_ms = 0
        self.refused: Callable[[], None] = lambda: None
        self._sleeps = False
        self._owning: Generator[str | int] | None = None
        self._go_on: Callable[[], None]
        pipeline.broker.listeners.setdefault(pipeline.topics.ledger, []).append(self._on_record)

    def _new_storage(self) -> MemoryStorage | None:
        rate = self._pipeline.mix.storage_full
        return None if rate is None else MemoryStorage(lambda: self._pipeline.happens(rate))

    def now_ms(self) -> int:
        """Return the time on this machine's skewed clock."""
        return self._pipeline.schedule.now_ms + self.skew_ms

    def take(self) -> None:
        """Take over the partition, which makes its previous owner a zombie."""
        self._sleeps = False
        self._owning = self._own()
        self._go_on = partial(self._step, self._owning)
        self._go_on()

    def owns(self) -> bool:
        return self.alive and self.engine.holds(self.number)

    def idle(self) -> bool:
        """Whether it owns the partition, is awake, and has nothing left to do or to wait for."""
        if not self._sleeps or not self.owns() or self.frozen_until_ms > self._pipeline.schedule.now_ms:
            return False
        at_ms = next_work_ms(self.partition())
        return at_ms is None or (at_ms > self.now_ms() + DISTANT_MS and bool(read_open_incidents(self._pipeline)))

    def is_at_work(self) -> bool:
        """Whether it owns the partition, is not paused, and can reach the ledger."""
        now_ms = self._pipeline.schedule.now_ms
        return self.owns() and max(self.frozen_until_ms, self._pipeline.outage_until_ms) <= now_ms

    def partition(self) -> Partition:
        machine = self.engine.tenure(self.number).state_machine
        assert isinstance(machine, Partition)
        return machine

    def _own(self) -> Generator[str | int]:
        """Process the partition.

        A string is a point at which a fault can hit, and a number is the longest sleep in ms.
        """
        engine, pipeline = self.engine, self._pipeline
        yield "take"
        engine.take(self.number)
        while engine.holds(self.number):
            yield "apply"
            try:
                applied = engine.apply_next(self.number)
            except LedgerHoleError:
                if not self._is_fenced_off():
                    raise
                engine.lose(self.number)  # this zombie was paused for longer than the retention
                return
            busy = applied
            if applied and pipeline.happens(0.3):
                continue  # apply several events before sending anything
            if not applied:
                engine.tick(self.number)
            while True:
                yield "send"
                sent = engine.send_next(self.number)
                if sent is None:
                    break
                busy = True
                if pipeline.schedule.is_tracing:
                    pipeline.schedule.log(self.name, f"sends to {sent.topic} {sent.offset}")
                if pipeline.happens(pipeline.mix.duplicate):
                    self._again(sent)
            if not applied or pipeline.happens(0.3):
                yield "checkpoint"
                engine.checkpoint(self.number)
            if not busy and self._has_read_all():
                due_ms = engine.tenure(self.number).next_due_ms()
                yield 600_000 if due_ms is None else max(1, due_ms - self.now_ms())

    def _is_fenced_off(self) -> bool:
        """Whether another processor has since taken the partition."""
        current = self._pipeline.broker._epochs[self.engine._transactional_id(self.number)]
        return self.engine._held[self.number].epoch != current

    def _has_read_all(self) -> bool:
        engine, pipeline = self.engine, self._pipeline
        if not engine.holds(self.number):
            return False
        return engine.tenure(self.number).next_offset == pipeline.broker.end(pipeline.topics.ledger, self.number)

    def _again(self, sent: StoredRecord) -> None:
        """Append a record a second time, as a client's retry or a replay would."""

        def append() -> None:
            self._pipeline.broker.append(
                sent.topic, key=sent.key, value=sent.value, partition=sent.partition, headers=sent.headers
            )

        self._pipeline.schedule.after(self._pipeline.rng.choice((1, 50, 3_000)), append)

    def _step(self, own: Generator[str | int]) -> None:
        pipeline = self._pipeline
        schedule = pipeline.schedule
        if own is not self._owning:  # left over from an earlier assignment
            return
        if pipeline.outage_until_ms > schedule.now_ms:
            schedule.after(pipeline.outage_until_ms - schedule.now_ms, self._go_on, self)
            return
        try:
            atom = next(own)
        except StopIteration:
            schedule.log(self.name, "learns that another processor owns the partition")
            self.refused()
            return
        if isinstance(atom, int):
            self._sleeps = True
            self._sleeper = partial(self._wake, own)
            schedule.after(atom, self._sleeper, self)
            return
        if schedule.passes(self, atom):
            schedule.after(pipeline.rng.randint(0, 2) if pipeline.mix.slow else 0, self._go_on, self)

    def _wake(self, own: Generator[str | int]) -> None:
        if self._sleeps and own is self._owning:
            self._sleeps = False
            self._step(own)

    def _on_record(self, record: StoredRecord) -> None:
        if self._sleeps and record.partition == self.number:
            self._pipeline.schedule.after(1, self._sleeper, self)
