"""Child processes and temporary folders that are cleaned up when this process ends, even by SIGKILL."""

from __future__ import annotations

import atexit
import contextlib
import os
import random
import signal
import socket
import subprocess
import sys
import tempfile
import threading
from collections import deque
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import IO

from amends.local.supervision import reaper

# These ports are below Linux's ephemeral range (32768 and up), so a restarted server finds its port still free.
PORT_FIRST = 20_000
PORT_LAST = 32_000
CLAIMS_MAX = 32


class _ReaperPipe:
    """The pipe to this process's reaper (see `reaper.py`). A forked process starts a reaper of its own."""

    def __init__(self) -> None:
        self._lock = threading.Lock()
        self._process: subprocess.Popen[str] | None = None
        self._owner = 0

    def send(self, line: str) -> None:
        with self._lock:
            if self._process is None or self._owner != os.getpid():
                self._start()
            assert self._process is not None
            assert self._process.stdin is not None
            self._process.stdin.write(line + "\n")
            self._process.stdin.flush()

    def _start(self) -> None:
        self._owner = os.getpid()
        self._process = subprocess.Popen(
            [sys.executable, "-I", "-S", reaper.__file__],
            stdin=subprocess.PIPE,
            stdout=subprocess.DEVNULL,
            stderr=subprocess.DEVNULL,
            text=True,
            start_new_session=True,
        )
        atexit.register(self._end, self._owner)

    def _end(self, owner: int) -> None:
        process = self._process
        if process is None or owner != os.getpid():
            return
        self._process = None
        assert process.stdin is not None
        process.stdin.close()
        process.wait(timeout=30)


_reaper = _ReaperPipe()


class Child:
    """A child process that is killed when this process ends. It has its own session, so Ctrl-C does not reach it."""

    def __init__(
        self,
        arguments: Sequence[str],
        *,
        environment: Mapping[str, str] | None = None,
        stdout: IO[bytes] | int | None = subprocess.DEVNULL,
        stderr: IO[bytes] | int | None = subprocess.STDOUT,
        folder: Path | None = None,
    ) -> None:
        self.process = subprocess.Popen(
            list(arguments),
            env=dict(environment) if environment is not None else None,
            stdin=subprocess.DEVNULL,
            stdout=stdout,
            stderr=stderr,
            cwd=folder,
            start_new_session=True,
        )
        _reaper.send(f"+ {self.pid} {reaper.process_start_time(self.pid)}")

    @property
    def pid(self) -> int:
        return self.process.pid

    @property
    def alive(self) -> bool:
        return self.process.poll() is None

    @property
    def exit_code(self) -> int | None:
        """The exit code (negative for a signal), or None while the process runs."""
        return self.process.poll()

    def wait(self, timeout_ms: int) -> int:
        """Wait for the process to exit and return its exit code. Raises `subprocess.TimeoutExpired`."""
        code = self.process.wait(timeout=timeout_ms / 1000)
        _reaper.send(f"- {self.pid}")
        return code

    def kill(self) -> None:
        """Send SIGKILL and wait for the process to exit."""
        if self.alive:
            self.process.kill()
        self.wait(10_000)

    def stop(self, grace_ms: int = 10_000) -> int:
        """Send SIGTERM (and SIGCONT, in case it is paused), then SIGKILL after `grace_ms`. Return the exit code."""
        if self.alive:
            self.process.terminate()
            self.process.send_signal(signal.SIGCONT)
            try:
                return self.wait(grace_ms)
            except subprocess.TimeoutExpired:
                self.kill()
        return self.wait(10_000)


def make_folder(purpose: str) -> Path:
    """Create a temporary folder that is removed at the latest when this process ends."""
    folder = Path(tempfile.mkdtemp(prefix=f"amends-{purpose}-"))
    _reaper.send(f"folder {folder}")
    return folder


def remove_folder(folder: Path) -> None:
    """Remove a folder made by `make_folder`."""
    reaper.remove_folder(str(folder))
    _reaper.send(f"forget {folder}")


def keep_folder(folder: Path) -> None:
    """Keep a folder made by `make_folder` after this process ends, so that it can be inspected."""
    _reaper.send(f"forget {folder}")


_ports_given: deque[int] = deque(maxlen=(PORT_LAST - PORT_FIRST) // 2)
_claims: dict[int, int] = {}  # a file descriptor for each port, oldest first
_ports_lock = threading.RLock()


def free_port() -> int:
    """Return an unused port on 127.0.0.1 that is not among the last 6,000 returned.

    A recently returned port may look free because its server has not bound it yet or is restarting. A program other
    than amends can still take the port first. Raises OSError if no port is found.
    """
    with _ports_lock:
        for _ in range(200):
            port = random.SystemRandom().randrange(PORT_FIRST, PORT_LAST)  # processes may share the global seed
            if port not in _ports_given and claim_port(port):
                _ports_given.append(port)
                return port
    raise OSError(f"no free port on 127.0.0.1 between {PORT_FIRST} and {PORT_LAST}")


def claim_port(port: int) -> bool:
    """Return whether a port is free, and if so keep other amends processes from choosing it while its server starts.

    The lock is the UDP port of the same number, which ends with the process and does not hinder a TCP server. Only the
    last `CLAIMS_MAX` claims are kept.
    """
    with _ports_lock, socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as lock:
        if port not in _claims and can_be_bound(port):
            with contextlib.suppress(OSError):
                lock.bind(("127.0.0.1", port))
                _claims[port] = lock.detach()
        if len(_claims) > CLAIMS_MAX:
            os.close(_claims.pop(next(iter(_claims))))
        return port in _claims and can_be_bound(port)


def can_be_bound(port: int) -> bool:
    with socket.socket(socket.AF_INET, socket.SOCK_STREAM) as probe:
        probe.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        try:
            probe.bind(("127.0.0.1", port))
        except OSError:
            return False
        return True
