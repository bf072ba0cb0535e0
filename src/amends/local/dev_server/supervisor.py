"""Runs the components of `amends up`, and replaces the compensator when the user's code changes.

The old compensator stops before the new code is checked, and none runs while the code is broken. Undos then wait in
their lanes and use no attempts. The old one would use them up: it lacks the handlers of new tools, and its pool
processes import the modules from disk again whenever one is replaced.
"""

from __future__ import annotations

import json
import os
import time
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from typing import Any

import psutil

from amends.common.http_requests import send_request
from amends.kafka.access.connection_check import require_connection
from amends.kafka.errors import KafkaFault
from amends.local.dev_server.feed import Feed
from amends.local.dev_server.installation import Installation
from amends.local.dev_server.ownership import foreign_ledger, remember_processor
from amends.local.dev_server.sources import Sources
from amends.local.dev_server.terminal import StopSignals, say, say_event
from amends.local.servers.readiness import answers
from amends.local.supervision.child_process import free_port
from amends.local.supervision.components import ManagedProcess, ManagedProcesses
from amends.local.supervision.console import start_console
from amends.schemas.topics import DAY_MS

PROCESSOR = "processor"
COMPENSATOR = "compensator"
CONSOLE = "console"
GATEWAY = "gateway"
START_S = 180
DRAIN_NOTE_S = 5
STALLED_AFTER_MS = 500


class ComponentFailedError(Exception):
    """A component or a server has exited, or has not become ready."""

    def __init__(self, name: str, how: str, log_tail: str = "") -> None:
        super().__init__(f"{name} {how}")
        self.name = name
        self.log_tail = log_tail


