"""Generates `docs/reference/metrics.md`."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any

from docs.generators import everyday
from docs.generators.markdown import code, escaped, link, page, paragraph, table
from tests.compatibility.endpoints import collect_health, metrics_by_service

HEALTH_KEYS = {
    "healthy": "Whether the service is healthy.",
    "reason": "Why the service is unhealthy. A compensator that is still starting reports `starting`.",
    "brokers_silent_ms": "Time since a broker last answered the service's periodic metadata request.",
    "schema_registry": "Present only if a schema registry is configured.",
    "schema_registry.encoding": "How records are written: `registry` framing or Avro `single-object` encoding.",
    "schema_registry.trouble": "The current problem with the schema registry, or an empty string.",
    # Processor
    "turns": "Iterations of the engine's loop.",
    "folded": "Ledger events applied since the process started.",
    "kept": "Checkpoints committed since the process started.",
    "lag": "Ledger events not applied yet, or `null` if the broker was not reached.",
    "partitions": "Ledger partitions that this process is processing.",
    "taking": "Ledger partitions that this process is recovering.",
    "restored": "Changelog records read to restore state.",
    "unconfirmed": "Output records sent and not acknowledged yet.",
    "replayed": "Ledger records read again to rebuild evicted workflows.",
    "emitted": "Output records sent: commands, workflow status records and incidents.",
    "refused": "Checkpoints rejected because the partition has another owner.",
    "aborted": "Checkpoints aborted and retried.",
    "waiting": "For each partition whose end offset is known: `[partition, next offset, events waiting]`.",
    "committing": "For each commit in progress: `[partition, sequence number of the commit]`.",
    # Compensator
    "lanes": "Lanes that this process serves.",
    "open": "Commands received and not finished.",
    "oldest_command_ms": "Time since the oldest running command was received, or 0 if none is running.",
    "poll_age_ms": "Longest time since one of the lanes was polled.",
    "processes_killed": "Handler processes that were killed.",
    # Notifier
    "sinks": "One object for each configured sink.",
    "sinks.<sink>": "The state of one sink.",
    "sinks.<sink>.last_failure": "Why the last request failed. Present only while requests are failing.",
    "sinks.<sink>.pages_waiting": "Pages that have not been delivered yet.",
    "sinks.<sink>.pages_refused": "Pages that the sink rejected and that were set aside.",
    "sinks.<sink>.incidents_unreadable": "Incidents whose latest record cannot be read.",
    "sinks.<sink>.failures_in_a_row": "Requests that have failed since the sink last answered.",
    # Console
    "state_age_ms": "Time since the console last had everything that was in Kafka, or `null` if it never has.",
    "records_behind": "Records in Kafka that the console has not read yet.",
}
"""The meaning of each `/healthz` key, in page order. The keys themselves come from the services."""


def render() -> str:
    return page("Metrics and health", _blocks())


def _blocks() -> Iterator[str]:
    services = metrics_by_service()
    homes = {name: service for service, metrics in services.items() for name in metrics}
    everyday.require([*everyday.METRIC_SYNONYMS, *everyday.METRIC_SYNONYMS.values()], homes)
    yield "A first dashboard needs only these metrics. [Alerts](../operations/alerts.md) has ready-made rules."
    yield everyday.overview(
        ["Question", "Metrics"], everyday.METRICS, homes, lambda name: link(code(name), homes[name])
    )
    yield paragraph(
        """The processor, the compensator and the notifier serve three HTTP endpoints at the address in their
        `health_host` and `health_port` [settings](settings.md). These endpoints have no authentication. The console
        and the gateway serve the same paths on their own ports. If the console has a login, its `/metrics`
        needs an API token, unless `public_metrics` is set."""
    )
    yield table(
        ["Path", "Response"],
        [
            ["`/metrics`", "Metrics in the Prometheus text format."],
            ["`/healthz`", "A JSON object, with status 200 if the service is healthy and 503 if it is not."],
            ["`/livez`", "The same, but with status 200 if the problem is external and a restart would not help."],
        ],
    )
    yield paragraph(
        """The `amends_schema_registry_` metrics appear only if a schema registry is configured. A compensator reports
        its own health keys only once it has started to serve its lanes."""
    )
    health = collect_health()
    listed = everyday.names(everyday.METRICS)
    for service in everyday.first((homes[name] for name in listed), services):
        metrics = services[service]
        yield f"## {service.capitalize()}"
        rows = (_row(name, metrics[name]) for name in everyday.first(listed, metrics))
        yield table(["Metric", "Type", "Labels", "Description"], rows)
        keys = health[service]["/healthz"]
        if unknown := [key for key in keys if key not in HEALTH_KEYS]:
            raise KeyError(f"describe the /healthz keys {unknown} in HEALTH_KEYS of {__file__}")
        yield table(["`/healthz` key", "Meaning"], ([code(k), text] for k, text in HEALTH_KEYS.items() if k in keys))


def _row(name: str, metric: dict[str, Any]) -> list[str]:
    instead = everyday.METRIC_SYNONYMS.get(name)
    description = f"Like {link(code(instead), 'console')}, but also available without a console" if instead else None
    return [code(name), metric["type"], ", ".join(map(code, metric["labels"])), description or escaped(metric["help"])]
