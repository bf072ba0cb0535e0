"""`amends up`: runs everything that amends needs on this machine, for development."""

from __future__ import annotations

import os
import signal
import sys
import threading
from collections.abc import Mapping, Sequence
from pathlib import Path
from types import FrameType
from typing import Annotated

import typer

from amends.common.errors import SettingsWrong
from amends.compensators.declarative.connections import require_tokens
from amends.compensators.service.upkeep import prepare_upkeep
from amends.compensators.settings import CompensatorSettings
from amends.kafka.settings import KafkaSettings, load_settings
from amends.local.errors import ServerUnavailable
from amends.local.servers.provision import servers
from amends.local.servers.readiness import answers, wait_for
from amends.local.supervision.child_process import keep_folder, make_folder, remove_folder
from amends.local.supervision.components import PREFIX, ManagedProcess, ManagedProcesses, environment, make_topics
from amends.local.supervision.console import console_port, start_console
from amends.schemas.text import shell_word
from amends.schemas.topics import FAUST, TRANSACTIONS
from amends.tools.contracts.ready_made import ready_made_among
from amends.tools.errors import ContractError
from amends.tools.registry import HandlerRegistry

app = typer.Typer(
    add_completion=False,
)

LOOK_EVERY_S = 0.5
CONSOLE_START_MS = 60_000
SERVERS = ("AMENDS_KAFKA__", "AMENDS_COMPENSATOR__REDIS_", "AMENDS_CONFIG_FILE", "AMENDS_CONSOLE__URL")
CONNECTIONS = "AMENDS_COMPENSATOR__CONNECTIONS"
ENGINE = "AMENDS_PROCESSOR__ENGINE"


@app.command()
def up(
    modules: Annotated[
        list[str] | None,
        typer.Option(
            "--module",
            "-m",
            help="A module, contract file or ready-made set (such as stripe) for the compensator. May be repeated.",
        ),
    ] = None,
    lanes: Annotated[
        list[str] | None,
        typer.Option(
            "--lane", help="A lane for the compensator to serve. May be repeated. Default: the lanes of your tools."
        ),
    ] = None,
    kafka: Annotated[str | None, typer.Option(help="Use the Kafka at HOST:PORT instead of starting one.")] = None,
    redis: Annotated[str | None, typer.Option(help="Use the Redis at this URL instead of starting one.")] = None,
    embedded: Annotated[
        bool, typer.Option("--embedded", help="Use the embedded Kafka and Redis even if others are installed.")
    ] = False,
    data: Annotated[
        Path | None, typer.Option(help="A directory in which Apache Kafka's data is kept between runs.")
    ] = None,
    console: Annotated[bool, typer.Option(help="Start the web console.")] = True,
    port: Annotated[
        int | None,
        typer.Option("--console-port", min=1, max=65_535, help="The console's port. Default: 8470, if it is free."),
    ] = None,
    sources: Annotated[list[str] | None, typer.Argument(help="The same as --module, without the option.")] = None,
) -> None:
    """Run amends locally, for development. Starts Kafka, Redis, a processor, a compensator and the console.

    Start the servers and components, print how to reach them, and run until Ctrl-C.

    Exits with code 1 if a component exits unexpectedly.
    """
    modules = [*(sources or ()), *(modules or ())]
    try:
        _require_tokens(modules)
        served = lanes or find_tool_lanes(modules)
        chosen = console_port(port) if console else None
        ended = run(modules, served, kafka=kafka, redis=redis, embedded=embedded, data=data, console=chosen)
    except (ServerUnavailable, ContractError, ImportError, SettingsWrong) as missing:
        typer.echo(f"amends up: {missing}", err=True)
        raise typer.Exit(2) from missing
    if ended is not None:
        typer.echo(ended, err=True)
        raise typer.Exit(1)


def _require_tokens(modules: Sequence[str]) -> None:
    """Raise SettingsWrong, before any server starts, if the compensator would lack a setting of a ready-made set."""
    sys.path.insert(0, "")
    if ready_made_among(modules):
        passed, _ = split_settings_variables(os.environ)
        require_tokens(modules, load_settings(CompensatorSettings, "compensator", passed).connections)
        prepare_upkeep(modules)


