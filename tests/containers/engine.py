"""Provides Docker for a run: the running daemon, or a temporary one that is stopped afterwards."""

from __future__ import annotations

import contextlib
import json
import os
import shutil
import signal
import subprocess
import sys
import time
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

from tests.support.termination import started

from amends.local.supervision.child_process import make_folder, remove_folder

START_DEADLINE_S = 60
PACKAGES = ("docker.io", "docker-compose", "debootstrap", "iptables")
COMPOSE = "docker-compose=2.40.1"
BRIDGE = Path("/sys/class/net/docker0")


class DockerMissing(Exception):  # noqa: N818 - the name states the condition
    """Docker is not running and cannot be started. The message says what to install."""


@dataclass(frozen=True, slots=True)
class Docker:
    """A running Docker daemon. `compose` is the command line of the available Compose program."""

    program: str
    compose: tuple[str, ...]
    variables: Mapping[str, str] = field(default_factory=dict[str, str])

    @property
    def environment(self) -> dict[str, str]:
        return {**os.environ, **self.variables, "DOCKER_BUILDKIT": "1"}

    def run(self, *arguments: str, check: bool = True, timeout_s: float = 900) -> subprocess.CompletedProcess[str]:
        """Run `docker ARGUMENTS…`. Raises RuntimeError with its output if it fails and `check` is set."""
        return ran([self.program, *arguments], self.environment, check=check, timeout_s=timeout_s)

    def has_image(self, name: str) -> bool:
        return self.run("image", "inspect", name, check=False).returncode == 0

    def inspect(self, *names: str) -> list[dict[str, Any]]:
        """Return the result of `docker inspect` for each container."""
        found: list[dict[str, Any]] = json.loads(self.run("inspect", *names).stdout)
        return found


def ran(
    command: Sequence[str], environment: Mapping[str, str], *, check: bool = True, timeout_s: float = 900
) -> subprocess.CompletedProcess[str]:
    """Run a command and wait for it. Raises RuntimeError with its output if it fails and `check` is set."""
    with started(command, environment, stdout=subprocess.PIPE, stderr=subprocess.PIPE) as process:
        output, complained = process.communicate(timeout=timeout_s)
    done = subprocess.CompletedProcess(list(command), process.returncode, output, complained)
    if check and done.returncode != 0:
        lines = (done.stdout + done.stderr).strip().splitlines()
        raise RuntimeError(f"{' '.join(command)} exited with {done.returncode}:\n" + "\n".join(lines[-30:]))
    return done


@contextlib.contextmanager
def docker(compose: str | None = None) -> Iterator[Docker]:
    """Provide a Docker daemon during a block. `compose` overrides the Compose program. Raises DockerMissing."""
    if _answers({}):
        yield _found({}, compose)
        return
    _install()
    folder = make_folder("docker")
    socket = folder / "docker.sock"
    had_bridge = BRIDGE.exists()
    process = _started(folder, socket)
    try:
        variables = {"DOCKER_HOST": f"unix://{socket}"}
        end = time.monotonic() + START_DEADLINE_S
        while not _answers(variables):
            if process.poll() is not None or time.monotonic() > end:
                last = "\n".join((folder / "log").read_text("utf-8").splitlines()[-8:])
                raise DockerMissing(f"dockerd did not start:\n{last}")
            time.sleep(0.2)
        yield _found(variables, compose or _newer_compose())
    finally:
        process.send_signal(signal.SIGTERM)
        try:
            process.wait(60)
        except subprocess.TimeoutExpired:
            process.kill()
            process.wait()
        if not had_bridge and BRIDGE.exists():
            subprocess.run(["ip", "link", "delete", BRIDGE.name], check=False)
        remove_folder(folder)


def _started(folder: Path, socket: Path) -> subprocess.Popen[bytes]:
    program = shutil.which("dockerd")
    if program is None or os.geteuid() != 0:
        raise DockerMissing("Docker is not running. Start it, or run this as root with `dockerd` (docker.io) installed")
    # The images and the build cache are kept, which speeds up the next run.
    kept = _kept("docker")
    path_options = ["--data-root", str(kept), "--exec-root", str(folder / "exec"), "--pidfile", str(folder / "pid")]
    with (folder / "log").open("wb") as log:
        # In its own session, the daemon survives Ctrl-C and can still remove the containers.
        command = [program, *path_options, "--host", f"unix://{socket}"]
        return subprocess.Popen(command, stdout=log, stderr=log, start_new_session=True)


def _kept(name: str) -> Path:
    kept = Path(os.environ.get("XDG_CACHE_HOME") or Path.home() / ".cache") / "amends" / name
    kept.mkdir(parents=True, exist_ok=True)
    return kept


def _newer_compose() -> str | None:
    """Return the path of Compose 2, which Debian lacks, or None if `micromamba` cannot install it."""
    if shutil.which("micromamba") is None:
        return None
    folder = _kept(COMPOSE)
    program = folder / "bin" / "docker-compose"
    if not program.exists():
        create = ["micromamba", "create", "-y", "-q", "-p", str(folder), "-c", "conda-forge", COMPOSE]
        ran(create, os.environ, check=False)
    return str(program) if program.exists() else None


def _install() -> None:
    """Install Debian's Docker packages if they are missing and this process is root."""
    there = shutil.which("dockerd") and (shutil.which("docker-compose") or _plugin({}))
    if there or os.geteuid() != 0 or shutil.which("apt-get") is None:
        return
    sys.stdout.write(f"installing {', '.join(PACKAGES)}\n")
    environment = {**os.environ, "DEBIAN_FRONTEND": "noninteractive"}
    ran(["apt-get", "update", "-qq"], environment)
    ran(["apt-get", "install", "-y", "-qq", "--no-install-recommends", *PACKAGES], environment)


def _found(variables: Mapping[str, str], compose: str | None) -> Docker:
    program = next((path for path in _programs() if _builds_with_secrets(path)), None)
    if program is None:
        raise DockerMissing("`docker` cannot build with secrets. Install the buildx plugin, or Debian's docker.io")
    if compose is not None:
        return Docker(program, (compose,), variables)
    if _plugin(variables):
        return Docker(program, ("docker", "compose"), variables)
    if shutil.which("docker-compose") is None:
        raise DockerMissing("Compose is missing. Install `docker compose` or `docker-compose`")
    return Docker(program, ("docker-compose",), variables)


def _programs() -> list[str]:
    candidates = [Path(folder) / "docker" for folder in os.environ.get("PATH", "").split(os.pathsep)]
    return [str(candidate) for candidate in candidates if os.access(candidate, os.X_OK)]


def _builds_with_secrets(program: str) -> bool:
    environment = {**os.environ, "DOCKER_BUILDKIT": "1"}
    return "--secret" in ran([program, "build", "--help"], environment, check=False).stdout


def _plugin(variables: Mapping[str, str]) -> bool:
    return (
        bool(shutil.which("docker"))
        and ran(["docker", "compose", "version"], {**os.environ, **variables}, check=False).returncode == 0
    )


def _answers(variables: Mapping[str, str]) -> bool:
    environment = {**os.environ, **variables}
    return any(ran([path, "info"], environment, check=False).returncode == 0 for path in _programs()[:1])
