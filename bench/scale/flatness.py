"""The CPU per event of the agent and of the state machine, for long against short workflows and many against few.

Each is measured in its own process, with the garbage collector set as in production: tuned in the processor, and with
Python's defaults in the agent.
"""

from __future__ import annotations

import gc
import statistics

from amends.common.monitoring.gc_tuning import tune_garbage_collector
from bench.peers.ratios import spread
from bench.report import Figures
from bench.scale.in_process import IN_FLIGHT, InProcessAgent, InProcessProcessor, Records, in_own_process
from bench.workload.jobs import H, Job

SHORT, LONG = 10, 1_000
FEW, MANY = 10_000, 100_000
ROUNDS = 3
BESIDE_WORKFLOWS = 1_000
FLAT_RATIO = 1.25
"""Up to this ratio, a difference is explained by noise and by CPU caches."""
_NEVER = 10**9
Phases = list[tuple[Records, float]]


def by_steps() -> Figures:
    """Run the same number of steps as many short workflows and as a few long ones, alternately."""
    figures = {}
    for outcome, fails_every in (("healthy", _NEVER), ("rolled back", 1)):
        rounds = [[_cost(Job("", steps, fails_every, "")) for steps in (SHORT, LONG)] for _ in range(ROUNDS)]
        for part in ("agent", "processor"):
            figures[f"{part}, {outcome}"] = _compare([(short[part], long[part]) for short, long in rounds])
    return figures


def _cost(job: Job) -> dict[str, float]:
    phases = in_own_process(_run_agent_job, job)
    return {"agent": phases[-1][1], "processor": in_own_process(_run_processor, phases, (0, 0))[-1]}


def _run_agent_job(job: Job) -> Phases:
    agent = InProcessAgent()
    return [agent.run(Job("", SHORT, 2, ""), IN_FLIGHT), agent.run(job, IN_FLIGHT * LONG // job.steps)]


def by_open_workflows() -> Figures:
    """Open `FEW` workflows and then the rest of `MANY`, and run job H beside them after each stage.

    The cost of opening includes the full garbage collections that a growing heap causes.
    """
    phases = in_own_process(_run_agent_open)
    costs = {
        "agent": [cost for _, cost in phases],
        "processor": in_own_process(_run_processor, phases, (0, FEW, FEW, MANY, MANY)),
    }
    figures = {}
    for part, (_, opening_few, beside_few, opening_many, beside_many) in costs.items():
        figures[f"{part}, opening them"] = _compare([(opening_few, opening_many)])
        figures[f"{part}, job H beside them"] = _compare([(beside_few, beside_many)])
    return figures


def _run_agent_open() -> Phases:
    agent = InProcessAgent()
    phases = [agent.run(H, 50)]
    for workflows in (FEW, MANY - FEW):
        phases += [agent.open(workflows), agent.run(H, BESIDE_WORKFLOWS)]
    gc.freeze()  # collecting the open workflows would fail each of them
    return phases


def _run_processor(phases: Phases, open_after: tuple[int, ...]) -> list[float]:
    processor = InProcessProcessor()
    tune_garbage_collector()
    return [processor.apply(records, open_after=count) for (records, _), count in zip(phases, open_after, strict=True)]


def _compare(pairs: list[tuple[float, float]]) -> Figures:
    small, large = zip(*pairs, strict=True)
    ratio = spread([large_us / small_us for small_us, large_us in pairs])
    return {"small_us": statistics.median(small), "large_us": statistics.median(large), "ratio": ratio}


def describe(figures: Figures, small: str, large: str) -> list[str]:
    lines = [f"{'CPU per event, µs':<30} | {small:>12} | {large:>12} | ratio"]
    for name, row in figures.items():
        ratio = row["ratio"]
        extent = " ({lowest:.2f}-{highest:.2f})".format(**ratio) if ratio["lowest"] != ratio["highest"] else ""
        verdict = " NOT FLAT" if ratio["median"] > FLAT_RATIO else ""
        costs = f"{row['small_us']:12.1f} | {row['large_us']:12.1f}"
        lines.append(f"{name:<30} | {costs} | {ratio['median']:.2f}{extent}{verdict}")
    return lines


def describe_steps(figures: Figures) -> list[str]:
    return describe(figures, f"{SHORT} steps", f"{LONG:,} steps")


def describe_open(figures: Figures) -> list[str]:
    return describe(figures, f"{FEW:,} open", f"{MANY:,} open")
