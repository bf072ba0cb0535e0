"""Lays out stacked bar charts. Horizontal positions are in percent, and vertical ones in pixels."""

from __future__ import annotations

from collections.abc import Sequence
from decimal import Decimal
from itertools import count

from amends.schemas._record import Record

PLOT_HEIGHT = 112
_TIME_LABELS = 4
_SHORT_LABEL = len("23:59")


class Series(Record):
    """One colour of a chart, with a count or an amount for each interval."""

    label: str
    tone: str
    counts: Sequence[int] | Sequence[Decimal]


class Bar(Record):
    """One rectangle of a chart."""

    x: float
    y: float
    width: float
    height: float
    tone: str
    title: str


class Chart(Record):
    """A chart that is ready to be drawn."""

    series: Sequence[Series]
    bars: Sequence[Bar]
    count_labels: Sequence[tuple[float, str]]
    time_labels: Sequence[tuple[float, str]]
    description: str  # replaces the picture for screen readers
    height: int = PLOT_HEIGHT


def build_chart(names: Sequence[str], series: Sequence[Series]) -> Chart:
    """Lay out `series` over the intervals that have these names."""
    totals = [sum(column) for column in zip(*(each.counts for each in series), strict=True)]
    peak = max(totals, default=0)
    top = _round_up(peak)
    slot = 100 / max(len(names), 1)
    bars = []
    for index, name in enumerate(names):
        y = float(PLOT_HEIGHT)
        for each in series:
            if value := each.counts[index]:
                height = max(float(value) / top * PLOT_HEIGHT, 1.5)
                y -= height
                title = f"{name}: {value:,} {each.label.lower()}"
                x = (index + 0.15) * slot
                bars.append(Bar(round(x, 2), round(y, 1), round(slot * 0.7, 2), round(height, 1), each.tone, title))

    labels = _TIME_LABELS if all(len(name) <= _SHORT_LABEL for name in names) else 2  # dates must fit on a phone
    step = max(len(names) // labels, 1)
    description = ", ".join(f"{sum(each.counts):,} {each.label.lower()}" for each in series) + "."
    if peak:
        description += f" The busiest interval was that of {names[totals.index(peak)]}, with {peak:,}."
    return Chart(
        series,
        bars,
        [(PLOT_HEIGHT * (1 - share), _compact(top * share)) for share in (0, 0.5, 1)],
        [(round((index + 0.5) * slot, 2), names[index]) for index in range(len(names) - 1, -1, -step)],
        description,
    )


def _round_up(peak: float | Decimal) -> int:
    """Return a round top for the axis, whose half is a whole number."""
    return next(top for power in count() for digit in (2, 4, 6, 10) if (top := digit * int(10**power)) >= peak)


def _compact(value: float) -> str:
    return f"{value / 1e6:g}M" if value >= 1e6 else f"{value / 1e3:g}k" if value >= 1e3 else f"{value:g}"
