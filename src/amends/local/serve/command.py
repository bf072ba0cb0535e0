"""The `amends serve MODULE…` command."""

from __future__ import annotations

from typing import Annotated

import typer

from amends.common.extras import install_command
from amends.common.monitoring.health_server import HealthServer
from amends.common.monitoring.logs import configure_logging
from amends.console.cli.exit_codes import Stop
from amends.console.cli.options import Kafka
from amends.local.serve.health import check_health
from amends.local.serve.supervisor import Supervisor

app = typer.Typer(add_completion=False)


@app.command()
def serve(
    modules: Annotated[
        list[str] | None,
        typer.Argument(help="Modules, contract files and ready-made sets, such as stripe, with the tools to undo."),
    ] = None,
    lane: Annotated[
        list[str] | None,
        typer.Option(help="Undo lane to serve. Can be repeated. Defaults to the lanes of the loaded tools."),
    ] = None,
    kafka: Kafka = None,
    health_host: Annotated[str, typer.Option(help="The address for /healthz and /livez.")] = "127.0.0.1",
    health_port: Annotated[int, typer.Option(min=1, max=65_535, help="The port for /healthz and /livez.")] = 8471,
) -> None:
    """Run a processor, a compensator, the console and the notifier on your Kafka, for production.

    Each service is a child process that reads its usual settings and writes to this command's output. The brokers must
    be configured, and the topics must exist. Redis is used only if its URL is set, the notifier runs only if it has
    a sink, and the gateway only if it has a token. SIGTERM or Ctrl-C lets running undos finish.

    If the processor or the compensator exits, everything stops, so run this command under a supervisor that restarts
    it. Any other service is restarted while undos continue.

    /healthz answers 503 unless every service is healthy. /livez answers 503 only while the processor or the compensator
    is starting or needs a restart. For /metrics, set each service's own HEALTH_PORT.

    Exit codes: 0 stopped, 1 a service did not stop cleanly, 2 wrong settings, credentials, ACLs or topics, 75 Kafka did
    not answer, or else the code of the processor or compensator that exited.
    """
    supervisor = Supervisor()
    supervisor.stop_on_signals()  # first, because process 1 ignores a signal for which it has no handler
    try:
        from amends.local.serve.preparation import prepare  # slow to import, and `amends --help` loads this module
    except ModuleNotFoundError as missing:
        if str(missing.name).startswith("amends."):
            raise
        raise Stop(f"`amends serve` needs {missing.name}: {install_command('serve')}") from None
    configure_logging()
    services = prepare(modules or (), lane or (), kafka)
    health = HealthServer(lambda: check_health(services), host=health_host, port=health_port).start()
    try:
        code = supervisor.run(services)
    finally:
        health.stop()
    raise typer.Exit(code)
