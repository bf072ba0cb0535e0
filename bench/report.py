"""Format the figures of a run as a table, and compare two runs."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

Figures = dict[str, Any]


def percentile(values: Sequence[float], share: float) -> float:
    """Return the value below which the fraction `share` of `values` lies, or 0 if there are no values."""
    if not values:
        return 0.0
    ordered = sorted(values)
    return float(ordered[min(len(ordered) - 1, int(share * len(ordered)))])


def table(figures: Figures) -> str:
    """Return the table of one run."""
    lines = []
    for broker, found in figures["brokers"].items():
        lines.append(f"\n{broker}")
        lines.append(
            f"{'load':>8} | {'wf/s':>7} | {'refused':>7} | {'step p50/p99 ms':>16} | {'recovery p50/p99 ms':>20} | "
            f"{'CPU ms/wf':>9} | {'floor: produce p50/p99':>22} | components (CPU ms/wf, MB)"
        )
        for load, row in found["loads"].items():
            parts = " ".join(f"{n} {p['cpu_ms']:.2f}/{p['mb']:.0f}" for n, p in row["parts"].items())
            lines.append(
                f"{load:>8} | {row['workflows_s']:7.1f} | {row['refused']:7} | "
                f"{row['step_p50_ms']:7.2f}/{row['step_p99_ms']:8.2f} | "
                f"{row['recovery_p50_ms']:9.1f}/{row['recovery_p99_ms']:10.1f} | {row['cpu_ms']:9.2f} | "
                f"{row['floor_p50_ms']:10.2f}/{row['floor_p99_ms']:11.2f} | {parts}"
            )
        lines.append(f"floor: produce -> consume -> produce p50 {found['hop_p50_ms']:.2f} ms")
    alone = figures["alone"]
    lines.append(
        f"\nstate machine alone {alone['fold_facts_s']:,.0f} events/s · claim p50/p99 "
        f"{alone['claim_p50_ms']:.3f}/{alone['claim_p99_ms']:.3f} ms ({alone['registry']})"
    )
    return "\n".join(lines)


def met(found: float, target: float, *, least: bool = False) -> str:
    """Format a figure with its target, which is a maximum unless `least` is set."""
    is_met = found >= target if least else found <= target
    return f"{round(found, 2 if found < 100 else 0):,g} (target {target:,g}{'' if is_met else ', MISSED'})"


def comparison(before: Figures, after: Figures) -> str:
    """Return a table of ratios, `after` over `before`. Latencies are first divided by their own run's baseline."""
    lines = [f"{'':>28} | {'wf/s':>6} | {'step/floor p50':>14} | {'recovery/hop p50':>16} | {'CPU/wf':>7}"]
    for broker, found in after["brokers"].items():
        old = before["brokers"].get(broker)
        for load, row in found["loads"].items() if old else ():
            was = old["loads"].get(load)
            if was is None:
                continue
            step = _ratio(row["step_p50_ms"] / row["floor_p50_ms"], was["step_p50_ms"] / was["floor_p50_ms"])
            recovery = _ratio(row["recovery_p50_ms"] / found["hop_p50_ms"], was["recovery_p50_ms"] / old["hop_p50_ms"])
            rate = _ratio(row["workflows_s"], was["workflows_s"])
            cpu = _ratio(row["cpu_ms"], was["cpu_ms"])
            lines.append(f"{broker[:18]:>18} {load:>9} | {rate:>6} | {step:>14} | {recovery:>16} | {cpu:>7}")
    return "\n".join(lines)


def _ratio(after: float, before: float) -> str:
    return f"{after / before:.2f}" if before else "-"