def find_tool_lanes(modules: Sequence[str]) -> list[str]:
    """Return the lanes of the tools in `modules`, or a placeholder lane if there are none."""
    sys.path.insert(0, "")
    registry = HandlerRegistry()
    registry.load(modules)
    return sorted(registry.lanes) or ["default"]


def run(
    modules: Sequence[str],
    lanes: Sequence[str],
    *,
    kafka: str | None = None,
    redis: str | None = None,
    embedded: bool = False,
    data: Path | None = None,
    console: int | None = None,
) -> str | None:
    """Run until SIGINT or SIGTERM and return None, or until a component exits and return an error message.

    `console` is the console's port, or None for no console. All started processes are stopped before this returns.
    """
    stopping = threading.Event()
    _stop_on_signals(stopping)
    folder = make_folder("up")
    ended: ManagedProcess | None = None
    try:
        with servers(kafka=kafka, redis=redis, embedded=embedded, data_dir=data) as both:
            settings = KafkaSettings(
                bootstrap_servers=both.kafka.bootstrap_servers,
                lanes=tuple(lanes),
                replication_factor=1,
                embedded=both.kafka.embedded,
            )
            passed, aside = split_settings_variables(os.environ)
            make_topics(settings, FAUST if passed.get(ENGINE, "").strip().lower() == FAUST else TRANSACTIONS)
            # Run in the current directory, so that a relative path means the same file to agent and compensator.
            parts = ManagedProcesses({**passed, **environment(settings, both.redis.url)}, folder, where=Path.cwd())
            try:
                started = [parts.amends("processor", "processor")]
                if modules or any(name.startswith(CONNECTIONS) for name in passed):
                    options = [argument for lane in lanes for argument in ("--lane", lane)]
                    started.append(parts.amends("compensator", "compensator", *modules, *options))
                if console is not None:
                    part, url = start_console(parts, console)
                    started.append(part)
                    wait_for(lambda: answers(console), alive=lambda: part.child.alive, deadline_ms=CONSOLE_START_MS)
                    typer.echo(f"Console: {url}")
                typer.echo(f"{both}\nLogs (deleted on exit): {folder}")
                if aside:
                    typer.echo(f"Ignored, because `amends up` configures the servers itself: {', '.join(aside)}")
                _print_exports(started, environment(settings, both.redis.url))
                ended = _wait(stopping, parts, started)
                return None if ended is None else _exit_message(ended, folder)
            finally:
                parts.stop()
    finally:
        (remove_folder if ended is None else keep_folder)(folder)


def _exit_message(part: ManagedProcess, folder: Path) -> str:
    code = part.child.exit_code
    return f"{part.name} exited with code {code}, so everything was stopped (logs: {folder}):\n{part.log_tail()}"


def split_settings_variables(given: Mapping[str, str]) -> tuple[dict[str, str], list[str]]:
    """Split the `AMENDS_` variables into those passed to the components and the names of those that are ignored.

    Variables that configure Kafka or Redis, or name a settings file, are ignored: `amends up` configures the servers.
    """
    names = sorted(name for name in given if name.startswith(PREFIX))
    aside = [name for name in names if name.startswith(SERVERS)]
    return {name: given[name] for name in names if name not in aside}, aside


def _print_exports(started: list[ManagedProcess], variables: Mapping[str, str]) -> None:
    typer.echo(f"Running: {', '.join(part.name for part in started)}. Press Ctrl-C to stop.")
    typer.echo("Set these variables for your agents and for other amends commands:\n")
    for name, value in variables.items():
        typer.echo(f"  export {name}={shell_word(value)}")


def _wait(stopping: threading.Event, parts: ManagedProcesses, started: list[ManagedProcess]) -> ManagedProcess | None:
    while not stopping.wait(LOOK_EVERY_S):
        for part in parts.dead(started):
            return part
    return None


def _stop_on_signals(stopping: threading.Event) -> None:
    def stop(number: int, frame: FrameType | None) -> None:
        stopping.set()

    for name in (signal.SIGINT, signal.SIGTERM):
        signal.signal(name, stop)
