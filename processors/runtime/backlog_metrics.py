"""Render the partitions' backlogs as Prometheus metrics. It needs prometheus-client (extra `processors`).

Every series names its partition. If two processors report one during a rebalance, `max` therefore counts it once.
"""

from __future__ import annotations

from collections.abc import Iterator

from prometheus_client.core import GaugeMetricFamily, Metric

from amends.processors.output.backlog import Item
from amends.processors.runtime.watchdog import Progress

SERIES_MAX = 200
"""The limit for each metric and partition, because agents choose the names. Further ones are combined under `OTHER`."""
LABEL_CHARACTERS_MAX = 100
OTHER = "(other)"
ALL_PARTITIONS = "all"

_CAUSE = ("partition", "kind", "tool", "lane")
_LANE = ("partition", "lane")
_GAUGES = (
    (Item.INCIDENT, _CAUSE, False, "incidents_open", "Open incidents, by cause"),
    (Item.INCIDENT, _CAUSE, True, "incident_oldest_age_seconds", "Age of a cause's oldest open incident"),
    (Item.DEAD_LETTER, _LANE, False, "dead_letters_open", "Dead letters that are not settled"),
    (Item.UNDO, _LANE, False, "undos_waiting", "Undos that are neither finished nor abandoned"),
    (Item.UNDO, _LANE, True, "undo_oldest_waiting_seconds", "Age of the oldest waiting undo"),
)


def collect_backlog_metrics(seen: Progress, now_ms: int) -> Iterator[Metric]:
    """Yield the gauges of the partitions that this processor owns."""
    for item, labels, is_age, name, message in _GAUGES:
        family = GaugeMetricFamily(f"amends_processor_{name}", message, labels=labels)
        for key, (count, age_s) in _build_series(seen, item, now_ms).items():
            family.add_metric(key, age_s if is_age else count)
        yield family
    message = "How much of a finished job's remember_for the limit on ids has cut off"
    family = GaugeMetricFamily("amends_processor_jobs_forgotten_early_seconds", message, labels=["partition"])
    for backlog in seen.backlogs:
        family.add_metric([str(backlog.partition)], max(0, backlog.jobs_forgotten_until_ms - now_ms) / 1000)
    yield family


def _build_series(seen: Progress, item: Item, now_ms: int) -> dict[tuple[str, ...], tuple[int, float]]:
    """Return the count and the greatest age by label values."""
    series: dict[tuple[str, ...], tuple[int, float]] = {}
    behind = {partition for partition, _, lag in seen.waiting if lag}
    for backlog in seen.backlogs:
        # A rebuild passes through old incidents, which must not look as if they had been open until now.
        at_ms = backlog.as_of_ms if backlog.partition in behind and backlog.as_of_ms else now_ms
        groups = [group for group in backlog.totals if group.item is item]
        groups.sort(key=lambda group: (not backlog.totals[group].items, group))
        for rank, group in enumerate(groups):
            count, oldest_at_ms = backlog.totals[group]
            tool, lane = (n[:LABEL_CHARACTERS_MAX] if rank < SERIES_MAX else OTHER for n in (group.tool, group.lane))
            partition = ALL_PARTITIONS if group.is_shared else str(backlog.partition)
            key = (partition, group.kind, tool, lane) if item is Item.INCIDENT else (partition, lane)
            earlier, earlier_age_s = series.get(key, (0, 0.0))
            age_s = max(0, at_ms - oldest_at_ms) / 1000 if count else 0.0
            series[key] = max(earlier, count) if group.is_shared else earlier + count, max(earlier_age_s, age_s)
    return series
