"""One run of `amends up`, from locking the directory to reporting the unfinished work."""

from __future__ import annotations

import logging
import os
import time
from collections.abc import Callable, Mapping, Sequence
from contextlib import ExitStack, suppress
from pathlib import Path

from amends.common.config.dev_server import CONSOLE_FILE
from amends.common.config.loader import load_settings, names_installation
from amends.gateway.settings import USUAL_PORT as GATEWAY_PORT
from amends.gateway.settings import GatewaySettings
from amends.kafka.client.options import logger as client_logger
from amends.kafka.consume.group_consumer import PartitionReader
from amends.kafka.errors import ReadTimedOut
from amends.local.dev_server.feed import POLL_MS, Feed
from amends.local.dev_server.installation import Installation, ServerOptions, keep_port, started_servers
from amends.local.dev_server.project import GATEWAY_FILE, Project, open_project
from amends.local.dev_server.sources import Sources
from amends.local.dev_server.supervisor import START_S, ComponentFailedError, Supervisor
from amends.local.dev_server.terminal import StopSignals, say
from amends.local.supervision.child_process import free_port
from amends.local.supervision.components import PREFIX, ManagedProcesses
from amends.local.supervision.console import USUAL_PORT, console_port
from amends.schemas.text import shell_word

CONSOLE_NAME = "the console"  # in messages, and as the key of its saved port
SERVERS = (
    "AMENDS_KAFKA__",
    "AMENDS_COMPENSATOR__REDIS_",
    "AMENDS_CONFIG_FILE",
    "AMENDS_CONSOLE__URL",
    "AMENDS_GATEWAY__",
)
KEPT = ("AMENDS_KAFKA__TOPIC_PREFIX", "AMENDS_GATEWAY__PORT")
APP = "AMENDS_COMPENSATOR__CONNECTIONS__APP__"


def run(
    modules: Sequence[str],
    lanes: Sequence[str],
    options: ServerOptions,
    *,
    console: bool = True,
    port: int | None = None,
    fresh: bool = False,
    app_url: str | None = None,
) -> str | None:
    """Run until a signal arrives and return None, or until a component fails and return an error message.

    Raises:
        ServerUnavailable, SettingsWrong, ImportError, KafkaFault, OSError: The message names the cause.
    """
    signals = StopSignals()
    client_logger.setLevel(logging.CRITICAL)  # it repeats a connection error many times a second
    passed, ignored = split_settings_variables(os.environ)
    with suppress(KeyboardInterrupt), ExitStack() as stack:
        project = stack.enter_context(open_project(Path.cwd(), fresh=fresh))
        chosen = console_port(port) if console and port else None  # a taken port is refused before anything starts
        if ignored:
            say(f"Ignored, because `amends up` configures the servers itself: {', '.join(ignored)}")
        if names_installation(os.environ):
            say("A broker or console is configured here. Agents and commands with that setting do not use this server.")
        # Run in the current directory, so that a relative path means the same file to agent and compensator.
        processes = ManagedProcesses(passed, project.logs, where=Path.cwd())
        # A module may create its runtime on import. Until the ledger is ready, it gets an address without a broker.
        processes.environment["AMENDS_KAFKA__BOOTSTRAP_SERVERS"] = f"127.0.0.1:{free_port()}"
        sources = Sources(modules, processes)
        sources.load(lambda: time.sleep(POLL_MS / 1000))
        if sources.report.problem:
            raise ImportError(sources.report.problem)
        if fresh:
            dropped = "; ".join(project.delete_data())
            say(f"Starting afresh. Dropped: {dropped}. Their effects remain." if dropped else "Starting afresh.")
        gateway = _configure_gateway(project, processes.environment, app_url)
        say(f"Starting. Data and logs: {project.folder}")
        servers = stack.enter_context(started_servers(project, options))
        signals.interrupts = False
        first_lanes = sorted(set(lanes)) or sources.served_lanes(()) or ["default"]
        # A given broker that does not answer is more likely mistyped than slow.
        give_up_at = time.monotonic() + (0 if options.kafka else START_S)
        installation = _retry(lambda: Installation(project, servers, options, first_lanes), give_up_at, signals)
        reader = stack.enter_context(PartitionReader(installation.kafka, fetch_wait_ms=POLL_MS))
        feed = _retry(lambda: Feed(reader, installation.kafka, project, installation.ledger), give_up_at, signals)
        if installation.ledger.pending:
            say(f"Continuing with {installation.ledger.pending}.")
        say(_list_exports(installation))
        supervisor = Supervisor(installation, processes, sources, lanes, feed, signals)
        stack.callback(_stop, supervisor, installation)
        if chosen:
            project.state.ports[CONSOLE_NAME] = chosen
            project.save()
        elif console:
            chosen = keep_port(project, CONSOLE_NAME, USUAL_PORT)
        try:
            _retry(lambda: supervisor.start(chosen), give_up_at, signals)
            say(f"Gateway: {gateway['url']} (its token is in {project.folder / GATEWAY_FILE})")
            (project.folder / CONSOLE_FILE).write_text(f"http://127.0.0.1:{chosen}" if chosen else "", "utf-8")
            with project.ready(gateway):
                say(f"Running: {', '.join(supervisor.running)}. Kafka: {installation.kafka.bootstrap_servers}")
                say("\nReady. Agents and commands in this directory or below need no variables. Press Ctrl-C to stop.")
                supervisor.watch()
        except ComponentFailedError as failed:
            return f"{failed}, so everything was stopped (logs: {project.logs}):\n{failed.log_tail}"
    return None


