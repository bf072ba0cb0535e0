"""What the console's store costs: CPU against a processor's, bytes per workflow, and how both change with size."""

from __future__ import annotations

import contextlib
import tempfile
import time
from collections import Counter
from collections.abc import Iterator, Sequence
from pathlib import Path

from amends.common.monitoring.gc_tuning import tune_garbage_collector
from amends.console.store import Store
from amends.kafka.records import Record
from amends.local.servers.postgres import start_postgres
from amends.processors.model.config import PartitionConfig
from amends.processors.state_machine.partition import Partition
from amends.schemas.facts import StepEvent, StepStatus, UndoEvent, UndoStatus, WorkflowEvent, WorkflowStatus
from amends.schemas.serialization.codec import decode, encode
from bench.report import Figures
from bench.scale.in_process import EVENTS_PER_MS, InProcessAgent, InProcessProcessor, Records, in_own_process
from bench.tools import LANE
from bench.workload.jobs import H

WORKFLOWS = 2_000
OPEN, STEPS, TIMED_BEATS, TIMED_UNDOS = (1_000, 100_000), (100, 10_000), 20_000, 90
CONFIG = PartitionConfig(lanes=frozenset({LANE}))
TOPICS = CONFIG.topics


class ListLedger:
    """The records of one ledger partition, which the store can fetch as it would from Kafka."""

    def __init__(self) -> None:
        self.records: list[Record] = []

    def append(self, pairs: Records) -> list[Record]:
        first = len(self.records)
        for offset, (key, value) in enumerate(pairs, first):
            self.records.append(
                Record(TOPICS.ledger, 0, offset, 1_800_000_000_000 + offset // EVENTS_PER_MS, key, value)
            )
        return self.records[first:]

    def oldest(self, partition: int) -> int:
        return 0

    def read(self, partition: int, offsets: Sequence[int]) -> list[Record]:
        return [self.records[offset] for offset in offsets]


def run() -> Figures:
    events = in_own_process(run_job)
    figures: Figures = {"processor_us": in_own_process(_processor_us, events), "events": len(events) / WORKFLOWS}
    with tempfile.TemporaryDirectory(prefix="amends-bench-") as folder:
        server = start_postgres()
        try:
            figures["sqlite"] = in_own_process(ingest_job, Path(folder, "job.db"), events)
            figures["postgres"] = in_own_process(ingest_job, server.url(), events)
        finally:
            server.stop()
        figures["open_us"] = [in_own_process(_heartbeat_us, Path(folder, f"open{n}.db"), events, n) for n in OPEN]
        figures["steps_us"] = [in_own_process(_undo_us, Path(folder, f"steps{n}.db"), events, n) for n in STEPS]
    return figures


def run_job() -> Records:
    """Return the ledger of job H."""
    return InProcessAgent().run(H, WORKFLOWS)[0]


def _processor_us(events: Records) -> float:
    tune_garbage_collector()
    return InProcessProcessor().apply(events, open_after=0)


@contextlib.contextmanager
def _open(location: Path | str, ledger: ListLedger) -> Iterator[Store]:
    with contextlib.closing(Store(location, TOPICS)) as store:
        store.ledger = ledger
        tune_garbage_collector()
        yield store


def _time_us(store: Store, batches: Sequence[Sequence[Record]]) -> float:
    began = time.process_time()
    for batch in batches:
        store.ingest(batch)
    return 1e6 * (time.process_time() - began)


def _with_outputs(events: list[Record]) -> list[Record]:
    """Return the ledger's records, each followed by the status and incident records that a processor writes for it."""
    partition, offsets, records = Partition(0, CONFIG), Counter[str](), []
    for record in events:
        partition.apply_record(record)
        records.append(record)
        for out in partition.outputs(record.appended_at_ms):
            if out.topic in (TOPICS.workflows, TOPICS.incidents):
                records.append(Record(out.topic, 0, offsets[out.topic], record.appended_at_ms, out.key, out.value))
                offsets[out.topic] += 1
    return records


def ingest_job(location: Path | str, events: Records) -> Figures:
    """Ingest job H as a console does that catches up. The size includes the status records, which expire first."""
    ledger = ListLedger()
    records = _with_outputs(ledger.append(events))
    with _open(location, ledger) as store:
        empty = _measure_size(store)
        spent_us = _time_us(store, [records])
        if sum(store.totals().workflows_closed.values()) != WORKFLOWS:
            raise SystemExit(f"the store has not closed all workflows: {store.totals()}")
        return {"event_us": spent_us / len(events), "bytes": (_measure_size(store) - empty) / WORKFLOWS}


def _measure_size(store: Store) -> int:
    sqlite = "SELECT page_count * page_size FROM pragma_page_count(), pragma_page_size()"
    with store.database.reading() as db:
        return int(db.one("SELECT pg_database_size(current_database())" if store.database.is_shared else sqlite))


def _encode(*events: StepEvent | UndoEvent | WorkflowEvent) -> Records:
    return [(event.workflow_id.encode(), encode(event)) for event in events]


def _begin(name: str, run: int, steps: int, job: Records) -> Records:
    """Return the events of an open workflow whose calls have the contract of the job's tool."""
    model = next(event for _, value in job if isinstance(event := decode(value), StepEvent))
    tool, effect = model.tool_name, model.side_effect_classification
    events = _encode(WorkflowEvent(name, 0, WorkflowStatus.STARTED, "bench", lease_ms=600_000))
    for number in range(steps):
        call = (name, f"{number:032}", "p-0", 0)
        events += _encode(
            StepEvent(*call, StepStatus.STARTED, tool, "", "", run, effect, contract=model.contract),
            StepEvent(*call, StepStatus.SUCCEEDED, tool, "", "", run, undo_arguments=b'{"n": %d}' % number),
        )
    return events


def _heartbeat_us(path: Path, job: Records, workflows: int) -> list[float]:
    """Return the cost of a heartbeat if they arrive in the order of the starts, and if they arrive scattered."""
    ledger, runs = ListLedger(), []
    for number in range(workflows):
        runs.append(len(ledger.records))
        ledger.append(_begin(f"w-{number}", runs[-1], 1, job))
    costs = []
    with _open(path, ledger) as store:
        store.ingest(ledger.records)
        for stride in (1, 7_919):
            numbers = [number * stride % workflows for number in range(TIMED_BEATS)]
            beats = _encode(*(WorkflowEvent(f"w-{n}", 0, WorkflowStatus.HEARTBEAT, "bench", runs[n]) for n in numbers))
            batches = [ledger.append(beats[first : first + OPEN[0]]) for first in range(0, TIMED_BEATS, OPEN[0])]
            costs.append(_time_us(store, batches) / TIMED_BEATS)
    return costs


def _undo_us(path: Path, job: Records, steps: int) -> float:
    """Return the cost of an undo's event, if each undo arrives in a transaction of its own."""
    ledger = ListLedger()
    ledger.append(_begin("w", 0, steps, job) + _encode(WorkflowEvent("w", 0, WorkflowStatus.FAILED, "bench", 0)))
    with _open(path, ledger) as store:
        store.ingest(ledger.records)
        batches = [
            ledger.append(_encode(*(UndoEvent("w", f"{number:032}", 0, 0, status, "o", 0) for status in _UNDO)))
            for number in range(steps - 1, steps - 1 - TIMED_UNDOS, -1)
        ]
        return _time_us(store, batches) / TIMED_UNDOS / len(_UNDO)


_UNDO = (UndoStatus.STARTED, UndoStatus.UNDONE)


def describe(figures: Figures) -> list[str]:
    lines = [
        f"{name}: {figures[name]['event_us']:.0f} µs per event of job H, {figures[name]['bytes']:,.0f} bytes per "
        f"workflow; {figures['processor_us'] / figures[name]['event_us']:.2f} times a processor's speed"
        for name in ("sqlite", "postgres")
    ]
    for what, sizes, (few, many) in (
        ("open workflows, heartbeats in order", OPEN, [each[0] for each in figures["open_us"]]),
        ("open workflows, heartbeats scattered", OPEN, [each[1] for each in figures["open_us"]]),
        ("steps", STEPS, figures["steps_us"]),
    ):
        lines.append(f"{sizes[0]:,} and {sizes[1]:,} {what}: {few:.0f} and {many:.0f} µs per event ({many / few:.2f})")
    return lines
