"""Starts the web console on loopback, for the demo and `amends up`."""

from __future__ import annotations

from pathlib import Path

from amends.local.errors import ServerUnavailable
from amends.local.supervision.child_process import can_be_bound, claim_port, free_port
from amends.local.supervision.components import ManagedProcess, ManagedProcesses

USUAL_PORT = 8470


def console_port(wanted: int | None) -> int:
    """Return `wanted`, or else the usual port if it is free, or else any free port. Raises ServerUnavailable."""
    if wanted is None:
        return USUAL_PORT if claim_port(USUAL_PORT) else free_port()
    if not can_be_bound(wanted):
        raise ServerUnavailable(f"the console cannot listen on port {wanted}: choose another with --console-port")
    return wanted


def start_console(parts: ManagedProcesses, port: int, database: Path | None = None) -> tuple[ManagedProcess, str]:
    """Start the console with its database, by default in the run's folder. Return its process and URL."""
    options = ("--host", "127.0.0.1", "--port", str(port), "--database", str(database or parts.folder / "console.db"))
    return parts.amends("console", "console", "--development", *options), f"http://127.0.0.1:{port}"
