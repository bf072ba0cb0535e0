"""Measure the console on a large database: page latency, memory, and ingest relative to one processor.

Synthetic ledger records go through the processor's state machine, and then, with its output, into the store. Their rows
are copied until the database has the wanted size, and the real `amends console` serves it. No Kafka is involved: the
console is pointed at a closed local port.

Each workflow has two calls. One in ten is rolled back, and one in a thousand has an open incident and a dead letter.
One client requests the pages, and its searches mix ids, id prefixes, agents, tools, tenants and resource ids. A million
workflows need about 3.5 GB of disk.
"""

from __future__ import annotations

import argparse
import contextlib
import math
import os
import random
import resource
import socket
import subprocess
import sys
import tempfile
import time
from collections import Counter
from collections.abc import Callable, Iterator
from pathlib import Path

import httpx

from amends.console.store import Store
from amends.kafka.records import Record
from amends.local.supervision.child_process import free_port
from amends.processors.model.config import BreakerConfig, PartitionConfig
from amends.processors.state_machine.partition import Partition
from amends.schemas.topics import Topics
from bench.console_data import AGENTS, LANE, SPAN_MS, TENANTS, TOOLS, build_ledger, multiply, workflow_name

P95_MAX_MS, MEMORY_MAX_MB = 200, 500
WORKFLOWS_PER_BATCH = 250
TOPICS = Topics(lanes=(LANE,))


def load(path: Path, workflows: int) -> tuple[int, float, float]:
    """Fill a database. Return the number of ledger events, and the CPU seconds of the store and of the processor."""
    config = PartitionConfig(TOPICS, frozenset({LANE}), breaker=BreakerConfig(failures=0))
    partition, offsets = Partition(0, config), Counter[str]()
    first_at_ms, every_ms = time.time_ns() // 1_000_000 - SPAN_MS, SPAN_MS // workflows
    events, store_s, processor_s = 0, 0.0, 0.0
    with contextlib.closing(Store(path, TOPICS)) as store:
        for first in range(0, workflows, WORKFLOWS_PER_BATCH):
            numbers = range(first, min(first + WORKFLOWS_PER_BATCH, workflows))
            records = build_ledger(TOPICS.ledger, numbers, events, first_at_ms, every_ms)
            events, now_ms = events + len(records), records[-1].appended_at_ms
            began_s = time.process_time()
            for record in records:
                partition.apply_record(record)
            partition.timeouts(now_ms)
            outputs = partition.outputs(now_ms)
            partition.changes()
            processor_s += time.process_time() - began_s
            for out in outputs:
                if out.topic != TOPICS.undo(LANE):
                    records.append(Record(out.topic, 0, offsets[out.topic], now_ms, out.key, out.value, out.headers))
                    offsets[out.topic] += 1
            began_s = time.process_time()
            store.ingest(records)
            store_s += time.process_time() - began_s
    return events, store_s, processor_s


@contextlib.contextmanager
def running_console(path: Path) -> Iterator[tuple[httpx.Client, int]]:
    """Run `amends console` on a database, and yield a client and the process id."""
    port = free_port()
    with socket.socket() as no_kafka, path.with_suffix(".log").open("w") as log:
        no_kafka.bind(("127.0.0.1", 0))  # never listens, so connections are refused
        env = {name: value for name, value in os.environ.items() if not name.startswith("AMENDS_")}
        env["AMENDS_KAFKA__BOOTSTRAP_SERVERS"] = f"127.0.0.1:{no_kafka.getsockname()[1]}"
        command = [str(Path(sys.executable).with_name("amends")), "console", "--development"]
        command += [f"--port={port}", f"--database={path}"]
        with (
            subprocess.Popen(command, env=env, stdout=log, stderr=log) as process,
            httpx.Client(base_url=f"http://127.0.0.1:{port}", trust_env=False, timeout=60) as http,
        ):
            try:
                for _ in range(600):
                    if process.poll() is not None:
                        raise SystemExit(f"the console exited:\n{path.with_suffix('.log').read_text()}")
                    with contextlib.suppress(httpx.TransportError):
                        http.get("/livez")
                        break
                    time.sleep(0.1)
                yield http, process.pid
            finally:
                process.terminate()


