"""The `amends gateway` command."""

from __future__ import annotations

from typing import Annotated

import typer

from amends.common.config.loader import load_settings
from amends.common.extras import install_command
from amends.common.monitoring.logs import configure_logging
from amends.console.cli.exit_codes import USAGE, Stop
from amends.gateway.settings import GatewaySettings
from amends.tools.errors import ContractError

app = typer.Typer(add_completion=False)


@app.command()
def gateway(
    host: Annotated[str | None, typer.Option(help="The address to listen on. Default: 127.0.0.1.")] = None,
    port: Annotated[int | None, typer.Option(help="The port to listen on. Default: 8472.")] = None,
    sandbox: Annotated[
        bool,
        typer.Option(
            "--sandbox",
            help="For tests: run all of amends in memory, print the URL, and exit when the standard input closes.",
        ),
    ] = False,
) -> None:
    """Run the HTTP gateway for agents in other languages.

    It writes to the ledger on its clients' behalf, so it needs an agent's Kafka settings and ACLs. Run several replicas
    with the same AMENDS_GATEWAY__TOKEN, and keep each client on one of them. After SIGTERM or a crash, the clients
    continue their tasks on another replica.

    Exit codes: 0 stopped, 2 wrong settings.
    """
    try:
        from amends.gateway.server import serve  # slow to import, and `amends --help` loads this module
    except ModuleNotFoundError as missing:
        raise Stop(f"`amends gateway` needs {missing.name}: {install_command('serve')}") from None
    configure_logging()
    try:
        serve(load_settings(GatewaySettings, "gateway", host=host, port=port), sandbox=sandbox)
    except ContractError as error:
        raise Stop(str(error), USAGE) from None
