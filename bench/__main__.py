"""Measure the standard workload at several loads, next to bare Kafka baselines from the same run.

In the standard workload, each workflow makes three successful calls and one that fails, and is then rolled back. Each
component runs in its own process. A load is a number of workflows in flight, or a rate such as `200/s`. A rate
may exceed the engine's capacity, so workflows that amends refuses are counted.

python -m bench [--seconds 6] [--loads 1,32,256,200/s,400/s] [--warm 60] [--json FILE]
    [--engine transactions|faust]
python -m bench backlog [--workflows 4000]: each engine's CPU time when it catches up (`bench/backlog.py`)
python -m bench compression [--rounds 5]: what zstd saves and costs on realistic results (`bench/compression/`)
python -m bench console [--workflows 1000000]: the console's pages, memory and ingest (`bench/console.py`)
python -m bench drain [--workflows 10000]: a mass rollback while new work continues (`bench/drain.py`)
python -m bench fleet [--jobs 2500] [--outage 2m|1h]: the same day with and without amends (`bench/fleet/`)
python -m bench gateway [--rounds 5]: the CPU of a call through the gateway, as ratios to Python (`bench/gateway/`)
python -m bench outage [--workflows 100000]: killed agents, and a processor killed in their rollback (`bench/outage/`)
python -m bench overload [--engine faust] [--chat]: a processor at twice its capacity (`bench/overload/`)
python -m bench peers [--peers restate,dbos] [--jobs S,H] [--rounds 3]: ratios to other engines (`bench/peers/`)
python -m bench postgres [--undo-rows 10000,100000]: the cost of logging and undoing SQL writes (`bench/postgres.py`)
python -m bench protect [--only overhead|tasks]: what `protect` costs and prevents (`bench/protect/`)
python -m bench read-back [--lanes 10]: the ownership check, by tailing or by seeking (`bench/read_back.py`)
python -m bench restore [--steps 1000000]: restoring a large state from the changelog (`bench/restore.py`)
python -m bench rewind [--workflows 10000]: rewinding evicted workflows, as a ratio to the drain (`bench/rewind.py`)
python -m bench scale [steps open split foreign traffic footprint]: how costs grow (`bench/scale/`)
python -m bench search [--workflows 1000000] [--database URL]: the console's search query (`bench/search.py`)
python -m bench sizing [--write]: the sizing guide's tables, from saved results (`bench/scale/sizing.py`)
python -m bench takeover: processor failover time (`bench/takeover.py`)
python -m bench turns [--others 0,10000,100000]: the cost of a chat turn beside other agents (`bench/turns/`)
python -m bench undo [--others 0,100000]: undoing finished work, as a ratio to a failure's rollback (`bench/undo/`)
python -m bench waiting [--workflows 10000]: what waiting for an unavailable service costs (`bench/waiting.py`)
python -m bench compare BEFORE.json AFTER.json
"""

from __future__ import annotations

import argparse
import asyncio
import json
import sys
import time
from pathlib import Path
from typing import Any

from amends.kafka.admin.topics import create_topics
from amends.kafka.settings import KafkaSettings
from amends.local.servers.provision import Servers, servers
from amends.local.supervision.child_process import make_folder, remove_folder
from amends.local.supervision.components import ManagedProcesses, environment
from amends.schemas.topics import FAUST, TRANSACTIONS
from bench import (
    alone,
    backlog,
    console,
    drain,
    floors,
    postgres,
    read_back,
    recovery,
    restore,
    rewind,
    search,
    takeover,
    waiting,
)
from bench.agent import OVERLOADED_WITHIN_S
from bench.catch_up import await_processor
from bench.compression import command as compression
from bench.environment import ENGINE
from bench.fleet import command as fleet
from bench.gateway import command as gateway
from bench.loads import Agent
from bench.outage import command as outage
from bench.overload import command as overload
from bench.peers import command as peers
from bench.processes import cpu_s, memory_mb
from bench.protect import command as protect
from bench.report import Figures, comparison, percentile, table
from bench.scale import command as scale
from bench.scale import sizing
from bench.tools import LANE
from bench.turns import command as turns
from bench.undo import command as undo

