"""The steps that starting Kafka and Redis share: choosing a port and a folder, and waiting for the process."""

from __future__ import annotations

import fcntl
from collections.abc import Callable, Mapping, Sequence
from pathlib import Path
from typing import IO

from amends.local.errors import ServerUnavailable
from amends.local.servers.readiness import wait_for
from amends.local.supervision.child_process import Child, can_be_bound, free_port, make_folder, remove_folder
from amends.schemas.text import shell_command

STARTS_MAX = 3
PORT_RELEASE_MS = 2_000
"""How long to wait for a port or a folder, because the servers of a killed process take a moment to end."""


def start_in_folder[Server](
    name: str,
    start: Callable[[int, Path], Server],
    find_damage: Callable[[Path], str | None],
    data_dir: Path | None,
    port: int | None,
    remedy: str,
) -> Server:
    """Call `start(port, folder)` with the given port and folder, or with a free port and a temporary folder.

    `remedy` tells the user what to do if the folder is damaged.
    """
    if port is not None:
        _require_port(name, port)
    if data_dir is None:
        return _start_temporary(name, start, port)
    folder = data_dir.absolute()
    advice = f"amends deleted nothing. {remedy}"
    try:
        folder.mkdir(parents=True, exist_ok=True)
        require_unused(folder)
        if damage := find_damage(folder):
            raise ServerUnavailable(f"{name}'s data in {folder} is damaged: {damage}. {advice}")
        had_data = any(folder.iterdir())
        try:
            return start(port or free_port(), folder)
        except ServerUnavailable as failed:
            if not had_data:
                raise
            raise ServerUnavailable(f"{failed}\nIts data in {folder} may be damaged. {advice}") from failed
    except OSError as error:
        raise ServerUnavailable(f"{name} cannot use the folder {folder}: {error}") from error


def launch(
    title: str,
    command: Sequence[str],
    log: Path,
    is_ready: Callable[[], bool],
    deadline_ms: int,
    environment: Mapping[str, str] | None = None,
) -> Child:
    """Start a server in the folder of its log, and wait until it is ready. Raises ServerUnavailable."""
    with log.open("ab") as output:
        _lock(output)  # the server inherits the lock with its output, and so holds it for as long as it lives
        begins_at = output.tell()
        try:
            child = Child(command, stdout=output, folder=log.parent, environment=environment)
        except OSError as error:
            raise ServerUnavailable(f"{title} did not start: {error}") from error
    try:
        if wait_for(is_ready, alive=lambda: child.alive, deadline_ms=deadline_ms):
            return child
        cause = f"no answer for {deadline_ms // 1000} s" if child.alive else f"exit code {child.exit_code}"
        lines = log.read_bytes()[begins_at:].decode(errors="replace").splitlines()
        # Stack frames and Redis's usual advice on memory would hide the cause.
        last = [line for line in lines if not line.startswith("\t") and "overcommit" not in line][-3:]
        raise ServerUnavailable("\n  ".join([f"{title} did not start ({cause}).", *last]))
    except BaseException:
        child.kill()
        raise


def require_unused(folder: Path) -> None:
    """Raise ServerUnavailable if a server is running in `folder`. A second one would start, and corrupt the data."""
    for log in folder.glob("*.log"):
        with log.open("ab") as file:
            _lock(file)


def _lock(log: IO[bytes]) -> None:
    def try_lock() -> bool:
        try:
            fcntl.flock(log, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except BlockingIOError:
            return False
        return True

    if not wait_for(try_lock, alive=lambda: True, deadline_ms=PORT_RELEASE_MS):
        raise ServerUnavailable(
            f"a server is still running on the data in {Path(log.name).parent}, so nothing was changed there. Stop it "
            f"and try again. To find its process, run: {shell_command('lsof', log.name)}"
        )


def _require_port(name: str, port: int) -> None:
    if not 0 < port < 65_536:
        raise ServerUnavailable(f"{name} cannot listen on port {port}: a port is between 1 and 65535")
    if not wait_for(lambda: can_be_bound(port), alive=lambda: True, deadline_ms=PORT_RELEASE_MS):
        raise ServerUnavailable(
            f"{name} cannot listen on 127.0.0.1:{port}: the port is taken. Stop the program that uses it and try again."
        )


def _start_temporary[Server](name: str, start: Callable[[int, Path], Server], port: int | None) -> Server:
    # Another process may take a free port before the server binds it, so each try uses new ones.
    for tries_left in reversed(range(STARTS_MAX)):
        folder = make_folder(name.lower())
        try:
            return start(port or free_port(), folder)
        except ServerUnavailable:
            remove_folder(folder)
            if not tries_left:
                raise
    raise AssertionError("unreachable: the last start returns or raises")
