"""Starts a local PostgreSQL: the one on the PATH, or else conda-forge's, which is installed on first use."""

from __future__ import annotations

import os
import re
import shutil
import signal
import subprocess
import sys
from contextlib import suppress
from pathlib import Path

from amends.local.errors import ServerUnavailable
from amends.local.servers.downloads import Download, download_program
from amends.local.servers.readiness import wait_for
from amends.local.supervision.child_process import Child, free_port, make_folder, remove_folder

VERSION_MIN = 15
START_DEADLINE_MS = 60_000
POSTGRES = Download("PostgreSQL", ("postgresql==18.6",), f"put PostgreSQL {VERSION_MIN} or later on the PATH")
ROOT_CACHE = Path("/var/tmp/amends-postgres-0")  # noqa: S108 - root's server runs as `nobody`, who cannot read /root

_SETTINGS = {"listen_addresses": "127.0.0.1", "unix_socket_directories": "", "fsync": "off", "jit": "off"}
_AS_NOBODY = "import os, sys; os.setgroups([]); os.setgid(65534); os.setuid(65534); os.execv(sys.argv[1], sys.argv[1:])"


class PostgresServer:
    """A PostgreSQL on loopback that this process started. It trusts every user, and its superuser is `postgres`."""

    def __init__(self, programs: Path, folder: Path, port: int) -> None:
        self.programs = programs
        self.folder = folder
        self.port = port
        self._child: Child | None = None

    def url(self, database: str = "postgres", user: str = "postgres") -> str:
        return f"postgresql://{user}@127.0.0.1:{self.port}/{database}"

    def start(self) -> None:
        """Start the server on its data. Blocks until it accepts connections."""
        log = self.folder / "server.log"
        options = [f"--{name}={value}" for name, value in _SETTINGS.items()]
        command = [str(self.programs / "postgres"), "-D", "data", "-p", str(self.port), *options]
        with log.open("ab") as output:
            child = self._child = Child(without_root(command), stdout=output, folder=self.folder)
        if not wait_for(self._is_ready, alive=lambda: child.alive, deadline_ms=START_DEADLINE_MS):
            last = "\n".join(log.read_text(errors="replace").splitlines()[-8:])
            raise ServerUnavailable(f"PostgreSQL did not start on port {self.port}:\n{last}")

    def stop(self) -> None:
        """Stop the server and remove its data. Safe to call twice."""
        if (child := self._child) is not None:
            self._child = None
            child.process.send_signal(signal.SIGQUIT)  # SIGTERM would wait for all clients
            with suppress(subprocess.TimeoutExpired):
                child.wait(10_000)
            child.kill()
        remove_folder(self.folder)

    def _is_ready(self) -> bool:
        try:
            return "ready" in (self.folder / "data" / "postmaster.pid").read_text().split()
        except OSError:
            return False


def start_postgres() -> PostgresServer:
    """Create a cluster in a temporary folder and start it. Raises ServerUnavailable."""
    server = PostgresServer(find_programs() or install_programs(), make_folder("postgres"), free_port())
    try:
        if os.getuid() == 0:
            os.chown(server.folder, 65534, 65534)
        options = ["-D", "data", "-U", "postgres", "--auth=trust", "--encoding=UTF8", "--no-locale", "--no-sync"]
        command = without_root([str(server.programs / "initdb"), *options])
        made = subprocess.run(command, cwd=server.folder, capture_output=True, text=True, check=False)
        if made.returncode:
            raise ServerUnavailable(f"initdb failed:\n{made.stderr}")
        server.start()
    except BaseException:
        server.stop()
        raise
    return server


def without_root(command: list[str]) -> list[str]:
    """Return a command that runs as `nobody` if this process is root, which PostgreSQL and PgBouncer refuse."""
    return [sys.executable, "-I", "-S", "-c", _AS_NOBODY, *command] if os.getuid() == 0 else command


def find_programs() -> Path | None:
    """Return the folder of an installed PostgreSQL that is new enough. Debian's is not on the PATH."""
    on_path = shutil.which("postgres")
    found = [Path(on_path).resolve()] if on_path else []
    found += sorted(Path("/usr/lib/postgresql").glob("*/bin/postgres"), reverse=True)
    for program in found:
        version = subprocess.run([program, "--version"], capture_output=True, text=True, check=False).stdout
        if (major := re.search(r"\d+", version)) and int(major[0]) >= VERSION_MIN:
            return program.parent
    return None


def install_programs() -> Path:
    """Download conda-forge's PostgreSQL, unless it is cached, and return its folder. Raises ServerUnavailable."""
    if os.getuid() != 0:
        return download_program(POSTGRES, "bin/postgres").parent
    ROOT_CACHE.mkdir(mode=0o755, exist_ok=True)
    if ROOT_CACHE.lstat().st_uid != 0:
        raise ServerUnavailable(f"{ROOT_CACHE} belongs to another user. Remove it, or {POSTGRES.alternative}.")
    return download_program(POSTGRES, "bin/postgres", ROOT_CACHE).parent
