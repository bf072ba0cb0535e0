"""The `amends processor` command."""

from __future__ import annotations

import logging
from typing import Annotated

import typer

from amends.common.errors import SettingsWrong
from amends.common.monitoring.logs import configure_logging
from amends.kafka.access.default_broker import load_kafka_settings
from amends.kafka.access.reachability import why_unreachable
from amends.kafka.settings import load_settings
from amends.processors.runtime.interfaces import EngineError
from amends.processors.service.run import EXIT_SETTINGS, run
from amends.processors.service.startup_checks import learn_schemas
from amends.processors.settings import ProcessorSettings
from amends.schemas.text import escape_lines

app = typer.Typer(add_completion=False)


@app.callback(invoke_without_command=True)
def processor(
    rebuild: Annotated[
        bool, typer.Option("--refold", help="Discard the saved state and rebuild it from the ledger.")
    ] = False,
    accept_loss: Annotated[
        bool,
        typer.Option("--accept-loss", help="With --refold, continue even if open workflows cannot be rebuilt."),
    ] = False,
    instance_id: Annotated[
        str | None,
        typer.Option("--instance", help="A unique name that stays the same across restarts (static membership)."),
    ] = None,
    health_port: Annotated[
        int | None, typer.Option("--health-port", help="Port for /healthz, /livez and /metrics; 0 picks a free port.")
    ] = None,
) -> None:
    """Run a processor, which reads the ledger and sends undo commands.

    Runs until SIGTERM or Ctrl-C, then commits a final checkpoint. Start at most one processor per partition.

    Exit codes: 0 stopped, 2 invalid settings, 65 missing events, changed offsets or unreadable state,
    70 cannot continue, 71 stalled, 75 Kafka did not answer, 78 wrong credentials, ACLs, topics or engine.
    """
    try:
        kafka = load_kafka_settings()
        settings = load_settings(
            ProcessorSettings, "processor", beside=kafka, instance_id=instance_id, health_port=health_port
        )
        configure_logging()
    except SettingsWrong as wrong:
        typer.echo(f"amends processor: {escape_lines(wrong, '  ')}", err=True)
        raise typer.Exit(EXIT_SETTINGS) from wrong
    if why := why_unreachable(kafka.bootstrap_servers):
        logging.getLogger(__name__).warning("%s; still trying", why)
    try:
        learn_schemas(settings)
    except SettingsWrong as wrong:
        typer.echo(f"amends processor: {escape_lines(wrong, '  ')}", err=True)
        raise typer.Exit(EXIT_SETTINGS) from wrong
    try:
        run(kafka, settings, rebuild=rebuild, accept_loss=accept_loss)
    except EngineError as error:
        typer.echo(f"amends processor: {escape_lines(error, '  ')}", err=True)
        raise typer.Exit(error.exit_code) from error
