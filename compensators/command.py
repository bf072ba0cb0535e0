"""The `amends compensator MODULE… --lane L` command, which serves undo lanes until it is stopped."""

from __future__ import annotations

import asyncio
import contextlib
import logging
import signal
import sys
from collections.abc import Callable, Coroutine
from typing import Annotated

import typer

from amends.common.errors import SettingsWrong
from amends.common.monitoring.gc_tuning import tune_garbage_collector
from amends.common.monitoring.logs import configure_logging
from amends.compensators.execution.process_pool import ModulesBroken
from amends.compensators.redis.registry import RegistryUnusable
from amends.compensators.service.backlog_check import HandlersMissing
from amends.compensators.service.worker import Worker
from amends.compensators.settings import CompensatorSettings
from amends.kafka.access.default_broker import load_kafka_settings
from amends.kafka.access.reachability import why_unreachable
from amends.kafka.errors import KafkaFault, ReadTimedOut
from amends.kafka.schema_registry.lifecycle import open_schema_registry
from amends.kafka.settings import KafkaSettings, load_settings
from amends.schemas.text import escape_lines
from amends.tools.errors import ContractError

app = typer.Typer(add_completion=False)

THREAD_SWITCH_S = 0.0003
"""The interpreter's thread switch interval. At the default of 5 ms, poll threads and the event loop delay each other.
"""

STARTING_ERRORS = (
    SettingsWrong,
    ContractError,
    ModulesBroken,
    HandlersMissing,
    RegistryUnusable,
    KafkaFault,
)
"""Errors whose message explains the fix. Any other error is a bug or comes from user code, and keeps its traceback."""


NO_ANSWER = 75
"""The exit code when no broker answers at startup, as for the processor. It means that a restart may succeed."""


@app.command()
def compensator(
    modules: Annotated[
        list[str] | None,
        typer.Argument(help="Modules, contract files and ready-made sets, such as stripe, with the tools to undo."),
    ] = None,
    lane: Annotated[
        list[str] | None,
        typer.Option(help="Undo lane to serve. Can be repeated. Defaults to the lanes of the loaded tools."),
    ] = None,
    kafka: Annotated[str | None, typer.Option(help="Kafka bootstrap servers, as host:port.")] = None,
    redis: Annotated[str | None, typer.Option(help="Redis URL of the idempotency registry.")] = None,
    processes: Annotated[int | None, typer.Option(help="Number of processes for synchronous handlers.")] = None,
    health_port: Annotated[int | None, typer.Option(help="Port for /healthz and /metrics.")] = None,
) -> None:
    """Run the undos, probes and re-sends of one or more lanes.

    Exit codes: 0 stopped, 2 wrong settings, credentials, ACLs, topics or handlers, 70 a handler blocked the event loop,
    75 Kafka did not answer.
    """
    sys.path.insert(0, "")
    try:
        configure_logging("%(asctime)s %(levelname)s %(name)s %(message)s")
        cluster = load_kafka_settings(kafka)
        settings = load_settings(
            CompensatorSettings,
            "compensator",
            beside=cluster,
            modules=modules or None,
            lanes=lane or None,
            redis_url=redis,
            processes=processes,
            health_port=health_port,
        )
        if settings.mode == "enforce":
            if why := why_unreachable(cluster.bootstrap_servers):
                logging.getLogger(__name__).warning("%s; still trying", why)
            open_schema_registry()
        with asyncio.Runner(loop_factory=fastest_loop()) as runner:
            run_to_its_end(runner.get_loop(), serve(cluster, settings))
    except STARTING_ERRORS as error:
        typer.echo(f"amends compensator: {escape_lines(error, '  ')}", err=True)
        raise typer.Exit(NO_ANSWER if isinstance(error, ReadTimedOut) else 2) from None


def run_to_its_end(loop: asyncio.AbstractEventLoop, work: Coroutine[object, object, None]) -> None:
    """Run `work` to completion and propagate its exception, if any.

    A `sys.exit` in a task that a handler started stops the event loop. It should end only that task, where the handler
    sees it, so the loop is restarted.
    """
    task = loop.create_task(work)
    while not task.done():
        with contextlib.suppress(SystemExit, KeyboardInterrupt):
            loop.run_until_complete(task)
    task.result()


def fastest_loop() -> Callable[[], asyncio.AbstractEventLoop] | None:
    """Return uvloop's event loop factory if it is installed, or None for asyncio's default loop."""
    try:
        import uvloop
    except ImportError:  # uvloop has no wheel for this platform; the default loop is only slower
        return None
    return uvloop.new_event_loop


async def serve(cluster: KafkaSettings, settings: CompensatorSettings) -> None:
    """Serve until SIGTERM or SIGINT, then finish the commands that are in progress."""
    sys.setswitchinterval(THREAD_SWITCH_S)
    stop = asyncio.Event()
    loop = asyncio.get_running_loop()
    for number in (signal.SIGTERM, signal.SIGINT):
        loop.add_signal_handler(number, stop.set)
    tune_garbage_collector()
    await Worker(cluster, settings).run(stop)
