"""Measure how long a processor takes to restore a large state from its changelog on Apache Kafka.

python -m bench restore [--steps 1000000] [--times 3] [--partitions 8] [--json FILE]

A processor is started first with an empty changelog, and then with one that holds open workflows of three steps each.
Each start is timed until every partition has answered a new workflow, and the difference is the restore time. Finally
one of the restored workflows is failed, to check that its rollback starts.
"""

from __future__ import annotations

import argparse
import time
from collections.abc import Iterator

from amends.kafka.records import Outgoing
from amends.processors.model.config import PartitionConfig
from amends.processors.state_machine.partition import Partition
from amends.processors.store import changelog
from amends.schemas.commands import Phase
from amends.schemas.facts import WorkflowEvent, WorkflowStatus
from amends.schemas.keys import partition_for
from amends.schemas.serialization.codec import encode
from bench.alone import Entry
from bench.drain import STEPS, begun, write, write_records
from bench.environment import bench_environment, measure
from bench.processes import cpu_s, memory_mb
from bench.report import Figures, met, percentile
from bench.takeover import NAMES, FailoverRig, open_failover_rig

NAME = "open-{:012}"
TARGET_S, TARGET_MB, TARGET_RECORDS_S = 12, 800, 100_000
"""The targets for one million steps."""


def changelog_of(workflows: int, topic: str, partitions: int) -> Iterator[Outgoing]:
    """Yield changelog records for `workflows` open workflows, by copying the state of one under different ids."""
    model, fold = NAME.format(0).encode(), Partition(0, PartitionConfig())
    for offset, fact in enumerate(begun(model.decode())):
        fold.apply_record(Entry(offset, time.time_ns() // 1_000_000, model, encode(fact)))
    kept = [(key, value) for key, value in fold.changes() if value is not None]
    for key, value in kept:
        if key.startswith(changelog.CONTRACT_PREFIX):
            yield from (Outgoing(topic, key, value, partition) for partition in range(partitions))
    for number in range(workflows):
        name = NAME.format(number).encode()
        partition = partition_for(name, partitions)
        for key, value in kept:
            if key.startswith(model):
                yield Outgoing(topic, key.replace(model, name), value.replace(model, name), partition)


def restarted(stand: FailoverRig, times: int) -> Figures:
    """Restart the processor `times` times. Return the median time, CPU and memory that it needed to answer."""
    rows = []
    for _ in range(times):
        stand.end(NAMES[0])
        at_s = time.time()
        stand.start(NAMES[0])
        took_s, pid = stand.answered_ms() / 1_000 - at_s, stand.running[NAMES[0]].pid
        rows.append({"s": took_s, "cpu_s": cpu_s(pid), "mb": memory_mb(pid)})
        print(f"  answers after {took_s:.1f} s", flush=True)
    return {name: percentile([row[name] for row in rows], 0.5) for name in rows[0]}


def run(options: argparse.Namespace) -> Figures:
    workflows = -(-options.steps // STEPS)
    last = NAME.format(workflows - 1)
    with bench_environment("restore", options.partitions) as here, open_failover_rig(here) as stand:
        topics = here.settings.topics
        stand.start(NAMES[0])
        for _ in begun(last):  # advance the ledger past the offsets that the state refers to
            stand.answered_ms()
        empty = restarted(stand, options.times)
        write_records(stand.publisher, changelog_of(workflows, topics.changelog(), options.partitions))
        full = restarted(stand, options.times)
        write(stand.publisher, topics.ledger, [WorkflowEvent(last, 0, WorkflowStatus.FAILED)])
        stand.echoed_ms({last}, Phase.TURNED)
    return {"steps": workflows * STEPS, "records": workflows * (STEPS + 1), "empty": empty, "full": full}


def main(arguments: list[str]) -> int:
    parser = argparse.ArgumentParser(prog="bench restore", description=__doc__)
    parser.add_argument("--steps", type=int, default=1_000_000)
    parser.add_argument("--times", type=int, default=3)
    _, found = measure(parser, arguments, run)
    took_s, spent_s = (found["full"][name] - found["empty"][name] for name in ("s", "cpu_s"))
    print(
        f"{found['steps']:,} steps in {found['records']:,} records, with {spent_s:.1f} s of CPU: "
        f"seconds {met(took_s, TARGET_S)} · records/s {met(found['records'] / took_s, TARGET_RECORDS_S, least=True)} · "
        f"MB {met(found['full']['mb'], TARGET_MB)}"
    )
    return 0
