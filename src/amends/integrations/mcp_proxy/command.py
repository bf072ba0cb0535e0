"""The `amends mcp-proxy` command."""

from __future__ import annotations

import asyncio
import importlib.util
import logging
import re
from enum import StrEnum
from typing import Annotated, NoReturn

import typer

from amends.common.errors import SettingsWrong
from amends.common.extras import install_command
from amends.integrations._unclassified import Unclassified
from amends.schemas.inputs.durations import parse_duration
from amends.schemas.text import escape_lines
from amends.tools.errors import ContractError

EXIT_SETTINGS = 2

_LISTEN = re.compile(r"(?:\[?(.+?)\]?:)?(\d{1,5})")
_URL = re.compile(r"https?://[^/?#@\s]+(/[^?#\s]*)?")

app = typer.Typer(add_completion=False)


class OnDisconnect(StrEnum):
    KEEP = "keep"
    UNDO = "undo"


@app.command()
def mcp_proxy(
    name: Annotated[str, typer.Option("--name", help="The server's connection name in the compensator's settings.")],
    command: Annotated[
        list[str] | None, typer.Argument(metavar="[-- COMMAND...]", help="The command line of a stdio server.")
    ] = None,
    url: Annotated[str | None, typer.Option("--url", help="The endpoint of a streamable HTTP server.")] = None,
    listen: Annotated[
        str | None, typer.Option("--listen", help="With --url: PORT or HOST:PORT to serve on. The host is loopback.")
    ] = None,
    contracts: Annotated[
        list[str] | None,
        typer.Option("--contracts", help="A contract file, or a shipped one: `filesystem`, `memory` or `postgres`."),
    ] = None,
    on_disconnect: Annotated[
        OnDisconnect,
        typer.Option("--on-disconnect", help="What happens to the work of a client that reported no outcome."),
    ] = OnDisconnect.KEEP,
    unclassified: Annotated[
        Unclassified, typer.Option("--unclassified", help="What to do with a call of a tool that has no contract.")
    ] = Unclassified.RECORD,
    idle_timeout: Annotated[
        str, typer.Option("--idle-timeout", help="With --url: when a client without requests counts as disconnected.")
    ] = "30m",
) -> None:
    """Stand in front of an MCP server, and record its tool calls so that they can be undone.

    The client uses the same transport as the server: it starts this command in place of a stdio server, or connects to
    --listen in place of --url.

    Exit codes: 0 stopped, 2 invalid options, settings or contracts; or that of a stdio server that exited first.
    """
    if bool(command) == (url is not None):
        _refuse("give either a stdio server's command line after --, or --url")
    if (url is None) != (listen is None):
        _refuse("--url and --listen go together, as in: --url http://127.0.0.1:8000/mcp --listen 8100")
    address = _LISTEN.fullmatch(listen or "0")
    if address is None or int(address[2]) > 65_535:
        _refuse(f"--listen takes PORT or HOST:PORT, not {listen!r}")
    if url is not None and _URL.fullmatch(url) is None:
        _refuse("--url takes http[s]://HOST[:PORT][/PATH], without user, password or query")
    if url is not None and importlib.util.find_spec("mcp") is None:
        _refuse(f"--url needs an extra: {install_command('mcp')}")
    try:
        idle_seconds = parse_duration(idle_timeout) / 1000
    except ValueError as error:
        _refuse(f"--idle-timeout: {error}")
    if idle_seconds <= 0:
        _refuse("--idle-timeout must be longer than 0")
    if not logging.getLogger().handlers:  # to standard error, because a stdio client reads standard output
        logging.basicConfig(level=logging.INFO, format="%(asctime)s %(levelname)s %(name)s: %(message)s")

    # Imported here, so that `amends --help` stays quick.
    from amends.integrations.mcp_proxy.gateway import Gateway
    from amends.integrations.mcp_proxy.tool_contracts import ToolContracts
    from amends.integrations.propagation.settings import load_service_settings
    from amends.kafka.settings import KafkaSettings, load_settings
    from amends.producers.extension.kafka import runtime_from_environment

    try:
        lane = name if name in load_settings(KafkaSettings, "kafka").lanes else "default"
        known = ToolContracts(name, contracts or (), lane)
        services = load_service_settings(None, needs_secret=False)
        runtime = runtime_from_environment()
    except (SettingsWrong, ContractError) as wrong:
        _refuse(wrong)
    undoes = on_disconnect is OnDisconnect.UNDO
    gateway = Gateway(runtime, known, undo_on_disconnect=undoes, unclassified=unclassified.value, services=services)
    try:
        if url is not None:
            from amends.integrations.mcp_proxy.streamable_http import serve_http

            code = asyncio.run(serve_http(gateway, url, address[1] or "127.0.0.1", int(address[2]), idle_seconds))
        else:
            from amends.integrations.mcp_proxy.stdio import serve_stdio

            code = asyncio.run(serve_stdio(gateway, command or ()))
    except OSError as error:
        _refuse(f"cannot start {command[0] if command else 'to listen'}: {error.strerror}")
    finally:
        runtime.close()
    raise typer.Exit(code)


def _refuse(why: object) -> NoReturn:
    typer.echo(f"amends mcp-proxy: {escape_lines(why, '  ')}", err=True)
    raise typer.Exit(EXIT_SETTINGS)