COMMANDS = {
    "backlog": backlog.main,
    "compression": compression.main,
    "console": console.main,
    "drain": drain.main,
    "fleet": fleet.main,
    "gateway": gateway.main,
    "outage": outage.main,
    "overload": overload.main,
    "peers": peers.main,
    "postgres": postgres.main,
    "protect": protect.main,
    "read-back": read_back.main,
    "restore": restore.main,
    "rewind": rewind.main,
    "search": search.main,
    "scale": scale.main,
    "sizing": sizing.main,
    "takeover": takeover.main,
    "turns": turns.main,
    "undo": undo.main,
    "waiting": waiting.main,
}
LOADS = "1,32,256,200/s,400/s"


class Processes:
    """Measures each component's CPU time since this object was created, and its memory, including child processes."""

    def __init__(self, pids: dict[str, int]) -> None:
        self._pids = pids
        self._cpu_s = {name: cpu_s(pid) for name, pid in pids.items()}

    def spent(self) -> dict[str, dict[str, float]]:
        return {
            name: {"cpu_s": cpu_s(pid) - self._cpu_s[name], "mb": memory_mb(pid)} for name, pid in self._pids.items()
        }


def measure(
    settings: KafkaSettings, parts: ManagedProcesses, pids: dict[str, int], load: str, seconds: float, number: int
) -> Figures:
    """Run one load and return its row of the report."""
    floor = asyncio.run(floors.confirmed_produce(settings, 1 if load.endswith("/s") else int(load), 1.0))
    agent = Agent(parts, f"bench{number}", load, seconds, warm_s=3.0, may_overload=True)
    agent.wait_for("measuring", 60)
    since, before, began = recovery.ends_of(settings), Processes({**pids, "agent": agent.part.pid}), time.monotonic()
    time.sleep(seconds)
    to, spent, took_s = recovery.ends_of(settings), before.spent(), time.monotonic() - began
    report = json.loads(agent.wait_for("{", OVERLOADED_WITHIN_S + 30))
    await_processor(settings)  # the next load must not inherit a backlog
    window = recovery.read(settings, since, to)
    # Some workflows straddle the ends of the window, so count undos instead: three undos are one workflow.
    workflows = window.undone / recovery.UNDOS
    for part in spent.values():
        part["cpu_ms"] = part.pop("cpu_s") * 1_000 / max(1.0, workflows)
    steps_ms = [max(0.0, us - report["bare_us"]) / 1_000 for us in report["step_us"]]
    recoveries_ms = window.recoveries_ms
    return {
        "workflows_s": workflows / took_s,
        "refused": report["refused"],
        "samples": len(steps_ms),
        "step_p50_ms": percentile(steps_ms, 0.5),
        "step_p99_ms": percentile(steps_ms, 0.99),
        "recovery_p50_ms": percentile(recoveries_ms, 0.5),
        "recovery_p99_ms": percentile(recoveries_ms, 0.99),
        "floor_p50_ms": percentile(floor, 0.5) / 1_000,
        "floor_p99_ms": percentile(floor, 0.99) / 1_000,
        "cpu_ms": sum(p["cpu_ms"] for p in spent.values()),
        "parts": spent,
    }


