"""`amends notifier`, which sends pages until SIGTERM, and `amends notifier test`."""

from __future__ import annotations

import os
import signal
import threading
import uuid
from typing import Annotated

import typer

from amends.common.clock import wall_ms
from amends.common.monitoring.logs import configure_logging
from amends.console.cli.exit_codes import FAILED, NO_ANSWER, USAGE, Stop
from amends.console.cli.options import Kafka
from amends.console.notifier.backoff import DeliveryVerdict
from amends.console.notifier.http import PagePoster
from amends.console.notifier.page import Page, PageStage
from amends.console.notifier.sender import log
from amends.console.notifier.service import serve
from amends.console.notifier.settings import NotifierSettings
from amends.console.notifier.sinks import Sink
from amends.console.notifier.templates import build_test_incident
from amends.console.settings import ConsoleSettings
from amends.kafka.access.default_broker import load_kafka_settings
from amends.kafka.access.reachability import why_unreachable
from amends.kafka.errors import ReadTimedOut
from amends.kafka.schema_registry.lifecycle import open_schema_registry
from amends.kafka.settings import KafkaSettings, load_settings

app = typer.Typer()


@app.callback(invoke_without_command=True)
def notifier(
    context: typer.Context,
    kafka: Kafka = None,
    health_port: Annotated[
        int | None, typer.Option("--health-port", help="Serve /healthz and /metrics on this port; 0 picks a free port.")
    ] = None,
) -> None:
    """Page an operator once for each cause of incidents. The page is resolved when the last incident closes.

    Runs until SIGTERM or Ctrl-C. A request that is in progress is finished first.

    Exit codes: 0 stopped, 1 topics or ACLs are wrong, 2 invalid settings, 75 Kafka did not answer.
    """
    if context.invoked_subcommand is not None:
        return
    settings = load_settings(NotifierSettings, "notifier", health_port=health_port)
    cluster = load_kafka_settings(kafka)
    sinks = _sinks(settings, cluster)
    configure_logging()
    stop = threading.Event()
    for number in (signal.SIGTERM, signal.SIGINT):
        signal.signal(number, lambda *_: stop.set())
    if why := why_unreachable(cluster.bootstrap_servers):
        log.warning("%s; still trying", why)
    open_schema_registry(learns=False)  # the notifier writes no records in the schema registry's wire format
    try:
        serve(cluster, settings, sinks, stop)
    except ReadTimedOut as timeout:
        raise Stop(str(timeout), NO_ANSWER) from None


@app.command("test")
def send_test_page() -> None:
    """Send a test page to every configured sink. This alerts the on-call operator.

    Does not contact Kafka. Exits with code 1 if a sink does not accept the page.
    """
    settings = load_settings(NotifierSettings, "notifier")
    incident = build_test_incident(f"test-{uuid.uuid4().hex}", wall_ms())
    page = Page(incident, PageStage.TRIGGERING, 1, incident.opened_at_ms)
    verdicts: set[DeliveryVerdict] = set()
    for sink in _sinks(settings, load_settings(KafkaSettings, "kafka")):
        answer = PagePoster(sink, settings.request_ms)(page)
        typer.echo(f"{sink.name}: {answer.verdict} ({answer.message})")
        verdicts.add(answer.verdict)
    if verdicts != {DeliveryVerdict.TAKEN}:
        raise typer.Exit(FAILED)


def _sinks(settings: NotifierSettings, kafka: KafkaSettings) -> list[Sink]:
    if settings.console_url is None:
        # Only this variable: the console's other settings may name files that exist only where the console runs.
        given = {name: value for name, value in os.environ.items() if name == "AMENDS_CONSOLE__URL"}
        settings = settings.model_copy(update={"console_url": load_settings(ConsoleSettings, "console", given).url})
    sinks = settings.sinks(kafka.topic_prefix)
    if all(sink.escalations_only or sink.approvals_only for sink in sinks):
        raise Stop(
            "no sink is configured, so no operator can be paged: set AMENDS_NOTIFIER__PAGERDUTY_ROUTING_KEY, "
            "AMENDS_NOTIFIER__SLACK_URL or AMENDS_NOTIFIER__WEBHOOK_URL",
            USAGE,
        )
    return sinks
