"""A temporary environment for end-to-end benchmarks: servers, topics and component processes."""

from __future__ import annotations

import argparse
import contextlib
import json
import sys
import time
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from amends.kafka.admin.topics import create_topics
from amends.kafka.errors import KafkaFault
from amends.kafka.settings import KafkaSettings
from amends.local.servers.provision import Servers, servers
from amends.local.supervision.child_process import make_folder, remove_folder
from amends.local.supervision.components import ManagedProcess, ManagedProcesses, environment
from amends.schemas.topics import TRANSACTIONS
from bench import recovery
from bench.report import Figures
from bench.tools import LANE
from bench.workload.service import COUNTERS, create_counters

CALM_WITHIN_S = 120
ENGINE = "AMENDS_PROCESSOR__ENGINE"


@dataclass(frozen=True, slots=True)
class BenchEnvironment:
    """The topics of one benchmark run on Apache Kafka, and the launcher for its components."""

    settings: KafkaSettings
    parts: ManagedProcesses
    servers: Servers

    @property
    def counters(self) -> Path:
        """The file in which the tools count their calls."""
        return Path(self.parts.environment[COUNTERS])

    @property
    def kafka_port(self) -> int:
        return int(self.settings.bootstrap_servers.rpartition(":")[2])

    def compensator(self) -> ManagedProcess:
        """Start a compensator for the jobs' tool."""
        return self.parts.amends("compensator", "compensator", "bench.tools", "--lane", LANE)


@contextlib.contextmanager
def bench_environment(
    purpose: str, partitions: int, engine: str = TRANSACTIONS, *, embedded: bool = False, **kafka: Any
) -> Iterator[BenchEnvironment]:
    """Provide an environment for processors of `engine`, and remove it afterwards. `kafka` holds further settings.

    If the block raises SystemExit, the last output of every component is printed.
    """
    with servers(embedded=embedded, quick_start=False) as found:
        print(found, flush=True)
        settings = KafkaSettings(
            bootstrap_servers=found.kafka.bootstrap_servers,
            topic_prefix=f"{purpose}{int(time.time())}",
            lanes=(LANE,),
            partitions=partitions,
            replication_factor=1,
            **kafka,
        )
        create_topics(settings, engine)
        await_calm(settings)
        folder = make_folder(purpose)
        own = {ENGINE: engine, COUNTERS: str(create_counters(folder / "counters"))}
        parts = ManagedProcesses({**environment(settings, found.redis.url), **own}, folder)
        try:
            yield BenchEnvironment(settings, parts, found)
        except SystemExit:
            for part in parts.running:
                print(f"--- {part.name}\n{part.log_tail(12)}", file=sys.stderr)
            raise
        finally:
            parts.stop()
            remove_folder(folder)


def await_calm(settings: KafkaSettings) -> None:
    """Wait until the broker responds quickly, which it may not do just after starting."""
    until, quick = time.monotonic() + CALM_WITHIN_S, 0
    while quick < 3 and time.monotonic() < until:
        began = time.monotonic()
        try:
            recovery.ends_of(settings)
        except KafkaFault:
            quick = 0
        else:
            quick = quick + 1 if time.monotonic() - began < 1 else 0
        time.sleep(0.5)


def measure(
    parser: argparse.ArgumentParser, arguments: list[str], run: Callable[[argparse.Namespace], Figures]
) -> tuple[argparse.Namespace, Figures]:
    """Parse the arguments, run the benchmark and save its figures to `--json`, by default named after the command."""
    name = parser.prog.rpartition(" ")[2]
    parser.add_argument("--partitions", type=int, default=8)
    parser.add_argument("--json", type=Path, default=Path(f"bench/results/{name}.json"))
    options = parser.parse_args(arguments)
    figures = run(options)
    options.json.parent.mkdir(parents=True, exist_ok=True)
    options.json.write_text(json.dumps(figures, indent=1), encoding="utf-8")
    print(f"written to {options.json}")
    return options, figures
