"""What the local Kafka and Redis share: choosing a port and a folder, and starting and stopping the process."""

from __future__ import annotations

import fcntl
from collections.abc import Callable, Mapping, Sequence
from pathlib import Path
from typing import IO, ClassVar, Literal

from amends.local.errors import ServerUnavailable
from amends.local.servers.readiness import wait_for
from amends.local.supervision.child_process import Child, can_be_bound, free_port, make_folder, remove_folder
from amends.schemas.text import shell_command

Preference = Literal["any", "embedded"]

STARTS_MAX = 3
START_DEADLINE_MS = 120_000
PORT_RELEASE_MS = 2_000
"""How long to wait for a port or a folder, because the servers of a killed process take a moment to end."""


class Server:
    """A server that this process started, or an existing one that the user gave.

    For a given server, `kind` is "given", `kill` and `restart` raise ServerUnavailable, and `stop` does nothing.
    `start` starts the process, with its data in `folder`, and returns when it answers at `address`.
    """

    noun: ClassVar[str]
    process_noun: ClassVar[str]
    """What error messages call the server and its process."""

    def __init__(
        self,
        address: str,
        kind: str,
        start: Callable[[], Child] | None = None,
        folder: Path | None = None,
        *,
        data_is_kept: bool = False,
    ) -> None:
        self.address = address
        self.kind = kind
        self.folder = folder
        self._start = start
        self._data_is_kept = data_is_kept
        self._child = None if start is None else start()

    @property
    def pid(self) -> int:
        """The server's process id. Raises ServerUnavailable if the server was given or is not running."""
        return self._require_process().pid

    def kill(self) -> None:
        """Kill the server with SIGKILL. Its data is kept for `restart`, except perhaps Redis's last second."""
        self._require_process().kill()
        self._child = None

    def restart(self) -> None:
        """Stop the server if it is running, and start it with the same port and data. Blocks until it answers."""
        if self._start is None:
            raise ServerUnavailable(f"{self.address} is an external {self.noun}: amends does not start or stop it")
        self._end()
        self._child = self._start()

    def stop(self) -> None:
        """Stop the server and remove its data, unless the caller supplied the folder. Safe to call twice."""
        self._end()
        if self.folder is not None and not self._data_is_kept:
            remove_folder(self.folder)

    def _end(self) -> None:
        if self._child is not None:
            self._child.stop()
            self._child = None

    def _require_process(self) -> Child:
        if self._child is None:
            raise ServerUnavailable(f"amends is not running a {self.process_noun} for {self.address} ({self.kind})")
        return self._child


def start_in_folder[Started](
    name: str,
    start: Callable[[int, Path], Started],
    find_damage: Callable[[Path], str | None],
    data_dir: Path | None,
    port: int | None,
    remedy: str,
) -> Started:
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
    environment: Mapping[str, str],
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
        if wait_for(is_ready, alive=lambda: child.alive, deadline_ms=START_DEADLINE_MS):
            return child
        cause = f"no answer for {START_DEADLINE_MS // 1000} s" if child.alive else f"exit code {child.exit_code}"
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

    if not wait_for(try_lock, deadline_ms=PORT_RELEASE_MS):
        raise ServerUnavailable(
            f"a server is still running on the data in {Path(log.name).parent}, so nothing was changed there. Stop it "
            f"and try again. To find its process, run: {shell_command('lsof', log.name)}"
        )


def _require_port(name: str, port: int) -> None:
    if not 0 < port < 65_536:
        raise ServerUnavailable(f"{name} cannot listen on port {port}: a port is between 1 and 65535")
    if not wait_for(lambda: can_be_bound(port), deadline_ms=PORT_RELEASE_MS):
        raise ServerUnavailable(
            f"{name} cannot listen on 127.0.0.1:{port}: the port is taken. Stop the program that uses it and try again."
        )


def _start_temporary[Started](name: str, start: Callable[[int, Path], Started], port: int | None) -> Started:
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
