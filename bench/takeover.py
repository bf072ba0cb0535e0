"""Measure failover: how long partitions go unprocessed after a processor stops.

python -m bench takeover [--times 5] [--ways "restart in place"] [--open 2000] [--engine faust] [--partitions 8]
    [--json FILE]

Two processors run with static membership and some open workflows. One is stopped in one of three ways: it gets SIGTERM
and restarts under the same name, it is killed and restarts under the same name, or it is killed and not replaced. A
workflow is then started on every partition. The time runs from the signal to the broker's append time of the last of
their status records, and includes Python's startup.
"""

from __future__ import annotations

import argparse
import contextlib
import itertools
import signal
import time
from collections.abc import Callable, Iterator
from dataclasses import dataclass, field
from itertools import chain

from amends.kafka.consume.base import HEAD
from amends.kafka.consume.partition_reader import PartitionConsumer
from amends.kafka.produce.publisher import Ack, Publisher
from amends.kafka.records import TopicPartition
from amends.kafka.settings import KafkaSettings
from amends.local.supervision.components import ManagedProcess, ManagedProcesses
from amends.schemas.commands import Phase, StatusRecord
from amends.schemas.facts import WorkflowEvent, WorkflowStatus
from amends.schemas.keys import partition_for
from amends.schemas.serialization.codec import decode_as, encode
from amends.schemas.topics import FAUST, TRANSACTIONS
from bench.drain import LEASE_MS, begun, write
from bench.environment import BenchEnvironment, bench_environment, measure
from bench.report import Figures, percentile

NAMES = ("amends-processor-0", "amends-processor-1")
WITHIN_S = 120.0
TARGETS = {"restart in place": 5.0, "kill -9, started again": 10.0, "kill -9, nobody comes": 10.0}
"""The target failover times, in seconds."""


@dataclass
class FailoverRig:
    """The processors under test, and the clients that check whether they respond. Not thread-safe."""

    settings: KafkaSettings
    parts: ManagedProcesses
    publisher: Publisher
    status: PartitionConsumer
    running: dict[str, ManagedProcess] = field(default_factory=dict)
    _asked: Iterator[int] = field(default_factory=lambda: itertools.count(1))

    def start(self, name: str) -> None:
        self.running[name] = self.parts.amends(name, "processor", "--instance", name, "--health-port", "0")

    def end(self, name: str) -> None:
        process = self.running[name].child.process
        process.send_signal(signal.SIGTERM)
        process.wait(60)

    def answered_ms(self) -> int:
        """Start a workflow on each partition, and return the broker time at which the last one was answered."""
        waiting = dict(self._one_a_partition())
        for workflow_id in waiting.values():
            event = WorkflowEvent(workflow_id, 0, WorkflowStatus.STARTED, agent_id="bench", lease_ms=LEASE_MS)
            ack = self.publisher.publish_sync(
                self.settings.topics.ledger, key=workflow_id.encode(), value=encode(event)
            )
            assert isinstance(ack, Ack)
        return self.published_ms(set(waiting.values()), Phase.RUNNING)

    def published_ms(self, workflow_ids: set[str], phase: Phase) -> int:
        """Wait until all the workflows are reported in `phase`, and return the broker time of the last report."""
        left, last_ms = set(workflow_ids), 0
        until = time.monotonic() + WITHIN_S
        while left:
            if time.monotonic() > until:
                raise SystemExit(f"{len(left)} partitions were not processed within {WITHIN_S:.0f} s")
            for record in self.status.poll_batch(100).records:
                status = None if record.value is None else decode_as(StatusRecord, record.value)
                if status is not None and status.workflow_id in left and status.phase is phase:
                    left.discard(status.workflow_id)
                    last_ms = max(last_ms, record.appended_at_ms)
        return last_ms

    def _one_a_partition(self) -> Iterator[tuple[int, str]]:
        number, found = next(self._asked), set[int]()
        for count in itertools.count():
            workflow_id = f"asked-{number}-{count}"
            partition = partition_for(workflow_id.encode(), self.settings.partitions)
            if partition not in found:
                found.add(partition)
                yield partition, workflow_id
            if len(found) == self.settings.partitions:
                return


