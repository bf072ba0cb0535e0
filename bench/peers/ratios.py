"""Summarise the windows of a comparison: medians, ratios with their spread, and targets. No I/O."""

from __future__ import annotations

import statistics
from collections.abc import Sequence

from bench.report import Figures, met

AMENDS = "amends"
MEASURES = {
    "workflows_s": "workflows/s",
    "step_p50_ms": "step p50 ms",
    "any_step_p50_ms": "any step p50 ms",
    "workflow_p50_ms": "workflow p50 ms",
    "cpu_ms": "CPU ms/workflow",
}
TARGETS = {("S", "1"): (0.8, 1.2), ("S", "32"): (1.25, 0.8), ("S", "256"): (1.25, 0.8)}
"""By job and load, as ratios of amends to Restate: the lowest throughput and the highest step overhead."""
DISTURBED_CORES = 0.15


def spread(values: Sequence[float]) -> Figures:
    return {"median": statistics.median(values), "lowest": min(values), "highest": max(values)}


def summarise(windows: Sequence[Figures]) -> Figures:
    """Return, by job and load, the median figures of each engine and the ratios of amends to each peer.

    A ratio is taken within each round, because the machine's speed drifts between rounds.
    """
    grouped: dict[tuple[str, str], dict[str, dict[int, Figures]]] = {}
    for window in windows:
        engines = grouped.setdefault((window["job"], window["load"]), {})
        engines.setdefault(window["engine"], {})[window["round"]] = window
    jobs: Figures = {}
    for (job, load), engines in grouped.items():
        jobs.setdefault(job, {})[load] = {
            "engines": {name: _medians(list(rounds.values())) for name, rounds in engines.items()},
            "ratios": {name: _ratios(engines[AMENDS], rounds) for name, rounds in engines.items() if name != AMENDS},
        }
    return jobs


def _medians(windows: list[Figures]) -> Figures:
    medians: Figures = {key: statistics.median(window[key] for window in windows) for key in MEASURES}
    parts = {name: statistics.median(window["parts"][name] for window in windows) for name in windows[0]["parts"]}
    return {**medians, "parts": parts}


def _ratios(ours: dict[int, Figures], theirs: dict[int, Figures]) -> Figures:
    return {key: spread([ours[number][key] / window[key] for number, window in theirs.items()]) for key in MEASURES}


def table(jobs: Figures) -> str:
    """Return one block for each job and load."""
    lines = []
    for job, loads in jobs.items():
        for load, found in loads.items():
            lines.append("\n" + _line(f"job {job}, {load} in flight", list(MEASURES.values())))
            for name, row in found["engines"].items():
                parts = ", ".join(f"{part} {ms:.2f}" for part, ms in row["parts"].items())
                lines.append(_line(name, [f"{row[key]:.2f}" for key in MEASURES]) + f"  ({parts})")
            for name, ratios in found["ratios"].items():
                cells = ["{median:.2f} ({lowest:.2f}-{highest:.2f})".format(**ratios[key]) for key in MEASURES]
                lines.append(_line(f"amends / {name}", cells))
    return "\n".join(lines)


def _line(title: str, cells: list[str]) -> str:
    return " | ".join([f"{title:<20}", *(f"{cell:>16}" for cell in cells)])


def verdicts(jobs: Figures) -> list[str]:
    """Return a line for each target, which is checked against the median ratio."""
    lines = []
    for (job, load), (rate, step) in TARGETS.items():
        ratios = jobs.get(job, {}).get(load, {}).get("ratios", {}).get("restate")
        result = "not measured"
        if ratios is not None:
            result = (
                f"workflows/s {met(ratios['workflows_s']['median'], rate, least=True)} · "
                f"step p50 {met(ratios['step_p50_ms']['median'], step)}"
            )
        lines.append(f"job {job}, {load:>3} in flight: {result}")
    return lines


def disturbance(windows: Sequence[Figures]) -> list[str]:
    """Return a line for each engine about the CPU that other processes used during its windows."""
    lines = []
    for name in dict.fromkeys(window["engine"] for window in windows):
        own = [window for window in windows if window["engine"] == name]
        idle, other = (statistics.median(window[key] for window in own) for key in ("idle_cores", "other_cores"))
        disturbed = sum(window["idle_cores"] + window["other_cores"] > DISTURBED_CORES for window in own)
        warning = f"; {disturbed} of {len(own)} windows were DISTURBED" if disturbed else ""
        lines.append(f"beside {name}: idle engines used {idle:.2f} cores, everything else {other:.2f}{warning}")
    return lines
