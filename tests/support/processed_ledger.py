"""An in-memory ledger with the real state machine, for tests in which agents receive the processor's decisions.

If `undoing` is set, every undo command succeeds at once.
"""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass, field, replace

from tests.support.partition_ledger import Entry

from amends.processors.model.config import PartitionConfig
from amends.processors.state_machine.partition import Partition
from amends.producers.execution import clock
from amends.producers.execution.runtime import Runtime
from amends.producers.model.effects import Acknowledged
from amends.producers.settings import ProducerSettings
from amends.producers.standalone import use
from amends.producers.testing import MemoryLedger
from amends.schemas.commands import Command, Incident, Phase, StatusRecord, UndoCommand
from amends.schemas.facts import LedgerEvent, StepEvent, UndoEvent, UndoStatus, WorkflowEvent
from amends.schemas.serialization.codec import decode, encode
from amends.testing._processor import take_outputs


class ProcessedLedger(MemoryLedger):
    """Applies each event as it is written, and delivers status records before the write returns."""

    def __init__(self) -> None:
        super().__init__()
        self.partition = Partition(0, PartitionConfig(lanes=frozenset({"default", "shop"})))
        self.undoing = True
        self.undone: list[str] = []  # step ids, in the order they were undone
        self.incidents: dict[str, Incident] = {}  # the latest version of each
        self._waiting: list[Command] = []
        self._entries: list[Entry] = []

    def phase(self, workflow_id: str) -> Phase:
        found = self.partition.workflow(workflow_id)
        assert found is not None
        return found.header.phase

    def add(self, event: LedgerEvent, key: bytes | None = None) -> int:
        """Append an event of any component. The key defaults to the workflow id."""
        with self._lock:
            offset, now_ms = len(self._events), clock.wall_ms()
            record = decode(encode(event))
            self._events.append(record)  # type: ignore[arg-type]
            self._entries.append(Entry(offset, now_ms, key or event.workflow_id.encode(), encode(event)))
            self.partition.apply_record(self._entries[-1])
            self._send(now_ms)
            if self.undoing:
                self.compensate()
        return offset

    def _send(self, now_ms: int) -> None:
        """Deliver the processor's outputs."""
        for sent in take_outputs(self.partition, self._entries, now_ms):
            if isinstance(sent, StatusRecord):
                if self.answering:
                    self.publish_status(sent)
            elif isinstance(sent, Incident):
                self.incidents[sent.incident_id] = sent
            elif isinstance(sent, Command):
                self._waiting.append(sent)
            else:
                self.add(sent)

    def compensate(self) -> None:
        """Do every undo that was commanded and is not done."""
        while self._waiting:
            command = self._waiting.pop(0)
            for entry in command.entries if isinstance(command, UndoCommand) else ():
                if entry.step_id in self.undone:
                    continue
                self.undone.append(entry.step_id)
                started = UndoEvent(
                    command.workflow_id, entry.step_id, entry.generation, entry.attempt, UndoStatus.STARTED, "o"
                )
                self.add(started)
                self.add(replace(started, status=UndoStatus.UNDONE))

    def _append(self, event: StepEvent | WorkflowEvent) -> Acknowledged:
        return Acknowledged(self.add(event), clock.wall_ms())


@dataclass(frozen=True, slots=True)
class ProcessedRuntime:
    """A producer runtime together with its in-memory ledger."""

    runtime: Runtime
    ledger: ProcessedLedger = field(default_factory=ProcessedLedger)


@contextmanager
def processed_runtime(**settings: int) -> Iterator[ProcessedRuntime]:
    """Use such a ledger in this process during the block."""
    waits = {"standing_within_ms": 500, "owed_within_ms": 500, "confirm_within_ms": 500, **settings}
    ledger = ProcessedLedger()
    runtime = Runtime(ProducerSettings(**waits), ledger)
    before = use(runtime)
    try:
        yield ProcessedRuntime(runtime, ledger)
    finally:
        use(before)
        runtime.close()
