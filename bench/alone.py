"""Measure two components in isolation: the processor's state machine with its changelog, and a Redis claim."""

from __future__ import annotations

import asyncio
import gc
import time
from dataclasses import dataclass

from amends.common.monitoring.gc_tuning import tune_garbage_collector
from amends.compensators.core.idempotency_registry import ClaimRequest
from amends.compensators.redis.registry import RedisRegistry, connect
from amends.processors.model.config import PartitionConfig
from amends.processors.model.messages import Headers
from amends.processors.state_machine.partition import Partition
from amends.schemas.contract import Contract, Effect, Idempotency, UndoTerms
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

CONTRACT = encode(Contract("bench.step", Effect.COMPENSABLE, undo=UndoTerms("u", "bench", idempotency=Idempotency.KEY)))


@dataclass(frozen=True, slots=True)
class Entry:
    offset: int
    appended_at_ms: int
    key: bytes | None
    value: bytes | None
    headers: Headers = ()


def events_of(name: str) -> list[LedgerEvent]:
    """Return the events of one workflow of the standard workload, in ledger order."""
    events: list[LedgerEvent] = [WorkflowEvent(name, 0, WorkflowStatus.STARTED, agent_id="bench", lease_ms=30_000)]
    for number in range(4):
        step_id = f"{name}-{number}".ljust(32, "0")
        events.append(
            StepEvent(
                name,
                step_id,
                f"p-{number}",
                0,
                StepStatus.STARTED,
                "bench.step",
                side_effect_classification=Effect.COMPENSABLE,
                contract=CONTRACT,
                input_payload=b'{"number": 1}',
            )
        )
        ended = StepStatus.SUCCEEDED if number < 3 else StepStatus.FAILED
        events.append(
            StepEvent(
                name,
                step_id,
                f"p-{number}",
                0,
                ended,
                "bench.step",
                output_payload=b"x" * 1_000,
                undo_arguments=b'{"id": "r"}',
            )
        )
    events.append(WorkflowEvent(name, 0, WorkflowStatus.FAILED))
    for number in (2, 1, 0):
        step_id = f"{name}-{number}".ljust(32, "0")
        events.append(UndoEvent(name, step_id, 0, 0, UndoStatus.STARTED, "o", lease_ms=30_000))
        events.append(UndoEvent(name, step_id, 0, 0, UndoStatus.UNDONE, "o"))
    return events


def apply_events(workflows: int = 4_000, in_flight: int = 64) -> float:
    """Return the state machine's throughput on one core, in events per second.

    This includes decoding, applying, encoding all output, and building the changelog every 500 events.
    """
    values: list[tuple[bytes, bytes]] = []
    for first in range(0, workflows, in_flight):
        stories = [events_of(f"w-{n}") for n in range(first, min(first + in_flight, workflows))]
        for index in range(len(stories[0])):
            values.extend((s[index].workflow_id.encode(), encode(s[index])) for s in stories)
    entries = [Entry(i, 1_000_000 + i // 20, key, value) for i, (key, value) in enumerate(values)]
    partition = Partition(0, PartitionConfig(lanes=frozenset({"bench"})))
    thresholds = gc.get_threshold()
    tune_garbage_collector()  # as a processor does
    try:
        began = time.process_time()
        for start in range(0, len(entries), 100):
            for entry in entries[start : start + 100]:
                partition.apply_record(entry)
            partition.outputs(entries[start].appended_at_ms)
            if start % 500 == 0:
                partition.changes()
        return len(entries) / (time.process_time() - began)
    finally:
        gc.set_threshold(*thresholds)
        gc.unfreeze()


async def claims(url: str, count: int = 2_000) -> list[int]:
    """Return the durations of sequential claims, in microseconds."""
    registry = RedisRegistry(connect(url))
    took_us: list[int] = []
    for number in range(count):
        request = ClaimRequest(f"bench-{time.time_ns()}-{number}", 0, "owner", 30_000)
        began = time.perf_counter_ns()
        await registry.claim((request,))
        took_us.append((time.perf_counter_ns() - began) // 1_000)
    await registry.close()
    return took_us


def claims_now(url: str) -> list[int]:
    return asyncio.run(claims(url))