class Supervisor:
    """The components of one run.

    Every wait prints the feed. It may raise KeyboardInterrupt, ComponentFailedError, or ServerUnavailable if another
    processor serves the ledger on a shared broker.

    Args:
        lanes: The lanes to serve, or none to follow the tools.
    """

    def __init__(
        self,
        installation: Installation,
        processes: ManagedProcesses,
        sources: Sources,
        lanes: Sequence[str],
        feed: Feed,
        signals: StopSignals,
    ) -> None:
        self._installation = installation
        self._processes = processes
        self._sources = sources
        self._lanes = lanes
        self._feed = feed
        self._signals = signals
        self._health_ports: dict[str, str] = {}
        self._unserved: set[str] = set()
        self.running: dict[str, ManagedProcess] = {}
        # An undo's lease already limits how long it runs.
        processes.environment.setdefault("AMENDS_COMPENSATOR__DRAIN_MS", str(DAY_MS))

    def start(self, console_port: int | None) -> None:
        """Start the components afresh, and wait until they are ready. Raises ReadTimedOut if the broker stalls."""
        self._processes.stop()
        self.running.clear()
        try:
            self._start_all(console_port)
        except ComponentFailedError as failed:
            if failed.name in self.running and not self._installation.is_shared:
                require_connection(self._installation.kafka, STALLED_AFTER_MS)
            raise

    def _start_all(self, console_port: int | None) -> None:
        self._start(PROCESSOR)
        self._start_compensator()
        self._rotate_log(GATEWAY)
        self.running[GATEWAY] = self._processes.amends(GATEWAY, GATEWAY)
        if console_port is not None:
            self._rotate_log(CONSOLE)
            database = self._installation.project.data / f"console-{self._installation.identity}.db"
            self.running[CONSOLE], url = start_console(self._processes, console_port, database)
            self._wait_until(CONSOLE, lambda: answers(console_port))
            say(f"Console: {url}")
        self._wait_for_processor()
        self._wait_for_compensator()
        self._wait_until(GATEWAY, lambda: answers(int(self._processes.environment["AMENDS_GATEWAY__PORT"])))

    def watch(self) -> None:
        """Reload after every change, until an exception ends the run."""
        reported = ""
        while True:
            self._pause()
            if changed := self._sources.changed():
                more = f" and {len(changed) - 1} more" if changed[1:] else ""
                say_event(f"changed   {os.path.relpath(changed[0])}{more}")
                problem = self._reload()
                if self._sources.changed():
                    continue
                if problem:
                    is_new = problem != reported
                    say_event(
                        f"error     {problem}\nUndos wait until you save a fix." if is_new else "error     as before"
                    )
                reported = problem

    def stop(self) -> None:
        """Let running undos finish, and stop the components."""
        try:
            with suppress(KafkaFault):
                self._drain_compensator(self._feed.poll, " Press Ctrl-C to interrupt them.")
                self._feed.catch_up()
        finally:
            self._processes.stop()

    def _reload(self) -> str:
        """Replace the compensator. Return why no new one runs, or ""."""
        self._drain_compensator(self._pause)
        self._sources.load(self._pause)
        if self._sources.report.problem:
            return self._sources.report.problem
        try:
            if not set(lanes := self._sources.served_lanes(self._lanes)) <= set(self._installation.kafka.lanes):
                self._installation.add_lanes(lanes)
                self._remove(PROCESSOR).child.stop()  # it reads the list of lanes at startup
                self._start(PROCESSOR)
                self._wait_for_processor()
            self._start_compensator()
            self._wait_for_compensator()
        except KafkaFault as fault:
            return str(fault)
        except ComponentFailedError as failed:
            if failed.name != COMPENSATOR:
                raise
            self._remove(COMPENSATOR).child.stop()
            return f"the {failed}:\n{failed.log_tail}"
        if COMPENSATOR in self.running and not self._sources.changed():
            say_event(f"reloaded  lanes: {', '.join(lanes)}")
        return ""

    def _start_compensator(self) -> None:
        if self._sources.changed():  # `watch` will check the new code first
            return
        lanes = self._sources.served_lanes(self._lanes)
        unserved = set(self._installation.kafka.lanes) - set(lanes)
        if not lanes:
            say("No loaded tool has a Python undo and no connection is configured, so no compensator runs.")
        elif dropped := unserved - self._unserved:
            say(f"Lanes no longer served: {', '.join(sorted(dropped))}. Their undos wait until they are served again.")
        self._unserved = unserved
        if lanes:
            self._start(COMPENSATOR, *self._sources.modules, *(f"--lane={lane}" for lane in lanes))

    def _drain_compensator(self, pause: Callable[[], None], advice: str = "") -> None:
        if COMPENSATOR not in self.running:
            return
        child = self.running[COMPENSATOR].child
        note_at = time.monotonic() + DRAIN_NOTE_S
        child.process.terminate()
        while child.alive and not self._signals.is_repeated:
            pause()
            if time.monotonic() > note_at:
                say(f"Waiting for the compensator to finish its running undos.{advice}")
                note_at = float("inf")
        self._remove(COMPENSATOR).child.kill()

    def _start(self, name: str, *arguments: str) -> None:
        self._rotate_log(name)
        self._processes.environment.update(self._installation.variables())
        variable = f"AMENDS_{name.upper()}__HEALTH_PORT"
        port = self._health_ports[name] = os.environ.get(variable, "").strip().lstrip("0") or str(free_port())
        self.running[name] = self._processes.amends(name, name, *arguments, environment={variable: port})
        if name == PROCESSOR and self._installation.is_shared:
            remember_processor(self._installation.ledger, self.running[name].pid)
            self._installation.project.save()

    def _remove(self, name: str) -> ManagedProcess:
        self._processes.running.remove(self.running[name])
        return self.running.pop(name)

    def _rotate_log(self, name: str) -> None:
        with suppress(FileNotFoundError):
            (self._processes.folder / f"{name}.log").replace(self._processes.folder / f"{name}.previous.log")

    def _wait_for_processor(self) -> None:
        count = self._installation.kafka.partitions
        self._wait_until(PROCESSOR, lambda: len(self._read_health(PROCESSOR).get("partitions", ())) == count)

    def _wait_for_compensator(self) -> None:
        if COMPENSATOR in self.running:  # it opens its port after its checks, when its pool has loaded the modules
            self._wait_until(COMPENSATOR, lambda: bool(self._sources.changed() or self._read_health(COMPENSATOR)))

    def _read_health(self, name: str) -> Mapping[str, Any]:
        try:
            return dict(
                json.loads(send_request(f"http://127.0.0.1:{self._health_ports[name]}/healthz", timeout_s=2).body)
            )
        except (OSError, ValueError):
            return {}

    def _wait_until(self, name: str, is_ready: Callable[[], bool]) -> None:
        give_up_at = time.monotonic() + START_S
        while not is_ready():
            self._pause()
            if time.monotonic() > give_up_at:
                raise ComponentFailedError(name, f"was not ready after {START_S} s", self.running[name].log_tail())

    def _pause(self) -> None:
        self._signals.check()
        self._feed.poll()
        if self._installation.is_shared and (other := self._feed.other_processor):
            raise foreign_ledger(self._installation.kafka, f"is now also served by another processor ({other})")
        servers = self._installation.servers
        for name, server in (("Kafka", servers.kafka), ("Redis", servers.redis)):
            if server.kind != "given" and psutil.Process(server.pid).status() == psutil.STATUS_ZOMBIE:
                raise ComponentFailedError(name, "exited", f"Its own log is in {server.folder}")
        for process in self._processes.dead(self.running.values()):
            if process.name != COMPENSATOR or not self._sources.changed():
                how = f"exited with code {process.child.exit_code}"
                raise ComponentFailedError(process.name, how, process.log_tail())
