"""A script that removes containers when the process that created them exits, however it exits.

It replaces the testcontainers reaper where that is unavailable. It reads `+ ID` and `- ID` lines, and at end of input
removes every container that is still listed.
"""

from __future__ import annotations

import contextlib
import signal
import subprocess
import sys
from collections.abc import Iterable


class Remover:
    """The remover process, started with this process's first container."""

    def __init__(self) -> None:
        self._process: subprocess.Popen[str] | None = None

    def track(self, container: str) -> None:
        self._send(f"+ {container}")

    def forget(self, container: str) -> None:
        self._send(f"- {container}")

    def _send(self, line: str) -> None:
        if self._process is None:
            command = [sys.executable, __file__]
            self._process = subprocess.Popen(command, stdin=subprocess.PIPE, text=True, start_new_session=True)
        assert self._process.stdin is not None
        with contextlib.suppress(OSError):  # the remover process was killed
            self._process.stdin.write(line + "\n")
            self._process.stdin.flush()


def watch(lines: Iterable[str]) -> None:
    """Read the parent's lines until the end of input, and then remove the containers that are still listed."""
    named: dict[str, None] = {}
    for line in lines:
        verb, _, container = line.rstrip("\n").partition(" ")
        if verb == "+":
            named[container] = None
        else:
            named.pop(container, None)
    if not named:
        return
    import docker
    import requests

    client = docker.from_env()
    for container in named:
        with contextlib.suppress(docker.errors.DockerException, requests.RequestException):
            client.api.remove_container(container, v=True, force=True)
    client.close()


if __name__ == "__main__":
    for ignored in (signal.SIGINT, signal.SIGTERM, signal.SIGHUP):
        signal.signal(ignored, signal.SIG_IGN)
    watch(sys.stdin)
