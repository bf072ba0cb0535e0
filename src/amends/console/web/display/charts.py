"""Lays out stacked bar charts. Horizontal positions are in percent, and vertical ones in pixels."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass
from itertools import count

from amends.console.views.times import format_timestamp

PLOT_HEIGHT = 112
_TIME_LABELS = 4


@dataclass(frozen=True, slots=True)
class Series:
    """One colour of a chart, with a count for each interval."""

    label: str
    tone: str
    counts: Sequence[int]


@dataclass(frozen=True, slots=True)
class Bar:
    """One rectangle of a chart."""

    x: float
    y: float
    width: float
    height: float
    tone: str
    title: str


@dataclass(frozen=True, slots=True)
class Chart:
    """A chart that is ready to be drawn."""

    series: Sequence[Series]
    bars: Sequence[Bar]
    count_labels: Sequence[tuple[float, str]]
    time_labels: Sequence[tuple[float, str]]
    description: str  # replaces the picture for screen readers
    height: int = PLOT_HEIGHT


def build_chart(starts_ms: Sequence[int], series: Sequence[Series]) -> Chart:
    """Lay out `series` over the intervals that begin at `starts_ms`."""
    totals = [sum(column) for column in zip(*(each.counts for each in series), strict=True)]
    peak = max(totals, default=0)
    top = _round_up(peak)
    slot = 100 / max(len(starts_ms), 1)
    bars = []
    for index, start_ms in enumerate(starts_ms):
        y = float(PLOT_HEIGHT)
        for each in series:
            if value := each.counts[index]:
                height = max(value / top * PLOT_HEIGHT, 1.5)
                y -= height
                title = f"{_time(start_ms)} UTC: {value:,} {each.label.lower()}"
                x = (index + 0.15) * slot
                bars.append(Bar(round(x, 2), round(y, 1), round(slot * 0.7, 2), round(height, 1), each.tone, title))

    step = max(len(starts_ms) // _TIME_LABELS, 1)
    description = ", ".join(f"{sum(each.counts):,} {each.label.lower()}" for each in series) + "."
    if peak:
        description += f" The busiest interval began at {_time(starts_ms[totals.index(peak)])} UTC, with {peak:,}."
    return Chart(
        series,
        bars,
        [(PLOT_HEIGHT * (1 - share), _compact(top * share)) for share in (0, 0.5, 1)],
        [(round((index + 0.5) * slot, 2), _time(starts_ms[index])) for index in range(len(starts_ms) - 1, -1, -step)],
        description,
    )


def _round_up(peak: int) -> int:
    """Return a round top for the axis, whose half is a whole number."""
    return next(top for power in count() for digit in (2, 4, 6, 10) if (top := digit * int(10**power)) >= peak)


def _compact(value: float) -> str:
    return f"{value / 1e6:g}M" if value >= 1e6 else f"{value / 1e3:g}k" if value >= 1e3 else f"{value:g}"


def _time(at_ms: int) -> str:
    return format_timestamp(at_ms)[11:16]
