"""What the workflows of other processes cost an otherwise idle agent, without status shards and with them.

The benchmark writes the starts and ends of foreign workflows to the ledger, and a real processor answers them. Without
shards they name no shard. With shards they are spread evenly over all of them.
"""

from __future__ import annotations

import asyncio
import contextlib
import time
from collections import deque

from amends.kafka.produce.publisher import Publisher
from amends.kafka.settings import KafkaSettings
from amends.producers import workflow
from amends.schemas.facts import WorkflowEvent, WorkflowStatus
from bench.drain import write
from bench.environment import BenchEnvironment, bench_environment
from bench.loads import Generator
from bench.report import Figures, met
from bench.scale.meters import socket_bytes, thread_cpu_s
from bench.tools import step

SHARDS = 32
SHARDS_SETTING = "AMENDS_KAFKA__STATUS_SHARDS"
PER_SECOND = 1_500
"""Foreign workflows. Each has two status records."""
TICK_S, LASTS_TICKS = 0.01, 50
RAMP_S, SECONDS = 2.0, 6.0
OWN_WORKFLOWS = 4
TARGET = 0.1


def run(partitions: int) -> Figures:
    with bench_environment("foreign", partitions, status_shards=SHARDS) as found:
        found.parts.amends("processor", "processor")
        return {"unsharded": _measure(found, 0), "sharded": _measure(found, SHARDS)}


def _measure(found: BenchEnvironment, shards: int) -> Figures:
    found.parts.environment[SHARDS_SETTING] = str(shards)
    agent = Generator(found.parts, f"idle-{shards}", __name__)
    agent.wait_for("open", 60)

    def read_meters() -> tuple[float, float, float]:
        received = socket_bytes({"agent": agent.part.pid}, found.kafka_port)["agent"]["received"]
        return received, thread_cpu_s(agent.part.pid), time.monotonic()

    def per_second(before: tuple[float, float, float]) -> tuple[float, float]:
        received, spent_s, took_s = (now - then for then, now in zip(before, read_meters(), strict=True))
        return received / took_s, spent_s / took_s

    time.sleep(RAMP_S)
    before = read_meters()
    time.sleep(SECONDS)
    idle_bytes, idle_cores = per_second(before)
    with contextlib.closing(ForeignFleet(found.settings, shards)) as fleet:
        fleet.run(RAMP_S)
        before = read_meters()
        rate = fleet.run(SECONDS)
        busy_bytes, busy_cores = per_second(before)
    if not agent.part.child.alive:
        raise SystemExit("the idle agent exited early")
    agent.part.child.kill()
    return {
        "workflows_s": rate,
        "idle_cores": idle_cores,
        "cores": busy_cores,
        "bytes": (busy_bytes - idle_bytes) / rate,
        "cpu_us": 1e6 * (busy_cores - idle_cores) / rate,
    }


class ForeignFleet:
    """Starts workflows without steps at a fixed rate, and ends each half a second later."""

    def __init__(self, settings: KafkaSettings, shards: int) -> None:
        self._publisher, self._topic, self._shards = Publisher(settings), settings.topics.ledger, shards
        self._open: deque[range] = deque()
        self._started = 0

    def run(self, seconds: float) -> float:
        """Return the number of workflows per second that were started."""
        began, first = time.monotonic(), self._started
        for tick in range(round(seconds / TICK_S)):
            time.sleep(max(0.0, began + tick * TICK_S - time.monotonic()))
            numbers = range(self._started, self._started + round(PER_SECOND * TICK_S))
            self._started = numbers.stop
            self._open.append(numbers)
            ending = self._open.popleft() if len(self._open) > LASTS_TICKS else ()
            write(self._publisher, self._topic, [*map(self._start, numbers), *map(self._end, ending)])
        return (self._started - first) / (time.monotonic() - began)

    def close(self) -> None:
        write(self._publisher, self._topic, [self._end(number) for numbers in self._open for number in numbers])
        self._publisher.close()

    def _start(self, number: int) -> WorkflowEvent:
        attributes = {"status_shard": str(number % self._shards)} if self._shards else {}
        return WorkflowEvent(
            self._id(number), 0, WorkflowStatus.STARTED, "other", lease_ms=30_000, attributes=attributes
        )

    def _end(self, number: int) -> WorkflowEvent:
        return WorkflowEvent(self._id(number), 0, WorkflowStatus.SUCCEEDED, "other")

    def _id(self, number: int) -> str:
        return f"other-{self._shards:02}-{number:012}"


def describe(figures: Figures) -> list[str]:
    lines = [
        f"{name}: {row['bytes']:.1f} bytes and {row['cpu_us']:.2f} µs of CPU per foreign workflow; the agent uses "
        f"{row['cores']:.1%} of a core at {row['workflows_s']:,.0f}/s, and {row['idle_cores']:.1%} without them"
        for name, row in figures.items()
    ]
    size, cpu = (met(figures["sharded"][key] / figures["unsharded"][key], TARGET) for key in ("bytes", "cpu_us"))
    return [*lines, f"{SHARDS} shards / unsharded: bytes {size} · CPU {cpu}"]


async def _stay_open() -> None:
    """Be the idle agent: keep a few workflows open, so that the process reads status records."""
    opened = asyncio.Barrier(OWN_WORKFLOWS + 1)

    async def hold(number: int) -> None:
        async with workflow(f"own-{time.time_ns()}-{number}", agent="bench", lease="10m"):
            await step(0)
            await opened.wait()
            await asyncio.Event().wait()

    async with asyncio.TaskGroup() as tasks:
        for number in range(OWN_WORKFLOWS):
            tasks.create_task(hold(number))
        await opened.wait()
        print("open", flush=True)


if __name__ == "__main__":
    asyncio.run(_stay_open())