def broker(options: argparse.Namespace, found: Servers) -> Figures:
    settings = KafkaSettings(
        bootstrap_servers=found.kafka.bootstrap_servers,
        topic_prefix=f"bench{int(time.time())}",
        lanes=(LANE,),
        partitions=options.partitions,
        replication_factor=1,
    )
    create_topics(settings, options.engine)
    folder = make_folder("bench")
    parts = ManagedProcesses({**environment(settings, found.redis.url), ENGINE: options.engine}, folder)
    try:
        processor = parts.amends("processor", "processor")
        compensator = parts.amends("compensator", "compensator", "bench.tools", "--lane", LANE)
        pids = {"processor": processor.pid, "compensator": compensator.pid, "redis": found.redis.pid}
        if found.kafka.pid:
            pids["broker"] = found.kafka.pid
        if warm_s := options.warm:
            print(f"  warming {warm_s:g} s", flush=True)
            Agent(parts, "warm", "64", warm_s, 0.5).wait_for("{", warm_s + 90)
        rows = {}
        for number, load in enumerate(options.loads.split(",")):
            rows[load] = measure(settings, parts, pids, load, options.seconds, number)
            print(f"  {load}: {rows[load]['workflows_s']:.0f} workflows/s", flush=True)
        hops = floors.hop(settings, 2.0)
    except SystemExit as ended:
        for part in parts.running:
            print(f"--- {part.name}\n{part.log_tail(12)}", file=sys.stderr)
        raise ended from None
    finally:
        parts.stop()
        remove_folder(folder)
    return {"loads": rows, "hop_p50_ms": percentile(hops, 0.5) / 1_000, "hop_p99_ms": percentile(hops, 0.99) / 1_000}


def alone_figures(redis_url: str, registry: str) -> Figures:
    applied_per_s = max(alone.apply_events() for _ in range(3))
    claims_ms = [us / 1_000 for us in alone.claims_now(redis_url)]
    return {
        "fold_facts_s": applied_per_s,
        "claim_p50_ms": percentile(claims_ms, 0.5),
        "claim_p99_ms": percentile(claims_ms, 0.99),
        "registry": registry,
    }


def run(options: argparse.Namespace) -> Figures:
    figures: dict[str, Any] = {
        "engine": options.engine,
        "at": time.strftime("%Y-%m-%dT%H:%M:%SZ", time.gmtime()),
        "brokers": {},
    }
    with servers(embedded=options.only == "embedded", quick_start=False) as found:
        print(found, flush=True)
        figures["alone"] = alone_figures(found.redis.url, found.redis.kind)
        figures["brokers"][found.kafka.kind] = broker(options, found)
    return figures


def main() -> int:
    if sys.argv[1:] and sys.argv[1] in COMMANDS:
        return COMMANDS[sys.argv[1]](sys.argv[2:])
    if sys.argv[1:2] == ["compare"]:
        before, after = (json.loads(Path(name).read_text(encoding="utf-8")) for name in sys.argv[2:4])
        print(comparison(before, after))
        return 0
    parser = argparse.ArgumentParser(prog="bench", description=__doc__)
    parser.add_argument("--seconds", type=float, default=6.0)
    parser.add_argument("--loads", default=LOADS)
    parser.add_argument("--only", choices=("kafka", "embedded"), help="embedded: start the downloaded servers")
    parser.add_argument("--engine", choices=(TRANSACTIONS, FAUST), default=TRANSACTIONS, help="processor engine")
    parser.add_argument("--warm", type=float, default=60.0, help="seconds of load before the first measurement")
    parser.add_argument("--partitions", type=int, default=8)
    parser.add_argument("--json", type=Path, default=Path("bench/results/latest.json"))
    options = parser.parse_args()
    figures = run(options)
    options.json.parent.mkdir(parents=True, exist_ok=True)
    options.json.write_text(json.dumps(figures, indent=1), encoding="utf-8")
    print(table(figures))
    print(f"\nwritten to {options.json}\n", flush=True)
    postgres.main(["--json", str(options.json.with_stem(f"{options.json.stem}-postgres"))])
    embedded = ["--embedded"] if options.only == "embedded" else []
    protect.main(["--json", str(options.json.with_stem(f"{options.json.stem}-protect")), *embedded])
    return gateway.main(["--json", str(options.json.with_stem(f"{options.json.stem}-gateway")), *embedded])


if __name__ == "__main__":
    sys.exit(main())
