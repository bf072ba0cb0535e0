"""Renders the store's totals in the Prometheus text format.

Tool names, lanes and currencies come from agents, so the number and the length of their values are limited.

Beyond 200 series, a metric combines further tools, lanes or currencies under `(other)`. Rebuilding the console's
database restarts its counters. Every console reports the same totals, so combine several with `max`, not `sum`. For
your own queries of the processors' gauges, take the `max` for each `partition`, then the `sum`.

The alerts on incidents, dead letters, waiting undos, circuit breakers and pauses also work without a console, because
each processor reports these for its partitions. They fire once however many processes report the cause, and have no
`job` label. To tell installations apart, give all targets of each a `namespace` or a label of your own. When a
partition moves, its last values count for three more minutes, so a restart does not resolve an alert. Only the console
reports lost effects, the lanes' consumers, and unreadable records that name no workflow. If you run no console, delete
`AmendsConsoleMissing`. A lane without a compensator then fires `AmendsIncidentsOpen` with the kind `lane_unserved`
instead of `AmendsLaneUnserved`.
"""

from __future__ import annotations

import operator
from collections.abc import Callable, Iterable, Iterator, Mapping
from typing import TYPE_CHECKING

from prometheus_client import generate_latest
from prometheus_client.core import CounterMetricFamily, GaugeMetricFamily, HistogramMetricFamily, Metric
from prometheus_client.registry import Collector
from prometheus_client.utils import floatToGoString

from amends.console.decisions.runbook import RUNBOOK
from amends.console.views.causes import WAITING_PARENTS
from amends.schemas.commands import Phase
from amends.schemas.rules.operator_actions import LANE, TOOL

if TYPE_CHECKING:
    from amends.console.store import Store
    from amends.console.store.rows import Freshness, LostEffect, Totals

CONTENT_TYPE = "text/plain; version=0.0.4; charset=utf-8"
SERIES_MAX = 200
"""The limit for each metric. Series beyond it are combined under `OTHER`."""
LABEL_CHARACTERS_MAX = 100
OTHER = "(other)"

_OPEN_PHASES = (Phase.RUNNING, Phase.FINISHING, Phase.TURNED)
_OUTCOMES = (Phase.SUCCEEDED, Phase.COMPENSATED, Phase.CLOSED_WITH_LOSS)
Samples = Iterable[tuple[tuple[str, ...], float | None]]


def render_metrics(store: Store, now_ms: int) -> bytes:
    """Return the response to a scrape. Blocks while it reads the store."""
    return render_totals(store.totals(), store.freshness(), now_ms, store.lost_effects(now_ms))


def render_totals(totals: Totals, freshness: Freshness, now_ms: int, lost: Iterable[LostEffect] = ()) -> bytes:
    class Scrape(Collector):
        def collect(self) -> Iterator[Metric]:
            yield from _console(freshness, now_ms)
            # While the store is first built, its totals describe the past and would raise false alerts.
            if freshness.as_of_ms is not None:
                yield from (*_workflows(totals), *_incidents(totals, now_ms), *_undos(totals, now_ms), _lost(lost))

    return generate_latest(Scrape())


def _console(freshness: Freshness, now_ms: int) -> Iterator[Metric]:
    age_s = float("inf") if freshness.as_of_ms is None else _age_s(freshness.as_of_ms, now_ms)
    yield _gauge("console_state_age_seconds", "Time since the console was last up to date with Kafka", [((), age_s)])
    yield _gauge("console_lag_records", "Records that the console has not read yet", [((), freshness.records_behind)])


def _workflows(totals: Totals) -> Iterator[Metric]:
    yield _counter("workflows_started", "Workflows started", [((), totals.workflows_started)])
    closed = _by_name(totals.workflows_closed, _OUTCOMES)
    yield _counter("workflows_closed", "Workflows closed, by outcome", closed, "outcome")
    yield _gauge("turns_interrupted", "Interrupted turns that nobody has continued", [((), totals.interrupted_turns)])
    yield _gauge("workflows_open", "Open workflows, by phase", _by_name(totals.open_workflows, _OPEN_PHASES), "phase")
    money = [((each.currency,), float(each.amount)) for each in totals.at_risk]
    yield _gauge("money_at_risk", "Amount of the calls that are at risk, in major units", money, "currency")
    yield _gauge("ledger_consumers", "Processors in the consumer group", [((), totals.processors)])
    yield _gauge("ledger_lag_records", "Ledger records after the last checkpoint", [((), totals.processor_lag)])


