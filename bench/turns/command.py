"""`python -m bench turns`: the cost of a chat turn with one write, beside the recent workflows of other agents.

Each size has its own topics and processor on one Kafka, with zstd as `amends init` sets it. The other workflows are
written straight to the ledger, have no threads, and have ended before the first turn. Each size has three warm
processes: an agent that answers messages in a thread, an agent whose tasks have no thread and no message, and a
gateway. They all run one turn in rotation, so a drift of the machine affects them alike. A measured turn follows 3 to
14 others in its thread.

A relay in front of each process counts its new connections and the bytes that it reads. For every fourth turn, the
relay delays each reply by 50 ms. The growth of the median duration, divided by that delay, is the number of sequential
round trips, without TCP's handshakes. The other figures are from turns without a delay: the median of CPU time and
duration, and the mean of bytes and connections. Finally, new processes each answer one message in an existing thread.
Their figures begin after `protect` has returned. Linux only.
"""

from __future__ import annotations

import argparse
import contextlib
import itertools
import time
import uuid
from collections.abc import Iterator, Mapping, Sequence
from statistics import mean, median

from tests.chaos.proxy import network

from amends.kafka.admin.topics import create_topics
from amends.kafka.produce.publisher import Publisher
from amends.kafka.settings import KafkaSettings
from amends.local.servers.provision import servers
from amends.local.supervision.child_process import make_folder, remove_folder
from amends.local.supervision.components import ManagedProcesses, environment
from amends.schemas.facts import WorkflowEvent, WorkflowStatus
from bench.catch_up import await_processor
from bench.drain import LEASE_MS, write
from bench.environment import measure
from bench.report import Figures, met
from bench.tools import LANE
from bench.turns.clients import AGENT, Client, Cost, gateway, python_agent
from bench.turns.relay import Relay

TURN, TASK, GATEWAY, FIRST = "turn", "task without a thread", "turn through the gateway", "first turn of a process"
EARLIER_TURNS, MEASURED_TURNS = 3, 12
DELAYS_MS = (0, 50, 0, 0)
GROWTH_MAX, TASK_RATIO_MAX, ROUND_TRIPS_MAX = 1.2, 1.5, 8

Key = tuple[int, str]
"""The number of other workflows, and the kind of turn."""


def other_workflows(count: int, shards: int) -> Iterator[WorkflowEvent]:
    """Yield the starts and ends of workflows whose agents are spread over all status shards."""
    for number in range(count):
        id = f"other-{uuid.uuid4().hex}"
        attributes = {"status_shard": str(number % shards)}
        yield WorkflowEvent(id, 0, WorkflowStatus.STARTED, "other", lease_ms=LEASE_MS, attributes=attributes)
        yield WorkflowEvent(id, 0, WorkflowStatus.SUCCEEDED, "other")


@contextlib.contextmanager
def installation(
    settings: KafkaSettings, redis_url: str, others: int, module: str = AGENT
) -> Iterator[ManagedProcesses]:
    """Create the topics, start a processor and a compensator, and write the other workflows."""
    create_topics(settings)
    folder = make_folder("turns")
    own = {"AMENDS_PROCESSOR__APPLICATION_ID": settings.topic_prefix, "AMENDS_KAFKA__COMPRESSION_TYPE": "zstd"}
    parts = ManagedProcesses({**environment(settings, redis_url), **own}, folder)
    try:
        parts.amends("processor", "processor")
        parts.amends("compensator", "compensator", module, "--lane", LANE)  # agents look for one
        with Publisher(settings, deadline_ms=50_000) as publisher:  # a new installation can be slow
            write(publisher, settings.topics.ledger, other_workflows(others, settings.wanted_shards))
        yield parts
    finally:
        parts.stop()
        remove_folder(folder)


def rotate(clients: Mapping[Key, Client], threads: dict[Key, str], seconds: float) -> dict[Key, list[Cost]]:
    """Measure each client's turns for about `seconds`, and at least two. `threads` receives their latest threads."""
    costs: dict[Key, list[Cost]] = {key: [] for key in clients}
    order = list(clients)
    until = time.monotonic() + seconds
    for number, delay_ms in enumerate(itertools.cycle(DELAYS_MS)):
        if number >= 2 and time.monotonic() > until:
            break
        if number % MEASURED_TURNS == 0:
            threads |= {key: uuid.uuid4().hex for key in clients}
            for key in order * EARLIER_TURNS:
                clients[key].answer(threads[key])
        for key in order:
            costs[key].append(clients[key].measure(threads[key], delay_ms))
        order.append(order.pop(0))
    return costs


