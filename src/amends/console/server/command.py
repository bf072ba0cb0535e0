"""`amends console`, which serves the pages and the API until SIGTERM."""

from __future__ import annotations

from typing import Annotated

import typer

from amends.common.config.loader import load_settings
from amends.common.extras import install_command
from amends.common.monitoring.logs import configure_logging
from amends.console.cli.exit_codes import Stop
from amends.console.cli.options import Kafka
from amends.console.settings import SECTION, ConsoleSettings
from amends.kafka.access.default_broker import check_dev_server
from amends.kafka.settings import KafkaSettings

app = typer.Typer()


@app.command("console")
def console(
    host: Annotated[str | None, typer.Option("--host", help="The address to listen on. Default: 127.0.0.1.")] = None,
    port: Annotated[
        int | None, typer.Option("--port", min=0, max=65_535, help="The port. Default: 8470; 0 picks a free port.")
    ] = None,
    database: Annotated[
        str | None,
        typer.Option(
            "--database", help="A SQLite file or a PostgreSQL URL. Default: .amends/console-<topic prefix>.db."
        ),
    ] = None,
    rebuild: Annotated[bool, typer.Option("--rebuild", help="Empty the database and read the topics again.")] = False,
    kafka: Kafka = None,
    is_for_development: Annotated[bool, typer.Option("--development", hidden=True)] = False,  # needs no login
) -> None:
    """Serve the web console and its JSON API.

    Runs until SIGTERM or Ctrl-C. Without Kafka, it shows the last state that it has read, and how old that is. If no
    login is configured, it generates a token, and prints the path of the private file that holds it.

    Exit codes: 0 stopped, 1 the `web` extra is not installed, 2 invalid settings or an unusable port or database.
    """
    try:
        from amends.console.server.serve import serve
    except ModuleNotFoundError as missing:
        if str(missing.name).startswith("amends."):
            raise
        raise Stop(
            f"`amends console` needs amends[web] ({missing.name} is not installed; the extra `console` is only the "
            f"command line): {install_command('web')}"
        ) from None
    settings = load_settings(ConsoleSettings, SECTION, host=host, port=port, database=database)
    configure_logging()
    # Unlike the other components, the console also starts if no broker listens at the default address.
    cluster = load_settings(KafkaSettings, "kafka", bootstrap_servers=kafka)
    check_dev_server(cluster, only_warns=True)
    serve(settings if is_for_development else settings.with_login(), cluster, rebuild=rebuild)
