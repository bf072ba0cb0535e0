"""What closed workflows cost a processor in memory, and what evicted ones add to its restart."""

from __future__ import annotations

import gc
import sys
import time
from collections.abc import Callable, Iterator
from contextlib import closing
from itertools import chain, islice
from statistics import median
from types import FunctionType, ModuleType

from confluent_kafka.admin import AdminClient
from confluent_kafka.admin._config import AlterConfigOpType, ConfigEntry, ConfigResource
from confluent_kafka.admin._resource import ResourceType

from amends.kafka import KafkaSettings
from amends.kafka.consume.base import HEAD
from amends.kafka.consume.partition_reader import PartitionReader
from amends.kafka.produce.publisher import Publisher
from amends.kafka.records import Outgoing, Record
from amends.processors.engines.transactional.disk_storage import DiskStorage
from amends.processors.model.config import PartitionConfig
from amends.processors.state_machine.partition import Partition
from amends.processors.store import changelog
from bench.drain import write_records
from bench.environment import BenchEnvironment, bench_environment
from bench.processes import cpu_s
from bench.report import Figures, met
from bench.scale.in_process import InProcessAgent, InProcessProcessor, Records, in_own_process
from bench.workload.jobs import H

CLOSED = 600
"""Workflows in each half of the run that measures memory. The first half fills the cache of decoded workflows."""
ROUNDS = 3
LIVE, EVICTED_PER_LIVE = 5_000, 10
NAME = b"order-%012d"
MODEL = NAME % 1
"""The id of the first workflow of an `InProcessAgent`."""
HURRIED = {"segment.ms": "100", "max.compaction.lag.ms": "100", "delete.retention.ms": "100"}
"""Makes the broker do in seconds what the changelog's own settings make it do in less than two hours."""
DEADLINE_S = 300


# --- closed workflows -------------------------------------------------------------------------------------------------


def run_closed() -> Figures:
    halves = in_own_process(_run_workflows, CLOSED, 2)
    figures: Figures = {"memory": in_own_process(_bytes, halves, False), "disk": in_own_process(_bytes, halves, True)}
    rounds = [[in_own_process(_event_us, halves, on_disk) for on_disk in (False, True)] for _ in range(ROUNDS)]
    figures["cpu_ratio"] = median(on_disk / in_memory for in_memory, on_disk in rounds)
    return figures


def _run_workflows(workflows: int, times: int) -> list[Records]:
    agent = InProcessAgent()
    return [agent.run(H, workflows)[0] for _ in range(times)]


