"""The CPU time of reading one workflow, with no other workflows after it and with 100,000.

The resume, the lookup and the CLI's report are measured in this process, and the replay of an evicted workflow in the
processor. The time of a new client's first write is measured too.
"""

from __future__ import annotations

import asyncio
import contextlib
import time
from collections.abc import Callable, Iterator
from statistics import median

from amends.console.client.kafka_backend import KafkaBackend
from amends.console.decisions.model import Action, ActionRequest, Target
from amends.console.views.read_model import IncidentFilter
from amends.kafka.consume.partition_reader import PartitionReader
from amends.kafka.produce.publisher import Publisher
from amends.kafka.settings import KafkaSettings, load_settings
from amends.processors.engines.transactional.engine import TransactionalEngine
from amends.processors.model.config import PartitionConfig
from amends.processors.settings import ProcessorSettings
from amends.processors.state_machine.partition import Partition
from amends.producers import ProducerSettings, Runtime, look_up, workflow
from amends.producers.execution.kafka_ledger import kafka_runtime
from amends.schemas.facts import WorkflowEvent, WorkflowStatus
from bench.drain import write
from bench.environment import bench_environment
from bench.report import Figures, met
from bench.scale.meters import thread_cpu_s
from bench.tools import LANE, step

OTHERS = 100_000
ROUNDS = 5
GRACE_MS = 1_000
TARGET = 2.0
PATIENT = ProducerSettings(standing_within_ms=300_000, confirm_within_ms=300_000)


def run(partitions: int) -> Figures:
    with (
        bench_environment("bykey", partitions) as found,
        contextlib.closing(kafka_runtime(found.settings, PATIENT)) as runtime,
    ):
        processor = found.parts.python("processor", __name__)
        found.compensator()
        figures: Figures = {}
        for name, others in (("none", 0), ("many", OTHERS)):
            ids = [f"{name}-{number}" for number in range(ROUNDS)]
            for each in ids:
                asyncio.run(_run(f"paused-{each}", runtime, pauses=True))
                asyncio.run(_run(f"evicted-{each}", runtime))
            with Publisher(found.settings) as publisher:
                write(publisher, found.settings.topics.ledger, _others(others))
            _await_eviction(found.settings, runtime)
            rows = [_measure_reads(f"paused-{each}", found.settings, runtime) for each in ids]
            figures[name] = {what: median(row[what] for row in rows) for what in rows[0]}
            figures[name]["replay"] = median(
                _measure_replay(f"evicted-{e}", found.settings, processor.pid) for e in ids
            )
        figures["first_write_ms"] = median(_measure_first_write(found.settings, number) for number in range(ROUNDS))
        return figures


async def _run(workflow_id: str, runtime: Runtime, *, pauses: bool = False, resumes: bool = False) -> None:
    async with workflow(workflow_id, runtime=runtime, on_existing="resume_only" if resumes else "refuse") as scope:
        await step(0)
        if pauses:
            scope.pause("waiting for the customer", lasting="1d")


def _others(count: int) -> Iterator[WorkflowEvent]:
    for number in range(count):
        yield WorkflowEvent(f"other-{number:012}", 0, WorkflowStatus.STARTED, "other", lease_ms=600_000)
        yield WorkflowEvent(f"other-{number:012}", 0, WorkflowStatus.SUCCEEDED, "other")


def _await_eviction(settings: KafkaSettings, runtime: Runtime) -> None:
    """Run workflows on all partitions, twice: to let the processor catch up, and to end the grace periods."""
    for _ in range(2):
        time.sleep(2 * GRACE_MS / 1000)
        for _ in range(6 * settings.partitions):
            with workflow(f"marker-{time.time_ns()}", runtime=runtime):
                pass


def _measure_reads(workflow_id: str, settings: KafkaSettings, runtime: Runtime) -> dict[str, float]:
    def show() -> object:
        with contextlib.closing(KafkaBackend(settings)) as backend:
            status = backend.workflow_status(workflow_id)
            backend.find_incidents(IncidentFilter(closed_too=True, workflow=workflow_id), None)
            return status and backend.ledger_entries(workflow_id, status.workflow_offset)

    return {
        "look_up": _cpu_ms(lambda: look_up(workflow_id, runtime=runtime)),
        "show": _cpu_ms(show),
        "resume": _cpu_ms(lambda: asyncio.run(_run(workflow_id, runtime, resumes=True)) is None),
    }


def _cpu_ms(read: Callable[[], object]) -> float:
    began = time.process_time()
    if not read():
        raise SystemExit("a paused workflow was not found")
    return 1000 * (time.process_time() - began)


def _measure_replay(workflow_id: str, settings: KafkaSettings, pid: int) -> float:
    """Return the processor's CPU time from an operator's request to the undo command."""
    with contextlib.closing(KafkaBackend(settings)) as backend:
        if backend.workflow_status(workflow_id) is not None:
            raise SystemExit(f"workflow {workflow_id} was not evicted")
        request = ActionRequest(Action.UNDO, Target.WORKFLOW, workflow_id, "benchmark")
        planned = backend.actions.perform(request, "operator", dry_run=True)
    with PartitionReader(settings) as reader, Publisher(settings) as publisher:
        lane = settings.topics.undo(LANE), range(settings.partitions)
        before, began_s, give_up_at = reader.ends(*lane), thread_cpu_s(pid), time.monotonic() + 60
        write(publisher, settings.topics.ledger, planned.events)
        while reader.ends(*lane) == before:
            if time.monotonic() > give_up_at:
                raise SystemExit(f"workflow {workflow_id} was not rolled back")
            time.sleep(0.005)
        return 1000 * (thread_cpu_s(pid) - began_s)


def _measure_first_write(settings: KafkaSettings, number: int) -> float:
    began = time.monotonic()
    with Publisher(settings) as publisher:
        write(publisher, settings.topics.ledger, [WorkflowEvent(f"first-{number}", 0, WorkflowStatus.STARTED)])
        return 1000 * (time.monotonic() - began)


def describe(figures: Figures) -> list[str]:
    lines = [
        f"{what}: {alone:.1f} ms of CPU alone, {figures['many'][what]:.1f} ms after {OTHERS:,} others · "
        + met(figures["many"][what] / alone, TARGET)
        for what, alone in figures["none"].items()
    ]
    return [*lines, f"a new client's first write takes {figures['first_write_ms']:.0f} ms"]


def _run_processor() -> None:
    """Run the engine directly, because `amends processor` keeps a closed workflow for at least five minutes."""
    kafka = load_settings(KafkaSettings, "kafka")
    config = PartitionConfig(kafka.topics, frozenset(kafka.lanes), grace_ms=GRACE_MS, status_shards=kafka.wanted_shards)
    TransactionalEngine(kafka, load_settings(ProcessorSettings, "processor"), lambda p: Partition(p, config)).run()


if __name__ == "__main__":
    _run_processor()
