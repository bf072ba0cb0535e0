"""Measure the cost of the ownership check for many lanes on one ledger: tailing, seeking, or choosing adaptively.

Each lane is a separate process, like the compensators of different teams. At each of `--rates` per second, it writes a
STARTED and then reads the preceding `BEHIND` records of that partition. Other events arrive at `--facts` per second.

Reads go through `LedgerFollower`. "follow" always tails the partition, "seek" seeks for every read, and "choose" is
what a compensator does. "none" is the baseline, which writes STARTED and reads nothing. Compare modes within one run.
"""

from __future__ import annotations

import argparse
import contextlib
import itertools
import json
import subprocess
import sys
import threading
import time
from collections.abc import Callable, Iterator

import psutil

from amends.kafka.admin.topics import create_topics
from amends.kafka.ledger_cache.follower import LedgerFollower
from amends.kafka.ledger_cache.tail_or_seek import SEEK_COST_RECORDS
from amends.kafka.produce.publisher import Publisher
from amends.kafka.settings import KafkaSettings
from amends.local.servers.kafka import start_kafka
from bench.report import percentile

MODES = ("none", "follow", "seek", "choose")
SEEKS_COST = {"follow": 10**9, "seek": 0, "choose": SEEK_COST_RECORDS}
BEHIND = 40
VALUE = b"x" * 1_200

ReadBack = Callable[[int, int], object]  # arguments: the partition, and the offset of the lane's STARTED


def lane(settings: KafkaSettings, mode: str, rate: float, seconds: float) -> dict[str, object]:
    """Run one lane, and return the durations of its reads in microseconds and its CPU time."""
    with contextlib.ExitStack() as stack:
        publisher = stack.enter_context(Publisher(settings))
        read = stack.enter_context(_reading(settings, mode))
        for number in range(settings.partitions):  # a first read of each partition, on which later choices are based
            _read_back(settings, publisher, read, number)
            time.sleep(1 / rate)
        began, cpu_s = time.monotonic(), time.process_time()
        took_us: list[int] = []
        while (now := time.monotonic()) < began + seconds:
            took_us.append(_read_back(settings, publisher, read, len(took_us)))
            time.sleep(max(0.0, now + 1 / rate - time.monotonic()))
        return {"took_us": took_us, "cpu_s": time.process_time() - cpu_s}


def _read_back(settings: KafkaSettings, publisher: Publisher, read: ReadBack, number: int) -> int:
    """Write a STARTED, read up to it, and return the duration of the read in microseconds."""
    partition = number % settings.partitions
    ack = publisher.publish_sync(settings.topics.ledger, key=b"own", value=VALUE, partition=partition)
    began = time.perf_counter_ns()
    read(partition, ack.offset)
    return (time.perf_counter_ns() - began) // 1_000


@contextlib.contextmanager
def _reading(settings: KafkaSettings, mode: str) -> Iterator[ReadBack]:
    if mode == "none":
        yield lambda partition, offset: None
        return
    with LedgerFollower(settings, settings.topics.ledger, seek_events=SEEKS_COST[mode]) as follower:
        yield lambda partition, offset: follower.read_sync(partition, b"own", max(0, offset - BEHIND), offset)


@contextlib.contextmanager
def _other_events(settings: KafkaSettings, rate: int) -> Iterator[None]:
    """Write other workflows' events from a background thread."""
    stop = threading.Event()

    def write() -> None:
        with Publisher(settings) as publisher:
            number, began = 0, time.monotonic()
            while not stop.is_set():
                while number < (time.monotonic() - began) * rate:
                    publisher.send(
                        settings.topics.ledger,
                        key=b"other",
                        value=VALUE,
                        partition=number % settings.partitions,
                        on_done=lambda done: None,
                    )
                    number += 1
                time.sleep(0.01)

    thread = threading.Thread(target=write, daemon=True)
    thread.start()
    try:
        yield
    finally:
        stop.set()
        thread.join()


def _measured(
    settings: KafkaSettings, broker: psutil.Process, options: argparse.Namespace, rate: float, mode: str
) -> str:
    command = [sys.executable, "-m", "bench", "read-back", "--lane", mode, settings.model_dump_json()]
    command += ["--rates", str(rate), "--seconds", str(options.seconds)]
    lanes = [subprocess.Popen(command, stdout=subprocess.PIPE, text=True) for _ in range(options.lanes)]
    before, began = sum(broker.cpu_times()[:2]), time.monotonic()
    told = [json.loads(lane.communicate(timeout=options.seconds + 120)[0]) for lane in lanes]
    broker_share = (sum(broker.cpu_times()[:2]) - before) / (time.monotonic() - began)
    took = sorted(us / 1_000 for report in told for us in report["took_us"])
    share = sum(report["cpu_s"] for report in told) / options.seconds
    times = " / ".join(f"{percentile(took, part):>7.2f}" for part in (0.5, 0.9, 0.99))
    reads = len(took) / options.seconds
    return f"{rate:>6g} | {mode:>7} | {reads:>8.0f} | {times} | {share:>10.3f} | {broker_share:>10.2f}"


def main(arguments: list[str]) -> int:
    parser = argparse.ArgumentParser(prog="bench read-back", description=__doc__)
    parser.add_argument("--lanes", type=int, default=10)
    parser.add_argument("--rates", type=float, nargs="+", default=(1, 10), help="reads per second in each lane")
    parser.add_argument("--facts", type=int, default=500, help="other events per second")
    parser.add_argument("--seconds", type=float, default=8.0)
    parser.add_argument("--modes", nargs="+", choices=MODES, default=MODES)
    parser.add_argument("--kafka", help="Kafka bootstrap servers (default: start a broker)")
    parser.add_argument("--lane", nargs=2, help=argparse.SUPPRESS)
    options = parser.parse_args(arguments)
    if options.lane:
        settings = KafkaSettings.model_validate_json(options.lane[1])
        print(json.dumps(lane(settings, options.lane[0], options.rates[0], options.seconds)))
        return 0
    server = start_kafka(options.kafka, preference="any", quick_start=False)
    try:
        settings = KafkaSettings(bootstrap_servers=server.bootstrap_servers, replication_factor=1)
        create_topics(settings)
        print(f"{server.kind}; {options.lanes} lanes, {options.facts} other events per second")
        print("  rate |    mode | reads /s |      p50 /     p90 /     p99 ms | lanes' CPU | broker's CPU (cores)")
        with _other_events(settings, options.facts):
            for rate, mode in itertools.product(options.rates, options.modes):
                print(_measured(settings, psutil.Process(server.pid), options, rate, mode), flush=True)
    finally:
        server.stop()
    return 0