def _incidents(totals: Totals, now_ms: int) -> Iterator[Metric]:
    causes = [
        ((cause.kind if cause.kind in RUNBOOK else OTHER, cause.tool, cause.lane), count, _age_s(oldest_at_ms, now_ms))
        for cause, (count, oldest_at_ms) in totals.open_incidents.items()
    ]
    labels = ("kind", "tool", "lane")
    yield _gauge("incidents_open", "Open incidents, by cause", [(key, count) for key, count, _ in causes], *labels)
    ages = [(key, age_s) for key, _, age_s in causes]
    yield _gauge("incident_oldest_age_seconds", "Age of a cause's oldest open incident", ages, *labels, combine=max)
    stalled = [((WAITING_PARENTS.kind,), totals.stalled_parents)]  # the label lets a rule match it with the above
    yield _gauge("parents_stalled", "Incidents of parents whose child has no incident to decide", stalled, "kind")
    breakers = [((tool,), 1) for tool in totals.open_breakers]
    yield _gauge("breakers_open", "1 for each tool whose circuit breaker is open", breakers, "tool")
    lanes = [each.lane for each in totals.lanes]
    yield _counter("dead_letters", "Dead letters written", _by_lane(totals.dead_letters, lanes), "lane")
    unsettled = _by_lane(totals.dead_letters_open, lanes)
    yield _gauge("dead_letters_open", "Dead letters that are not settled", unsettled, "lane")


def _undos(totals: Totals, now_ms: int) -> Iterator[Metric]:
    lanes = totals.lanes
    waiting = [((each.lane,), each.waiting) for each in lanes]
    yield _gauge("undos_waiting", "Undos that are neither finished nor abandoned", waiting, "lane")
    ages = [((each.lane,), _age_s(each.oldest_waiting_at_ms or now_ms, now_ms)) for each in lanes]
    yield _gauge("undo_oldest_waiting_seconds", "Age of the oldest waiting undo", ages, "lane", combine=max)
    consumers = [((each.lane,), each.consumers) for each in lanes]
    yield _gauge("lane_consumers", "Compensators in the lane's consumer group", consumers, "lane")
    lags = [((each.lane,), each.lag) for each in lanes]
    yield _gauge("lane_lag_records", "Commands that the lane's compensators have not finished", lags, "lane")
    for scope in (LANE, TOOL):
        paused = [((each.name,), 1) for each in totals.pauses if each.scope == scope]
        yield _gauge(f"{scope}_paused", f"1 for each {scope} whose undos an operator has paused", paused, scope)
    yield HistogramMetricFamily(
        "amends_time_to_undo_seconds",
        "Time from the start of a rollback to its end",
        buckets=[(floatToGoString(bound_s), count) for bound_s, count in totals.undo_time_buckets],  # type: ignore[no-untyped-call]
        sum_value=totals.undo_time_sum_s,
    )


def _lost(effects: Iterable[LostEffect]) -> Metric:
    """Give each pair of workflows its own series, so that silencing one alert does not hide the next."""
    samples = [((each.tool, each.workflow_id, each.undone_by), 1) for each in effects]
    message = "Effects that a workflow relies on and that another workflow's rollback undid in the last seven days"
    return _gauge("effects_lost", message, samples, "tool", "workflow", "undone_by")


def _by_name(counts: Mapping[str, int], phases: Iterable[Phase]) -> Samples:
    """Return a sample for every phase, so that a counter's first increase is visible."""
    named = {name.lower(): count for name, count in counts.items()}
    return [((phase.lower(),), named.get(phase.lower(), 0)) for phase in phases]


def _by_lane(counts: Mapping[str, int], lanes: Iterable[str]) -> Samples:
    return [((lane,), count) for lane, count in {**dict.fromkeys(lanes, 0), **counts}.items()]


def _age_s(at_ms: int, now_ms: int) -> float:
    return max(0, now_ms - at_ms) / 1000


def _gauge(
    name: str, message: str, samples: Samples, *labels: str, combine: Callable[[float, float], float] = operator.add
) -> Metric:
    family = GaugeMetricFamily(f"amends_{name}", message, labels=labels)
    for key, value in _limit(samples, combine).items():
        family.add_metric(key, value)
    return family


def _counter(name: str, message: str, samples: Samples, *labels: str) -> Metric:
    family = CounterMetricFamily(f"amends_{name}", message, labels=labels)
    for key, value in _limit(samples, operator.add).items():
        family.add_metric(key, value)
    return family


def _limit(samples: Samples, combine: Callable[[float, float], float]) -> dict[tuple[str, ...], float]:
    """Drop unknown values and bound the series. A cause keeps its kind, which has few values and selects alerts."""
    series: dict[tuple[str, ...], float] = {}
    for labels, value in sorted((labels, value) for labels, value in samples if value is not None):
        key = tuple(label[:LABEL_CHARACTERS_MAX] for label in labels)
        if key not in series and len(series) >= SERIES_MAX:
            key = (OTHER,) if len(key) == 1 else (key[0], *[OTHER] * (len(key) - 1))
        series[key] = combine(series[key], value) if key in series else value
    return series