def measure_turns(
    settings: KafkaSettings, redis_url: str, sizes: Sequence[int], seconds: float, new_processes: int
) -> dict[Key, list[Cost]]:
    """Return the cost of every measured turn. Each size adds a suffix to the topic prefix of `settings`."""
    of_size = {size: settings.model_copy(update={"topic_prefix": f"{settings.topic_prefix}x{size}"}) for size in sizes}
    with contextlib.ExitStack() as stack:
        enter = stack.enter_context
        loop = enter(network())

        def relay() -> Relay:
            return Relay(settings.bootstrap_servers, loop)

        installed = {size: enter(installation(of_size[size], redis_url, size)) for size in sizes}
        clients: dict[Key, Client] = {}
        for size, parts in installed.items():
            clients[size, TURN] = enter(python_agent(parts, relay()))
            clients[size, TASK] = enter(python_agent(parts, relay(), has_threads=False))
            clients[size, GATEWAY] = enter(gateway(parts, relay()))
            await_processor(of_size[size])
        print(f"  the other workflows have ended; measuring for {seconds:g} s", flush=True)
        threads: dict[Key, str] = {}
        costs = rotate(clients, threads, seconds)
        for size in [*sizes] * new_processes:
            with python_agent(installed[size], relay()) as new:
                costs.setdefault((size, FIRST), []).append(new.measure(threads[size, TURN]))
        return costs


def summarize(costs: Sequence[Cost]) -> Figures:
    """Return the figures of one kind of turn. It has round trips only if some of its turns were delayed."""
    plain = [cost for cost in costs if not cost.delay_ms]
    duration_ms = median(cost.duration_ms for cost in plain)
    slopes = [(cost.duration_ms - duration_ms) / cost.delay_ms for cost in costs if cost.delay_ms]
    return {
        "turns": len(costs),
        "duration_ms": duration_ms,
        "cpu_ms": median(cost.cpu_ms for cost in plain),
        "bytes": mean(cost.bytes for cost in plain),
        "connections": mean(cost.connections for cost in plain),
        "round_trips": median(slopes) if slopes else None,
    }


def format_rows(figures: Figures) -> list[str]:
    lines = [f"{'':24} |  others | turns |      ms |  CPU ms | bytes read | connections | round trips"]
    for kind, rows in figures.items():
        for size, row in rows.items():
            round_trips = "" if row["round_trips"] is None else f"{row['round_trips']:.1f}"
            lines.append(
                f"{kind:24} | {size:7,} | {row['turns']:5} | {row['duration_ms']:7.1f} | {row['cpu_ms']:7.1f} | "
                f"{row['bytes']:10,.0f} | {row['connections']:11.2f} | {round_trips:>11}"
            )
    return lines


def text(figures: Figures) -> str:
    lines = format_rows(figures)
    least, most = min(figures[TURN]), max(figures[TURN])
    for kind in (TURN, GATEWAY):
        rows = figures[kind]
        cpu, read = (met(rows[most][key] / rows[least][key], GROWTH_MAX) for key in ("cpu_ms", "bytes"))
        lines += [f"\n{kind}", f"  beside {most:,} others / beside {least:,}: CPU {cpu} · bytes {read}"]
        if kind == TURN:
            ratio = max(row["cpu_ms"] / figures[TASK][size]["cpu_ms"] for size, row in rows.items())
            lines.append(f"  CPU / {TASK}, at the worst size: {met(ratio, TASK_RATIO_MAX)}")
        round_trips, connections = (max(row[key] for row in rows.values()) for key in ("round_trips", "connections"))
        lines.append(f"  round trips, rounded, at the worst size: {met(round(round_trips), ROUND_TRIPS_MAX)}")
        lines.append(f"  new connections, at the worst size: {met(connections, 0)}")
    return "\n".join(lines)


def tabulate(costs: Mapping[Key, Sequence[Cost]]) -> Figures:
    """Return the figures by kind of turn, and then by size."""
    figures: Figures = {}
    for (size, kind), each in costs.items():
        figures.setdefault(kind, {})[size] = summarize(each)
    return figures


@contextlib.contextmanager
def kafka_with_zstd(topic_prefix: str, partitions: int) -> Iterator[tuple[KafkaSettings, str]]:
    """Start the servers, and yield the settings for Kafka and the URL of Redis."""
    with servers(quick_start=False) as found:
        print(found, flush=True)
        settings = KafkaSettings(
            bootstrap_servers=found.kafka.bootstrap_servers,
            topic_prefix=topic_prefix,
            lanes=(LANE,),
            partitions=partitions,
            replication_factor=1,
            options={"compression.type": "zstd"},
        )
        yield settings, found.redis.url


def run(options: argparse.Namespace) -> Figures:
    sizes = sorted({int(size) for size in options.others.split(",")})
    with kafka_with_zstd("turns", options.partitions) as (settings, redis_url):
        return tabulate(measure_turns(settings, redis_url, sizes, options.seconds, options.new_processes))


def main(arguments: list[str]) -> int:
    parser = argparse.ArgumentParser(prog="bench turns", description=__doc__)
    parser.add_argument("--others", default="0,10000,100000", help="the numbers of other workflows")
    parser.add_argument("--seconds", type=float, default=90.0, help="how long the warm processes run turns")
    parser.add_argument("--new-processes", type=int, default=3, help="how many first turns to measure for each size")
    _, figures = measure(parser, arguments, run)
    print(text(figures))
    return 0
