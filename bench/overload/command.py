"""`python -m bench overload`: what a processor completes when it is offered twice its capacity.

The processor is held to a small share of a core, so that it is the bottleneck and the load generator is not. A workflow
makes two writes, and 4% then fail. Capacity is the rate of completed workflows with 64 in flight, after a ramp. A new
agent process with the default settings then starts workflows at random times, at a multiple of that rate, and retries
none. The processor stays limited until the undos that are due have run, or `--undo-seconds` have passed.

The tool's own books decide the result. A workflow is completed when its block returns, if both effects are in the books
and neither is ever undone. It is refused if it raises without an effect. Every effect of any other workflow that raises
is due for an undo, whose delay counts from the workflow's last effect. Linux only.
"""

from __future__ import annotations

import argparse
import json
import time
from collections import Counter

from amends.kafka.settings import KafkaSettings
from amends.local.supervision.components import ManagedProcess, ManagedProcesses
from amends.schemas.topics import FAUST, TRANSACTIONS
from bench.catch_up import await_processor
from bench.environment import bench_environment, measure
from bench.loads import Generator
from bench.overload.books import BOOKS, Attempt, Books, completed_per_s, judge, judge_undos, parse_books
from bench.overload.throttle import throttled
from bench.processes import machine_cpu_s, own_cpu_s
from bench.report import Figures, met
from bench.tools import LANE

SHARES = {TRANSACTIONS: 0.08, FAUST: 0.2}
RAMP = 0.2
"""The first part of the capacity's measurement, which is not counted."""
ENDS_WITHIN_S = 180
LAST_UNDOS_S = 15
COMPLETED_MIN = 0.5


def read_books(parts: ManagedProcesses) -> Books:
    return parse_books((parts.folder / BOOKS).read_text(encoding="utf-8"))


def offer(
    parts: ManagedProcesses, processor: ManagedProcess, name: str, load: str, seconds: float, *, is_chat: bool
) -> tuple[list[Attempt], Figures]:
    """Run a load to its end. Return its attempts, and the cores that were in use while it was offered."""
    agent = Generator(parts, name, "bench.overload.agent", name, load, str(seconds), *(["--chat"] if is_chat else []))
    agent.wait_for("offering", 60)

    def read_meters() -> dict[str, float]:
        if not processor.child.alive:
            raise SystemExit("the processor has exited")
        own = {"processor": own_cpu_s(processor.pid), "agent": own_cpu_s(agent.part.pid)}
        return {**own, "machine": machine_cpu_s()}

    before = read_meters()
    time.sleep(seconds)
    cores = {who: (spent_s - before[who]) / seconds for who, spent_s in read_meters().items()}
    return [Attempt(*row) for row in json.loads(agent.wait_for("[", ENDS_WITHIN_S))], cores


def await_undos(parts: ManagedProcesses, attempts: list[Attempt], within_s: float) -> None:
    until = time.monotonic() + within_s
    while time.monotonic() < until:
        undos = judge_undos(attempts, read_books(parts))
        if undos["ran"] >= undos["due"]:
            return
        time.sleep(0.5)


def measure_overload(settings: KafkaSettings, parts: ManagedProcesses, options: argparse.Namespace) -> Figures:
    """Start a processor and a compensator, measure the capacity, and then offer a multiple of it."""
    (parts.folder / BOOKS).touch()
    processor = parts.amends("processor", "processor")
    parts.amends("compensator", "compensator", "bench.overload.tools", "--lane", LANE)
    await_processor(settings)
    share = options.share or SHARES[options.engine]
    with throttled(processor.child.process, share):
        seconds = options.capacity_seconds
        load = str(options.in_flight)
        attempts, capacity_cores = offer(parts, processor, "capacity", load, seconds, is_chat=options.chat)
        capacity = completed_per_s(attempts, read_books(parts), RAMP * seconds, seconds)
        if not capacity:
            raise SystemExit(f"no workflow was completed with {load} in flight; give a larger --share")
        load = f"{options.factor * capacity:.1f}/s"
        print(f"  the capacity is {capacity:.1f} workflows/s; offering {load}", flush=True)
        attempts, cores = offer(parts, processor, "overload", load, options.seconds, is_chat=options.chat)
        await_undos(parts, attempts, options.undo_seconds)
    await_processor(settings)  # a backlog may still hold a rollback, even of a workflow that has returned
    await_undos(parts, attempts, LAST_UNDOS_S)
    return {
        "engine": options.engine,
        "share": share,
        "capacity_per_s": capacity,
        "cores": {"capacity": capacity_cores, "overload": cores},
        "errors": Counter(each.error for each in attempts if each.error),
        **judge(attempts, read_books(parts), options.seconds),
    }


def text(figures: Figures) -> str:
    capacity, undos = figures["capacity_per_s"], figures["undos"]
    whole, second_half = (
        met(figures[key] / capacity, COMPLETED_MIN, least=True) for key in ("completed_per_s", "second_half_per_s")
    )
    lines = [
        f"capacity of the engine `{figures['engine']}` on {figures['share']:g} cores: {capacity:.1f} workflows/s",
        f"offered: {figures['workflows']:,} workflows, at {figures['offered_per_s'] / capacity:.2f} times the capacity",
        f"completed per second / capacity: whole run {whole} · second half {second_half}",
        f"second half, counting only confirmed workflows: {figures['second_half_confirmed_per_s'] / capacity:.2f}",
        f"completed: {figures['completed']:,} · failed after an effect: {figures['failed']:,}",
        f"returned without a confirmation: {figures['unconfirmed']:,} · "
        f"returned and then undone: {figures['undone_after_returning']:,}",
        f"refused: {figures['refused']:,}, after {figures['refusal_p50_s']:.3f} s "
        f"(p99: {figures['refusal_p99_s']:.3f} s)",
        f"undos: {undos['due']:,} due, {undos['ran']:,} ran, {undos['repeated']:,} repeated, "
        f"after {undos['p50_s']:.1f} s (p99: {undos['p99_s']:.1f} s)",
        "errors: " + (", ".join(f"{count:,} {name}" for name, count in figures["errors"].items()) or "none"),
    ]
    for phase, cores in figures["cores"].items():
        lines.append(f"cores in use at {phase}: " + ", ".join(f"{who} {used:.2f}" for who, used in cores.items()))
    return "\n".join(lines)


def run(options: argparse.Namespace) -> Figures:
    with bench_environment("overload", options.partitions, options.engine) as here:
        return measure_overload(here.settings, here.parts, options)


def build_parser() -> argparse.ArgumentParser:
    parser = argparse.ArgumentParser(prog="bench overload", description=__doc__)
    parser.add_argument("--engine", choices=SHARES, default=TRANSACTIONS, help="processor engine")
    parser.add_argument("--factor", type=float, default=2.0, help="the offered load, as a multiple of the capacity")
    parser.add_argument("--seconds", type=float, default=60.0, help="how long that load is offered")
    parser.add_argument("--chat", action="store_true", help="run protected chat turns instead of plain workflows")
    parser.add_argument("--share", type=float, help=f"the processor's share of a core; default: {SHARES}")
    parser.add_argument("--in-flight", type=int, default=64, help="the concurrency at which the capacity is measured")
    parser.add_argument("--capacity-seconds", type=float, default=25.0)
    parser.add_argument("--undo-seconds", type=float, default=60.0, help="how long to wait for undos under the limit")
    return parser


def main(arguments: list[str]) -> int:
    _, figures = measure(build_parser(), arguments, run)
    print(text(figures))
    return 0