def choose_requests(workflows: int, copies: int, chance: random.Random) -> dict[str, Callable[[], tuple[str, str]]]:
    """Return, for each kind of page, a function that picks a URL and a text that the page must contain."""

    def pick() -> str:
        return workflow_name(chance.randrange(workflows), chance.randrange(copies))

    def search() -> tuple[str, str]:
        name = pick()
        text, expected = chance.choice([
            (name, name),
            (name[: chance.randint(1, 10)], name[:6]),
            (f"res-{name[6:]}{0:016}", name),
            (f"agent-{chance.randrange(AGENTS)}", "order-"),
            (f"shop.tool{chance.randrange(TOOLS)}", "order-"),
            (f"tenant-{chance.randrange(min(TENANTS, workflows // 7))}", "order-"),
        ])  # fmt: skip
        return f"/workflows?q={text}", f"id={expected}"

    phases = ("", "?phase=SUCCEEDED", "?phase=COMPENSATED", "?phase=TURNED")
    return {
        "list": lambda: (f"/workflows{chance.choice(phases)}", "id=order-"),
        "search": search,
        "detail": lambda: (f"/workflows/show?id={pick()}", "quantity"),
        "incidents": lambda: ("/incidents", "shop.tool"),
        "overview": lambda: ("/", "EUR"),
    }


def time_page(http: httpx.Client, url: str, expected: str) -> float:
    """Return a page's latency in milliseconds. A request that meets the rate limit is repeated."""
    while True:
        began = time.perf_counter()
        response = http.get(url)
        took_ms = (time.perf_counter() - began) * 1000
        if response.status_code != httpx.codes.TOO_MANY_REQUESTS:
            break
        time.sleep(1)  # the rate limit refused the request, so this sample is taken again
    if not response.is_success or expected not in response.text:
        raise SystemExit(f"{url} answered {response.status_code} without {expected!r}")
    return took_ms


def read_peak_mb(pid: int) -> float:
    """Return the highest resident memory that a running process has had. Linux only."""
    lines = Path(f"/proc/{pid}/status").read_text(encoding="utf-8").splitlines()
    return next(int(line.split()[1]) for line in lines if line.startswith("VmHWM")) * 1024 / 1e6


def main(arguments: list[str]) -> int:
    parser = argparse.ArgumentParser(prog="bench console", description=__doc__)
    parser.add_argument("--workflows", type=int, default=1_000_000)
    parser.add_argument("--ingest", type=int, default=50_000, help="how many of them are ingested rather than copied")
    parser.add_argument("--requests", type=int, default=200, help="per kind of page")
    parser.add_argument("--database", type=Path, help="keep the database in this file, or reuse the one that is there")
    options = parser.parse_args(arguments)
    ingested = min(options.ingest, options.workflows)
    if ingested < 1_000 or options.requests < 1:
        parser.error("--workflows and --ingest must be at least 1000, and --requests at least 1")
    copies = math.ceil(options.workflows / ingested)
    with tempfile.TemporaryDirectory(prefix="amends-bench-") as directory:
        path = options.database or Path(directory, "console.db")
        if not path.exists():
            events, store_s, processor_s = load(path, ingested)
            loader_mb = resource.getrusage(resource.RUSAGE_SELF).ru_maxrss * 1024 / 1e6
            print(f"ingest: {events / store_s:,.0f} events/s; one processor: {events / processor_s:,.0f} events/s")
            print(f"ingest ratio: {processor_s / store_s:.2f}; peak memory of both while loading: {loader_mb:.0f} MB")
            multiply(path, copies)
        print(f"database: {ingested * copies:,} workflows, {path.stat().st_size / 1e6:,.0f} MB")
        is_met = True
        with running_console(path) as (http, pid):
            for kind, choose in choose_requests(ingested, copies, random.Random(0)).items():
                took = sorted(time_page(http, *choose()) for _ in range(options.requests))
                p50, p95 = took[len(took) // 2], took[int(len(took) * 0.95)]
                print(f"{kind:>10}: p50 {p50:6.1f} ms, p95 {p95:6.1f} ms, max {took[-1]:6.1f} ms", flush=True)
                is_met &= p95 < P95_MAX_MS
            peak_mb = read_peak_mb(pid)
    is_met &= peak_mb < MEMORY_MAX_MB
    print(f"console's peak memory: {peak_mb:.0f} MB")
    print(f"targets (p95 under {P95_MAX_MS} ms, under {MEMORY_MAX_MB} MB): {'met' if is_met else 'MISSED'}")
    return 0 if is_met else 1
