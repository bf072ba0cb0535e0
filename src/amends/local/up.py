"""`amends up`: runs everything that amends needs on this machine, for development."""

from __future__ import annotations

import os
import sys
from collections.abc import Sequence
from pathlib import Path
from typing import Annotated

import typer

from amends.common.errors import SettingsWrong
from amends.compensators.declarative.connections import Connection, require_tokens
from amends.compensators.service.upkeep import prepare_upkeep
from amends.compensators.settings import CompensatorSettings
from amends.kafka.errors import KafkaFault
from amends.kafka.settings import load_settings
from amends.local.dev_server.installation import ServerOptions
from amends.local.dev_server.session import run, split_settings_variables
from amends.local.errors import ServerUnavailable
from amends.schemas.text import escape_lines
from amends.tools.contracts.ready_made import ready_made_among
from amends.tools.errors import ContractError

app = typer.Typer(
    add_completion=False,
)


@app.command()
def up(
    sources: Annotated[
        list[str] | None,
        typer.Argument(help="Modules, contract files and ready-made sets, such as stripe, with the tools to undo."),
    ] = None,
    fresh: Annotated[
        bool, typer.Option("--fresh", help="Delete the data of earlier runs, with their pending undos and incidents.")
    ] = False,
    lanes: Annotated[
        list[str] | None,
        typer.Option(
            "--lane",
            help="A lane for the compensator to serve. May be repeated. Default: the lanes of your tools, "
            "and `default` if a connection is configured.",
        ),
    ] = None,
    kafka: Annotated[str | None, typer.Option(help="Use the Kafka at HOST:PORT instead of starting one.")] = None,
    redis: Annotated[str | None, typer.Option(help="Use the Redis at this URL instead of starting one.")] = None,
    embedded: Annotated[
        bool, typer.Option("--embedded", help="Use the downloaded Kafka and Valkey even if others are installed.")
    ] = False,
    data: Annotated[
        Path | None, typer.Option(help="Keep Kafka's data in this directory instead of .amends/up.")
    ] = None,
    console: Annotated[bool, typer.Option(help="Start the web console.")] = True,
    port: Annotated[
        int | None,
        typer.Option("--console-port", min=1, max=65_535, help="The console's port. Default: the last one, or 8470."),
    ] = None,
    app_url: Annotated[
        str | None,
        typer.Option("--app", metavar="URL", help="The route that serves the undos of the gateway's clients."),
    ] = None,
    modules: Annotated[
        list[str] | None, typer.Option("--module", "-m", help="The same as an argument. May be repeated.")
    ] = None,
) -> None:
    """Run amends locally, for development. Starts Kafka, Redis, a processor, a compensator, the console and a gateway.

    It runs until Ctrl-C, and prints a line for each rollback, undo and incident. It uses the installed Java, Maven and
    Redis, and downloads those that are missing. Data, ports and logs are kept in .amends/up, which git ignores, so a
    restart continues with the pending undos. If a port has been taken, its server moves to another.

    Your agents and commands in this directory or below find the running server, and log that they do, unless a broker
    or a console URL is configured for them. For other directories, it prints `export` lines.

    When a module, a project module that it imports or a contract file changes, running undos finish and the compensator
    restarts. While the code cannot be imported, undos wait and use no attempts. So do the undos of a lane that no tool
    uses any more. Keep a renamed tool under its old name too, until its workflows are closed.

    With --kafka, it serves only a ledger that it has created from this directory and that no others have served, so set
    AMENDS_KAFKA__TOPIC_PREFIX to an unused prefix. It stops once another processor handles a workflow there. For a
    ledger from 0.3.0, the error gives the `amends serve` command that finishes its undos. By default, it has its own
    application id and Redis key prefix. The topic prefix and the application id may come from the settings file. The
    rest of that file, and the other Kafka and Redis variables, are ignored.

    Exits with code 1 if a component exits unexpectedly, and with code 2 if the modules, settings or servers are
    unusable, others serve the ledger, or another `amends up` runs in this directory.
    """
    modules = [*(sources or ()), *(modules or ())]
    try:
        if fresh and (kafka or data):
            raise SettingsWrong(
                "--fresh deletes only the data in .amends/up. With --kafka or --data, start afresh by setting "
                "AMENDS_KAFKA__TOPIC_PREFIX to an unused prefix"
            )
        if app_url is not None:
            _check_app_url(app_url)
        _require_tokens(modules)
        options = ServerOptions(kafka, redis, embedded, data)
        ended = run(modules, lanes or (), options, console=console, port=port, fresh=fresh, app_url=app_url)
    except (ServerUnavailable, ContractError, ImportError, SettingsWrong, KafkaFault, OSError) as error:
        typer.echo(f"amends up: {escape_lines(error)}", err=True)
        raise typer.Exit(1 if isinstance(error, KafkaFault) else 2) from error
    if ended is not None:
        typer.echo(escape_lines(ended), err=True)
        raise typer.Exit(1)


def _check_app_url(url: str) -> None:
    try:
        Connection(url=url)
    except ValueError:
        raise SettingsWrong(
            "--app needs a URL without user, password or query, such as http://127.0.0.1:3000/undo"
        ) from None


def _require_tokens(modules: Sequence[str]) -> None:
    """Raise SettingsWrong, before any server starts, if the compensator would lack a setting of a ready-made set."""
    sys.path.insert(0, "")
    if ready_made_among(modules):
        passed, _ = split_settings_variables(os.environ)
        require_tokens(modules, load_settings(CompensatorSettings, "compensator", passed).connections)
        prepare_upkeep(modules)
