"""Finds, installs and starts the servers of the durable engines, on loopback and with telemetry off.

A server comes from the PATH or from the user's cache folder. Only `python -m tests.engines` installs a missing one.
"""

import json
import os
import shutil
import subprocess
import tempfile
import time
import urllib.error
import urllib.request
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path

from amends.local.supervision.child_process import Child, free_port, make_folder, remove_folder

START_DEADLINE_S = 120
INSTALL_DEADLINE_S = 900
TELEMETRY_OFF = {"DO_NOT_TRACK": "1", "SCARF_ANALYTICS": "false", "TEMPORAL_VERSION_CHECK_DISABLED": "true"}
_DIRECT = urllib.request.build_opener(urllib.request.ProxyHandler({}))


class MissingServerError(RuntimeError):
    """A server is not installed and cannot be."""


@dataclass(frozen=True)
class Program:
    """A server's executable, and the command that installs a pinned release of it into `{folder}`."""

    name: str
    version: str
    installer: tuple[str, ...]
    pattern: str

    @property
    def folder(self):
        cache = Path(os.environ.get("XDG_CACHE_HOME") or Path.home() / ".cache")
        return cache / "amends" / "engines" / f"{self.name}-{self.version}"

    def find(self):
        found = shutil.which(self.name)
        return Path(found) if found else next(self.folder.glob(self.pattern), None)

    def install(self):
        """Returns the executable, after installing it if there is none."""
        if found := self.find():
            return found
        tool = self.installer[0]
        if shutil.which(tool) is None:
            raise MissingServerError(f"neither {self.name} nor {tool}, which would install it, is on the PATH")
        self.folder.parent.mkdir(parents=True, exist_ok=True)
        # Moved into place when complete, so that an interrupted installation is never used.
        with tempfile.TemporaryDirectory(dir=self.folder.parent) as scratch:
            target = Path(scratch) / "installed"
            command = [word.format(folder=target, version=self.version) for word in self.installer]
            try:
                subprocess.run(
                    command,
                    env={**os.environ, **TELEMETRY_OFF},
                    capture_output=True,
                    text=True,
                    check=True,
                    timeout=INSTALL_DEADLINE_S,
                )
            except (subprocess.CalledProcessError, subprocess.TimeoutExpired) as error:
                output = str(error.stderr or error)[-2000:]
                raise MissingServerError(f"{tool} could not install {self.name} {self.version}:\n{output}") from None
            if not any(target.glob(self.pattern)):
                raise MissingServerError(f"{tool} has no build of {self.name} {self.version} for this platform")
            shutil.rmtree(self.folder, ignore_errors=True)
            target.rename(self.folder)
        return self.find()


TEMPORAL = Program(
    "temporal",
    "1.7.0",
    ("micromamba", "create", "-y", "-p", "{folder}", "-c", "conda-forge", "temporalio-cli={version}"),
    "bin/temporal",
)
RESTATE = Program(
    "restate-server",
    "1.8.1",
    ("npm", "install", "--ignore-scripts", "--prefix", "{folder}", "@restatedev/restate-server@{version}"),
    "node_modules/@restatedev/restate-server-*/bin/restate-server",
)


def request_json(method, url, body=None, headers=None):
    """Sends a JSON request to a local server and returns the parsed answer, or None if it is empty."""
    headers = {"accept": "application/json", **(headers or {})}
    if body is not None:
        headers["content-type"] = "application/json"
    data = None if body is None else json.dumps(body).encode()
    try:
        with _DIRECT.open(urllib.request.Request(url, data, headers, method=method), timeout=120) as response:
            return json.loads(response.read() or "null")
    except urllib.error.HTTPError as error:
        error.close()
        raise


class Server:
    """A server process. `kill` and `start` restart it with the same data and ports."""

    def __init__(self, executable, folder):
        self.executable, self.folder, self.child = executable, folder, None

    def start(self):
        log = self.folder / "server.log"
        with log.open("ab") as output:
            command = [str(self.executable), *self.arguments()]
            self.child = Child(command, environment={**os.environ, **TELEMETRY_OFF}, stdout=output, folder=self.folder)
        deadline = time.monotonic() + START_DEADLINE_S
        while self.child.alive and time.monotonic() < deadline:
            try:
                self.probe()
            except OSError:
                time.sleep(0.2)
            else:
                return
        raise RuntimeError(f"{self.executable} did not start:\n{log.read_text()[-2000:]}")

    def kill(self):
        if self.child is not None:
            self.child.kill()


class TemporalServer(Server):
    """Temporal's development server. Clients connect to `address`, in the namespace `default`."""

    def __init__(self, executable, folder):
        super().__init__(executable, folder)
        self.port, self.http_port = free_port(), free_port()
        self.address = f"127.0.0.1:{self.port}"

    def arguments(self):
        return [
            *("server", "start-dev", "--headless", "--log-level=warn", "--ip=127.0.0.1"),
            *(f"--port={self.port}", f"--http-port={self.http_port}", f"--db-filename={self.folder}/temporal.db"),
            "--dynamic-config-value=frontend.enableServerVersionCheck=false",
        ]

    def probe(self):
        request_json("GET", f"http://127.0.0.1:{self.http_port}/api/v1/namespaces/default/workflow-count")


class RestateServer(Server):
    """A Restate server. Handlers are invoked at `ingress_url`, and managed at `admin_url`."""

    def __init__(self, executable, folder):
        super().__init__(executable, folder)
        node, ingress, admin = (f"127.0.0.1:{free_port()}" for _ in range(3))
        self.ingress_url, self.admin_url = f"http://{ingress}", f"http://{admin}"
        (folder / "restate.toml").write_text(
            f'node-name = "test"\nbase-dir = "{folder}/data"\nbind-address = "{node}"\n'
            f'advertised-address = "http://{node}"\ndisable-telemetry = true\nlog-filter = "warn"\n'
            f'default-num-partitions = 1\n[ingress]\nbind-address = "{ingress}"\n[admin]\nbind-address = "{admin}"\n'
        )

    def arguments(self):
        return ["--no-logo", "--listen-mode=tcp", "--config-file=restate.toml"]

    def probe(self):
        request_json("GET", f"{self.ingress_url}/restate/health")
        self.query("SELECT id FROM sys_invocation LIMIT 1")

    def query(self, sql):
        return request_json("POST", f"{self.admin_url}/query", {"query": sql})["rows"]


@contextmanager
def running(kind, executable):
    """Runs a `TemporalServer` or a `RestateServer` with its data in a temporary folder."""
    folder = make_folder("engine")
    server = kind(executable, folder)
    try:
        server.start()
        yield server
    finally:
        server.kill()
        remove_folder(folder)