def restart(stand: FailoverRig, name: str) -> float:
    """Stop a processor with SIGTERM, restart it under the same name, and return the time of the signal."""
    at_s = time.time()
    stand.end(name)
    stand.start(name)
    return at_s


def kill_and_restart(stand: FailoverRig, name: str) -> float:
    at_s = time.time()
    stand.running[name].kill()
    stand.start(name)
    return at_s


def kill(stand: FailoverRig, name: str) -> float:
    at_s = time.time()
    stand.running[name].kill()
    return at_s


WAYS: dict[str, Callable[[FailoverRig, str], float]] = {
    "restart in place": restart,
    "kill -9, started again": kill_and_restart,
    "kill -9, nobody comes": kill,
}


def measured(stand: FailoverRig, way: str, times: int) -> Figures:
    """Stop a processor `times` times in the given way, and return the failover times in seconds."""
    took_s = list[float]()
    for count in range(times):
        name = NAMES[count % 2]
        at_s = WAYS[way](stand, name)
        took_s.append(stand.answered_ms() / 1_000 - at_s)
        print(f"  {way}: {took_s[-1]:.1f} s", flush=True)
        if not stand.running[name].child.alive:
            stand.start(name)
        settle(stand)
    return {"took_s": took_s, "p50_s": percentile(took_s, 0.5), "max_s": max(took_s), "target_s": TARGETS[way]}


def settle(stand: FailoverRig) -> None:
    """Wait until both processors own partitions and respond promptly."""
    quick, until = 0, time.monotonic() + WITHIN_S
    while quick < 3 and time.monotonic() < until:
        began = time.monotonic()
        stand.answered_ms()
        quick = quick + 1 if time.monotonic() - began < 1 else 0
        shares = ["took over ledger partitions" in stand.running[name].log_tail(1_000) for name in NAMES]
        quick = quick if all(shares) else 0
        time.sleep(1)


@contextlib.contextmanager
def open_failover_rig(here: BenchEnvironment) -> Iterator[FailoverRig]:
    """Provide the clients for a benchmark. No processor is started yet."""
    with (
        Publisher(here.settings, deadline_ms=60_000) as publisher,
        PartitionConsumer(here.settings, fetch_wait_ms=20) as status,
    ):
        status.add({TopicPartition(here.settings.topics.workflows, p): HEAD for p in range(here.settings.partitions)})
        yield FailoverRig(here.settings, here.parts, publisher, status)


def run(options: argparse.Namespace) -> Figures:
    with bench_environment("takeover", options.partitions, options.engine) as here, open_failover_rig(here) as stand:
        for name in NAMES:
            stand.start(name)
        names = [f"open-{number}" for number in range(options.open)]
        write(stand.publisher, here.settings.topics.ledger, chain.from_iterable(begun(name) for name in names))
        settle(stand)
        return {way: measured(stand, way, options.times) for way in options.ways or WAYS}


def main(arguments: list[str]) -> int:
    parser = argparse.ArgumentParser(prog="bench takeover", description=__doc__)
    parser.add_argument("--times", type=int, default=5)
    parser.add_argument("--ways", nargs="+", choices=sorted(WAYS), help="measure only these ways of stopping")
    parser.add_argument("--open", type=int, default=2_000, help="number of open workflows")
    parser.add_argument("--engine", choices=(TRANSACTIONS, FAUST), default=TRANSACTIONS, help="processor engine")
    _, figures = measure(parser, arguments, run)
    for way, found in figures.items():
        met = "met" if found["max_s"] <= found["target_s"] else "MISSED"
        print(f"{way:24} p50 {found['p50_s']:5.1f} s, worst {found['max_s']:5.1f} s: {found['target_s']:g} s is {met}")
    return 0
