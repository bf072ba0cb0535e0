"""`python -m bench gateway`: the CPU of the gateway and of its TypeScript client, as ratios to a call in process.

Each side runs 16 tasks at once. A task makes ten calls in turn, of a tool that only returns 1 kB, and succeeds. One
side is a protected tool loop in Python. The other is `runTask` in Node, with `amends gateway`. Both have the same
contract, and share one Kafka and one processor, whose CPU is not counted. After a warm-up, the sides take turns, and
the order changes in every round. A call's cost is its process's user and system time in a round, divided by the round's
calls, so it includes a tenth of the start and end of a task. A ratio is the median of the rounds' ratios.
"""

from __future__ import annotations

import argparse
import contextlib
import secrets
import statistics
import subprocess
import sys
from collections.abc import Callable, Iterator, Mapping
from pathlib import Path

from amends.local.servers.readiness import wait_for
from amends.local.supervision.child_process import free_port
from amends.local.supervision.components import ManagedProcesses, find_port_owner
from bench.environment import bench_environment, measure
from bench.processes import cpu_s
from bench.report import Figures, met

AT_ONCE, CALLS = 16, 10
GATEWAY_RATIO_MAX = 2.5
BASELINE = "in process"
CLIENT = Path(__file__).with_name("client.mts")


@contextlib.contextmanager
def load_generator(command: list[str], environment: Mapping[str, str]) -> Iterator[tuple[int, Callable[[int], None]]]:
    """Start one side, and provide its process id and a function that has it run a number of tasks."""
    arguments = [*command, str(AT_ONCE), str(CALLS)]
    with subprocess.Popen(arguments, env=environment, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True) as side:

        def run_tasks(count: int) -> None:
            assert side.stdout is not None
            print(count, file=side.stdin, flush=True)
            if side.stdout.readline() != "done\n":
                raise SystemExit(f"a task of {command[-1]} has failed; its error is above")

        try:
            yield side.pid, run_tasks
        finally:
            side.kill()


def measure_rounds(parts: ManagedProcesses, rounds: int, tasks: int, warm_tasks: int) -> list[dict[str, float]]:
    """Start a processor, a gateway and both sides. Return each round's CPU milliseconds for a call, by process."""
    from tests.support.typescript import NODE  # the other benchmarks do not need Node

    port, token = free_port(), {"AMENDS_GATEWAY__TOKEN": secrets.token_hex(16)}
    parts.amends("processor", "processor")
    gateway = parts.amends("gateway", "gateway", f"--port={port}", environment=token)
    if not wait_for(
        lambda: bool(find_port_owner(port, [gateway])), alive=lambda: gateway.child.alive, deadline_ms=60_000
    ):
        raise SystemExit("the gateway did not start")
    of_client = {**parts.environment, **token, "AMENDS_GATEWAY__URL": f"http://127.0.0.1:{port}"}
    with (
        load_generator([sys.executable, "-m", "bench.gateway.agent"], parts.environment) as (agent, run_in_process),
        load_generator([NODE, str(CLIENT)], of_client) as (client, run_in_node),
    ):
        sides = [(run_in_process, {BASELINE: agent}), (run_in_node, {"gateway": gateway.pid, "client": client})]
        for run_tasks, _ in sides:
            run_tasks(warm_tasks)
        measured: list[dict[str, float]] = [{} for _ in range(rounds)]
        for call_ms in measured:
            for run_tasks, pids in sides:
                before_s = {name: cpu_s(pid) for name, pid in pids.items()}
                run_tasks(tasks)
                call_ms |= {name: (cpu_s(pid) - before_s[name]) * 1_000 / (tasks * CALLS) for name, pid in pids.items()}
            print("  " + ", ".join(f"{name} {ms:.2f} ms" for name, ms in sorted(call_ms.items())), flush=True)
            sides.reverse()
    return measured


def summarize(rounds: list[dict[str, float]]) -> Figures:
    """Return each process's median cost of a call, and the median and range of its ratios within a round."""
    ratios = {name: [each[name] / each[BASELINE] for each in rounds] for name in ("gateway", "client")}
    return {
        "call_cpu_ms": {name: statistics.median(each[name] for each in rounds) for name in (BASELINE, *ratios)},
        "ratio": {name: statistics.median(values) for name, values in ratios.items()},
        "ratio_range": {name: [min(values), max(values)] for name, values in ratios.items()},
        "rounds": rounds,
    }


def text(figures: Figures) -> str:
    lines = [f"CPU for one call (median of {len(figures['rounds'])} rounds):"]
    for name, call_ms in figures["call_cpu_ms"].items():
        lines.append(f"  {name:10} {call_ms:5.2f} ms")
        if name != BASELINE:
            ratio, (least, most) = figures["ratio"][name], figures["ratio_range"][name]
            shown = met(ratio, GATEWAY_RATIO_MAX) if name == "gateway" else f"{ratio:.2f}"
            lines[-1] += f", ratio {shown}, range {least:.2f} to {most:.2f}"
    return "\n".join(lines)


def run(options: argparse.Namespace) -> Figures:
    with bench_environment("gateway", options.partitions, embedded=options.embedded) as bench:
        bench.compensator()  # nothing is undone, but both sides check that the lane is served
        return summarize(measure_rounds(bench.parts, options.rounds, options.tasks, options.warm_tasks))


def main(arguments: list[str]) -> int:
    parser = argparse.ArgumentParser(prog="bench gateway", description=__doc__)
    parser.add_argument("--rounds", type=int, default=5)
    parser.add_argument("--tasks", type=int, default=160, help="how many tasks each side runs in a round")
    parser.add_argument("--warm-tasks", type=int, default=320, help="how many tasks each side runs before the rounds")
    parser.add_argument("--embedded", action="store_true", help="start the downloaded servers")
    _, figures = measure(parser, arguments, run)
    print(text(figures))
    return 0
