"""Start the servers and long-running processes of each engine, on loopback and with telemetry off."""

from __future__ import annotations

import contextlib
import importlib.metadata
import os
import shutil
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from pathlib import Path
from unittest import mock

from amends.local.supervision.child_process import Child, free_port, make_folder, remove_folder
from amends.local.supervision.components import ManagedProcesses
from bench.environment import bench_environment
from bench.workload.service import COUNTERS, create_counters

RAM = Path("/dev/shm")
START_WITHIN_S = 60


class PeerUnavailableError(Exception):
    """A peer cannot run on this machine. The message says what is missing."""


@dataclass(frozen=True, slots=True)
class Engine:
    """A running engine. `parts` starts its load generators, and `pids` names its other processes."""

    name: str
    version: str
    parts: ManagedProcesses
    pids: dict[str, int]
    address: str = ""

    @property
    def counters(self) -> Path:
        return Path(self.parts.environment[COUNTERS])


@contextlib.contextmanager
def amends(partitions: int, processor_engine: str) -> Iterator[Engine]:
    with bench_environment("peers", partitions, processor_engine) as found:
        parts, kafka = found.parts, found.servers.kafka
        pids = {
            "processor": parts.amends("processor", "processor").pid,
            "compensator": found.compensator().pid,
            "redis": found.servers.redis.pid,
            "broker": kafka.pid,
        }
        yield Engine("amends", f"amends {_version('amends')}, {kafka.kind}", parts, pids)


@contextlib.contextmanager
def restate() -> Iterator[Engine]:
    """Run Restate's server, in its default configuration and with its data in RAM, and the service."""
    from tests.engines.servers import RESTATE, MissingServerError, RestateServer, request_json

    sdk = f"SDK {_version('restate-sdk')}, Hypercorn {_version('hypercorn')}, aiohttp {_version('aiohttp')}"
    try:
        executable = RESTATE.install()
    except MissingServerError as error:
        raise PeerUnavailableError(str(error)) from None
    with _processes_in_ram("restate") as parts, contextlib.ExitStack() as stack:
        server = RestateServer(executable, parts.folder)
        # The tests use one partition in order to start quickly.
        config = parts.folder / "restate.toml"
        config.write_text(config.read_text().replace("default-num-partitions = 1\n", ""))
        stack.callback(server.kill)
        try:
            server.start()
        except (RuntimeError, OSError) as error:
            raise PeerUnavailableError(str(error)) from None
        address = f"127.0.0.1:{free_port()}"
        options = ("--worker-class", "uvloop", "--workers", "0", "--bind", address)
        service = parts.python("service", "hypercorn", *options, "bench.peers.on_restate:app")

        def register() -> None:
            request_json("POST", f"{server.admin_url}/deployments", {"uri": f"http://{address}"})

        _retry(register, lambda: f"the service could not be registered:\n{service.log_tail()}")
        version = _output(str(executable), "--version")
        pids = {"server": server.child.pid, "service": service.pid}
        yield Engine("restate", f"{version}, {sdk}", parts, pids, server.ingress_url)


@contextlib.contextmanager
def dbos() -> Iterator[Engine]:
    """Run PostgreSQL, in its default configuration and with its data in RAM."""
    library, programs = f"DBOS {_version('dbos')}", _find_postgres()
    with _processes_in_ram("dbos") as parts:
        as_user: tuple[str, ...] = ()
        if os.geteuid() == 0:  # PostgreSQL refuses to run as root
            as_user = ("setpriv", "--reuid=postgres", "--regid=postgres", "--clear-groups")
            _output("chown", "postgres:", str(parts.folder))
        data, port, log = parts.folder / "data", str(free_port()), parts.folder / "postgres.log"
        _output(*as_user, str(programs / "initdb"), f"--pgdata={data}", "--auth=trust", "--username=postgres")
        settings = ("--listen_addresses=127.0.0.1", "--unix_socket_directories=", "--max_connections=300")
        with log.open("ab") as output:
            command = [*as_user, str(programs / "postgres"), "-D", str(data), "-p", port, *settings]
            server = Child(command, stdout=output, folder=parts.folder)
        try:
            _retry(lambda: _output(str(programs / "pg_isready"), "-h", "127.0.0.1", "-p", port), log.read_text)
            version = _output(str(programs / "postgres"), "--version")
            address = f"postgresql://postgres@127.0.0.1:{port}/bench"
            yield Engine("dbos", f"{library}, {version}", parts, {"server": server.pid}, address)
        finally:
            parts.stop()  # PostgreSQL waits for its clients to disconnect
            server.stop()


PEERS = {"restate": restate, "dbos": dbos}


@contextlib.contextmanager
def _processes_in_ram(purpose: str) -> Iterator[ManagedProcesses]:
    if not os.access(RAM, os.W_OK):
        raise PeerUnavailableError(f"its data must be in RAM, but {RAM} is missing or not writable")
    with mock.patch.object(tempfile, "tempdir", str(RAM)):
        folder = make_folder(purpose)
    parts = ManagedProcesses({COUNTERS: str(create_counters(folder / "counters")), "DO_NOT_TRACK": "1"}, folder)
    try:
        yield parts
    finally:
        parts.stop()
        remove_folder(folder)


def _find_postgres() -> Path:
    """Return the folder of PostgreSQL's programs. Debian keeps them off the PATH."""
    found = shutil.which("initdb") or max(Path("/usr/lib/postgresql").glob("*/bin/initdb"), default=None)
    if found is None:
        raise PeerUnavailableError("PostgreSQL is not installed. On Debian: apt-get install postgresql")
    return Path(found).resolve().parent


def _version(distribution: str) -> str:
    try:
        return importlib.metadata.version(distribution)
    except importlib.metadata.PackageNotFoundError:
        raise PeerUnavailableError(f"{distribution} is not installed for {sys.executable}") from None


def _output(*command: str) -> str:
    try:
        done = subprocess.run(command, capture_output=True, text=True, timeout=START_WITHIN_S, cwd="/", check=False)
    except (OSError, subprocess.TimeoutExpired) as error:
        raise PeerUnavailableError(f"{command[0]} could not be run: {error}") from None
    if done.returncode:
        raise PeerUnavailableError(f"{' '.join(command)} failed: {(done.stderr or done.stdout)[-1_000:]}")
    return done.stdout.strip()


def _retry(attempt: Callable[[], object], explain: Callable[[], str]) -> None:
    until = time.monotonic() + START_WITHIN_S
    while time.monotonic() < until:
        with contextlib.suppress(OSError, PeerUnavailableError):
            attempt()
            return
        time.sleep(0.3)
    raise PeerUnavailableError(f"it did not start within {START_WITHIN_S} s: {explain()[-2_000:]}")
