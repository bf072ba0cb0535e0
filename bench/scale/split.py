"""How two processors divide the events and the CPU time of job H."""

from __future__ import annotations

import contextlib
import time

import httpx

from amends.local.supervision.child_process import free_port
from bench.environment import bench_environment
from bench.loads import Agent
from bench.processes import cpu_s
from bench.report import Figures
from bench.workload.jobs import H

IN_FLIGHT = "64"
RAMP_S, SECONDS = 4.0, 8.0
BALANCED_WITHIN_S = 40


def run(partitions: int) -> Figures:
    """Measure one processor alone, then start a second and measure both."""
    figures = {}
    with bench_environment("split", partitions) as found:
        found.compensator()
        processors: dict[int, int] = {}  # process ids by health port
        for name in ("one", "two"):
            port = free_port()
            processors[port] = found.parts.amends(name, "processor", "--instance", name, "--health-port", str(port)).pid
            _await_balance(list(processors), partitions)
            agent = Agent(found.parts, f"agent-{name}", IN_FLIGHT, SECONDS + 0.5, RAMP_S, H)
            agent.wait_for("measuring", 60)
            before = [(_progress(port)["folded"], cpu_s(pid)) for port, pid in processors.items()]
            time.sleep(SECONDS)
            figures[name] = [
                {"events": _progress(port)["folded"] - events, "cpu_s": cpu_s(pid) - spent_s}
                for (port, pid), (events, spent_s) in zip(processors.items(), before, strict=True)
            ]
            agent.wait_for("{", 90)
    return figures


def _progress(port: int) -> Figures:
    progress: Figures = httpx.get(f"http://127.0.0.1:{port}/healthz", trust_env=False).json()
    return progress


def _await_balance(ports: list[int], partitions: int) -> None:
    until = time.monotonic() + BALANCED_WITHIN_S
    while time.monotonic() < until:
        with contextlib.suppress(httpx.TransportError):
            seen = [_progress(port) for port in ports]
            owned = [len(progress["partitions"]) for progress in seen if not progress["taking"]]
            if len(owned) == len(ports) and sum(owned) == partitions and max(owned) - min(owned) <= 1:
                return
        time.sleep(0.3)
    raise SystemExit(f"the processors did not divide the partitions within {BALANCED_WITHIN_S} s")


def describe(figures: Figures) -> list[str]:
    lines = []
    for name, processors in figures.items():
        events, spent_s = (sum(processor[key] for processor in processors) for key in ("events", "cpu_s"))
        shares = "; ".join(
            f"{p['events'] / events:.0%} of events, {p['cpu_s'] / spent_s:.0%} of CPU" for p in processors
        )
        lines.append(f"{name} processor(s): {shares}; {1e6 * spent_s / events:.0f} µs of CPU per event")
    return lines
