"""Starts and kills amends components as subprocesses, for the demo, `amends up` and the kill tests."""

from __future__ import annotations

import os
import signal
import subprocess
import sys
import threading
from collections.abc import Callable, Iterable, Mapping
from dataclasses import dataclass
from pathlib import Path

import psutil

from amends.kafka.admin.topics import create_topics, require_topics
from amends.kafka.settings import KafkaSettings
from amends.local.supervision.child_process import Child
from amends.schemas.topics import TRANSACTIONS

AMENDS = (sys.executable, "-c", "from amends.console.main import main; main()")
PREFIX = "AMENDS_"


def environment(settings: KafkaSettings, redis_url: str) -> dict[str, str]:
    """Return the settings as environment variables for the components."""
    return {
        "AMENDS_KAFKA__BOOTSTRAP_SERVERS": settings.bootstrap_servers,
        "AMENDS_KAFKA__TOPIC_PREFIX": settings.topic_prefix,
        "AMENDS_KAFKA__LANES": ",".join(settings.lanes),
        "AMENDS_KAFKA__PARTITIONS": str(settings.partitions),
        "AMENDS_KAFKA__REPLICATION_FACTOR": str(settings.replication_factor),
        "AMENDS_COMPENSATOR__REDIS_URL": redis_url,
    }


def make_topics(settings: KafkaSettings, engine: str = TRANSACTIONS) -> None:
    """Create the missing topics for the given processor engine. Raises TopicsWrong if a topic is misconfigured."""
    create_topics(settings, engine)
    require_topics(settings, engine=engine)


@dataclass(slots=True)
class ManagedProcess:
    """A named subprocess and its log file."""

    name: str
    child: Child
    log: Path

    @property
    def pid(self) -> int:
        return self.child.pid

    def kill(self) -> None:
        """SIGKILL the process and its children, as when the machine loses power."""
        kill_tree(self.pid)
        self.child.kill()

    def log_tail(self, lines: int = 15) -> str:
        """Return the last lines of the log."""
        return "\n".join(self.log.read_text(encoding="utf-8", errors="replace").splitlines()[-lines:])


class ManagedProcesses:
    """The subprocesses of one run.

    They inherit this process's environment without its `AMENDS_` variables, plus `environment`. Their logs go to
    `folder`, which is also their working directory unless `where` is given.
    """

    def __init__(self, environment: Mapping[str, str], folder: Path, where: Path | None = None) -> None:
        kept = {name: value for name, value in os.environ.items() if not name.startswith(PREFIX)}
        # Let the subprocesses import modules from the current directory.
        path = os.pathsep.join([os.getcwd(), *filter(None, [kept.get("PYTHONPATH")])])
        self.environment = {**kept, **environment, "PYTHONPATH": path, "PYTHONUNBUFFERED": "1"}
        self.folder = folder
        self.where = where or folder
        self.running: list[ManagedProcess] = []

    def amends(self, name: str, *arguments: str, environment: Mapping[str, str] | None = None) -> ManagedProcess:
        """Start `amends ARGUMENTS…`."""
        return self._start(name, [*AMENDS, *arguments], environment or {})

    def python(
        self, name: str, module: str, *arguments: str, on_line: Callable[[str], None] | None = None
    ) -> ManagedProcess:
        """Start `python -m MODULE ARGUMENTS…`; `on_line` is called from a thread with each line it prints."""
        return self._start(name, [sys.executable, "-m", module, *arguments], {}, on_line)

    def stop(self) -> None:
        """Send SIGTERM to all running processes, then kill each one that has not exited after ten seconds."""
        alive = [part for part in self.running if part.child.alive]
        for part in alive:
            part.child.process.send_signal(signal.SIGTERM)
        for part in alive:
            part.child.stop()
        self.running.clear()

    def dead(self, among: Iterable[ManagedProcess]) -> list[ManagedProcess]:
        """Return the processes in `among` that have exited."""
        return [part for part in among if not part.child.alive]

    def _start(
        self,
        name: str,
        command: list[str],
        environment: Mapping[str, str],
        on_line: Callable[[str], None] | None = None,
    ) -> ManagedProcess:
        log = self.folder / f"{name}.log"
        with log.open("ab") as output:
            child = Child(
                command,
                environment={**self.environment, **environment},
                stdout=output if on_line is None else subprocess.PIPE,
                stderr=output,
                folder=self.where,
            )
        if on_line is not None:
            threading.Thread(target=_follow, args=(child, on_line), daemon=True).start()
        part = ManagedProcess(name, child, log)
        self.running.append(part)
        return part


def kill_tree(pid: int) -> None:
    """SIGKILL a process and all its descendants."""
    try:
        processes = [psutil.Process(pid), *psutil.Process(pid).children(recursive=True)]
    except psutil.NoSuchProcess:
        return
    for process in processes:
        try:
            process.kill()
        except psutil.NoSuchProcess:
            continue


def find_port_owner(port: int, among: Iterable[ManagedProcess]) -> ManagedProcess | None:
    """Return the process that owns the local TCP port `port`, directly or through a descendant."""
    for part in among:
        try:
            processes = [psutil.Process(part.pid), *psutil.Process(part.pid).children(recursive=True)]
            if any(c.laddr.port == port for process in processes for c in process.net_connections("tcp") if c.laddr):
                return part
        except psutil.Error:
            continue
    return None


def _follow(child: Child, on_line: Callable[[str], None]) -> None:
    assert child.process.stdout is not None
    with child.process.stdout as lines:
        for line in lines:
            on_line(line.decode(errors="replace").rstrip())