def _retry[T](step: Callable[[], T], give_up_at: float, signals: StopSignals) -> T:
    """Repeat a step of the start that timed out. On a busy machine, a new broker can outlast any request's timeout."""
    while True:
        try:
            return step()
        except ReadTimedOut:
            signals.check()
            if time.monotonic() >= give_up_at:
                raise
            say("Still waiting for Kafka.")


def _configure_gateway(project: Project, env: dict[str, str], app_url: str | None) -> dict[str, object]:
    """Add the settings of the gateway and of the connection `app` to `env`, and return what the clients need."""
    if "AMENDS_GATEWAY__PORT" in env:
        project.state.ports["the gateway"] = load_settings(GatewaySettings, "gateway", env).port or free_port()
    port = keep_port(project, "the gateway", GATEWAY_PORT)  # this also saves the token, so clients outlast a restart
    env |= {"AMENDS_GATEWAY__PORT": str(port), "AMENDS_GATEWAY__TOKEN": project.state.token}
    if app_url is not None:
        env |= {f"{APP}URL": app_url, f"{APP}TOKEN": env.get(f"{APP}TOKEN") or project.state.token}
    return {"url": f"http://127.0.0.1:{port}", "token": project.state.token, "has_app": f"{APP}URL" in env}


def split_settings_variables(given: Mapping[str, str]) -> tuple[dict[str, str], list[str]]:
    """Split the `AMENDS_` variables into those passed to the components and the names of those that are ignored."""
    names = sorted(name for name in given if name.startswith(PREFIX))
    ignored = [name for name in names if name.startswith(SERVERS) and name not in KEPT]
    return {name: given[name] for name in names if name not in ignored}, ignored


def _list_exports(installation: Installation) -> str:
    exports = (
        f"  # and {name}, as given with --redis"  # the URL may contain a password
        if "@" in value or "?" in value
        else f"  export {name}={shell_word(value)}"
        for name, value in installation.variables().items()
    )
    return "\n".join(["Optional, only for programs in other directories:", *exports, ""])


def _stop(supervisor: Supervisor, installation: Installation) -> None:
    supervisor.stop()
    pending = installation.ledger.pending
    say(f"Stopping with {pending}. Nothing is deleted." if pending else "Stopping. Nothing is pending.")