def _bytes(halves: list[Records], on_disk: bool) -> Figures:
    """Return the memory per closed workflow of the second half, and per workflow after a restore of both halves."""
    state: dict[bytes, bytes | None] = {}
    processor, sizes = InProcessProcessor(on_disk=on_disk, on_checkpoint=state.update), []
    for records in halves:
        processor.apply(records, open_after=0)
        sizes.append(_reachable_bytes(processor.partition))
    config = PartitionConfig(carry_after_ms=KafkaSettings().ledger_retention_ms // 2)
    with closing(Partition(0, config, DiskStorage(0) if on_disk else None)) as partition:
        empty = _reachable_bytes(partition)
        for key, value in state.items():
            partition.restore(key, value)
        partition.restored(sum(map(len, halves)))
        restored = (_reachable_bytes(partition) - empty) / partition.held()
    return {"bytes": (sizes[1] - sizes[0]) / CLOSED, "restored_bytes": restored}


def _reachable_bytes(root: object) -> int:
    """Return the size of the data that an object refers to, without the allocator's overhead and SQLite's cache."""
    seen, waiting = {id(root): root}, [root]
    while waiting:
        for each in gc.get_referents(waiting.pop()):
            if id(each) not in seen and not isinstance(each, type | ModuleType | FunctionType):
                seen[id(each)] = each
                waiting.append(each)
    return sum(map(sys.getsizeof, seen.values()))


def _event_us(halves: list[Records], on_disk: bool) -> float:
    """Return the CPU per event while as many workflows are evicted as close."""
    processor = InProcessProcessor(on_disk=on_disk, grace_events=len(halves[0]) // 2)
    processor.apply(halves[0], open_after=0)
    return processor.apply(halves[1], open_after=0)


def describe_closed(figures: Figures) -> list[str]:
    memory, disk = figures["memory"], figures["disk"]
    return [
        *(
            f"memory per {what} workflow of job H: {disk[name]:,.0f} bytes, and {memory[name]:,.0f} without the disk; "
            f"ratio {met(disk[name] / memory[name], 0.2)}"
            for what, name in (("closed", "bytes"), ("restored closed", "restored_bytes"))
        ),
        f"the state machine's CPU per event, with the disk and without: ratio {met(figures['cpu_ratio'], 1.1)}",
    ]


# --- restarts ---------------------------------------------------------------------------------------------------------


def run_restart() -> Figures:
    events = make_one_workflow()
    with bench_environment("restart", 1) as here, Publisher(here.settings) as publisher:
        settings, topic = here.settings, here.settings.topics.changelog()
        _set_config(settings, {"min.compaction.lag.ms": "3600000", "max.compaction.lag.ms": "3600000"})
        write_first_checkpoint(here, publisher, events)
        model = {r.key: r.value for r in _read(settings) if r.key and r.value and r.key.startswith(MODEL)}

        def copy(number: int, *, evicted: bool = False) -> Iterator[Outgoing]:
            name = b"cloned%012d" % number
            for key, value in model.items():
                yield Outgoing(topic, key.replace(MODEL, name), None if evicted else value.replace(MODEL, name), 0)

        figures = {"empty": measure_restart(here, "empty", ROUNDS)}
        write_records(publisher, chain.from_iterable(map(copy, range(LIVE))))
        figures["live"] = measure_restart(here, "live", ROUNDS)
        history = (chain(copy(LIVE + n), copy(n, evicted=True)) for n in range(EVICTED_PER_LIVE * LIVE))
        write_records(publisher, chain.from_iterable(history))
        figures["evicted"] = measure_restart(here, "evicted", 1)
        _compact(settings, publisher, b"cloned%012d" % (EVICTED_PER_LIVE * LIVE))
        figures["compacted"] = measure_restart(here, "compacted", ROUNDS)
    return figures


def make_one_workflow() -> Records:
    """Return the events of one workflow. This forks, so call it before Kafka's clients exist."""
    return in_own_process(_run_workflows, 1, 1)[0]


def write_first_checkpoint(here: BenchEnvironment, publisher: Publisher, events: Records) -> None:
    """Let a processor apply some events, because it refuses to restore state that has no committed offset."""
    settings = here.settings
    write_records(publisher, (Outgoing(settings.topics.ledger, key, value, 0) for key, value in events))
    here.parts.amends("first", "processor")
    _wait(lambda: any(r.value and changelog.is_closed(r.value) for r in _read(settings)), "the first checkpoint")
    here.parts.stop()


def measure_restart(here: BenchEnvironment, name: str, times: int) -> Figures:
    """Start a processor several times, and return the median times and memory until it has its partition."""
    rows = []
    for number in range(times):
        began = time.monotonic()
        part = here.parts.amends(f"{name}-{number}", "processor")
        _wait(lambda part=part: "took over" in part.log_tail(100), "a restore")  # type: ignore[misc]
        with open(f"/proc/{part.pid}/status", encoding="ascii") as status:
            peak_kb = next(int(line.split()[1]) for line in status if line.startswith("VmHWM"))
        rows.append({"cpu_s": cpu_s(part.pid), "wall_s": time.monotonic() - began, "peak_mb": peak_kb / 1024})
        here.parts.stop()
    return {name: median(row[name] for row in rows) for name in rows[0]}


def _compact(settings: KafkaSettings, publisher: Publisher, oldest_live: bytes) -> None:
    def is_compacted() -> bool:
        # A broker closes a segment only when a record arrives. Processors skip this key.
        publisher.publish_sync(settings.topics.changelog(), key=b"\x00bench", value=b"", partition=0)
        copies = (record for record in _read(settings) if record.key and record.key.startswith(b"cloned"))
        return all(record.value and (record.key or b"") >= oldest_live for record in islice(copies, 1_000))

    _set_config(settings, {"min.compaction.lag.ms": "0", **HURRIED})
    _wait(is_compacted, "compaction", every_s=1)


def _read(settings: KafkaSettings) -> Iterator[Record]:
    with PartitionReader(settings) as reader:
        ends = reader.ends(settings.topics.changelog(), [0])
        batches = reader.read(dict.fromkeys(ends, HEAD), ends)
        try:
            yield from chain.from_iterable(batches)
        finally:
            del batches  # ends the read before its reader is closed


def _set_config(settings: KafkaSettings, values: dict[str, str]) -> None:
    admin = AdminClient({"bootstrap.servers": settings.bootstrap_servers})
    entries = [ConfigEntry(name, value, incremental_operation=AlterConfigOpType.SET) for name, value in values.items()]
    resource = ConfigResource(ResourceType.TOPIC, settings.topics.changelog(), incremental_configs=entries)
    admin.incremental_alter_configs([resource])[resource].result(DEADLINE_S)


def _wait(is_done: Callable[[], bool], what: str, every_s: float = 0.05) -> None:
    give_up_at = time.monotonic() + DEADLINE_S
    while not is_done():
        if time.monotonic() > give_up_at:
            raise SystemExit(f"{what} took more than {DEADLINE_S} s")
        time.sleep(every_s)


def describe_restart(figures: Figures) -> list[str]:
    empty, live, evicted, compacted = (figures[name] for name in ("empty", "live", "evicted", "compacted"))
    states = ("no workflows", f"{LIVE:,} closed workflows", f"and {EVICTED_PER_LIVE} evicted for each", "compacted")
    time_ratio = (compacted["cpu_s"] - empty["cpu_s"]) / (live["cpu_s"] - empty["cpu_s"])
    return [
        *(
            f"{state:<26} {row['cpu_s']:5.1f} s of CPU, peak {row['peak_mb']:4.0f} MB"
            for state, row in zip(states, (empty, live, evicted, compacted), strict=True)
        ),
        f"peak memory with evicted ones, before compaction: ratio {met(evicted['peak_mb'] / live['peak_mb'], 1.5)}",
        f"CPU of the restore, after compaction and the tombstones' expiry: ratio {met(time_ratio, 1.5)}",
    ]
