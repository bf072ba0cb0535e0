"""Two processors and two compensators as processes that can be killed, paused, resumed and replaced."""

from __future__ import annotations

import contextlib
import functools
import signal
import threading
import time
from collections.abc import Callable, Iterator
from dataclasses import dataclass, field

import psutil

from amends.local.errors import ServerUnavailable
from amends.local.servers.readiness import answers, wait_for
from amends.local.story.tools import LANES
from amends.local.supervision.child_process import free_port
from amends.local.supervision.components import ManagedProcess, ManagedProcesses

READY_DEADLINE_MS = 90_000
PROCESSORS, COMPENSATORS = 2, 2


@dataclass
class Components:
    """The running components. Thread-safe. `log` receives a log line for everything that happens."""

    parts: ManagedProcesses
    log: Callable[[str], None]
    module: str = "amends.local.story.tools"
    lanes: tuple[str, ...] = LANES
    processors_wanted: int = PROCESSORS
    compensators_wanted: int = COMPENSATORS
    excused: frozenset[int] = frozenset()  # exit codes that do not count as a crash
    processors: list[ManagedProcess] = field(default_factory=list)
    compensators: list[ManagedProcess] = field(default_factory=list)
    frozen: set[str] = field(default_factory=set)
    crashed: list[str] = field(default_factory=list)
    _retired: list[ManagedProcess] = field(default_factory=list)
    _were_frozen: set[str] = field(default_factory=set)
    _count: int = 0
    _lock: threading.RLock = field(default_factory=threading.RLock)
    _timers: list[threading.Timer] = field(default_factory=list)

    def start(self) -> None:
        """Start all and wait until they answer. Raises ServerUnavailable."""
        ports = [self._start_processor() for _ in range(self.processors_wanted)]
        ports += [self._start_compensator() for _ in range(self.compensators_wanted)]
        for component, port in zip((*self.processors, *self.compensators), ports, strict=True):
            ready = functools.partial(answers, port)
            if not wait_for(ready, alive=functools.partial(_runs, component), deadline_ms=READY_DEADLINE_MS):
                raise ServerUnavailable(f"{component.name} did not start:\n{component.log_tail()}")

    def groups(self) -> tuple[list[ManagedProcess], ...]:
        """Return the running processes, grouped by role."""
        return (self.processors, self.compensators)

    def running(self) -> list[ManagedProcess]:
        """Return all running processes."""
        return [component for among in self.groups() for component in among]

    def kill(self, component: ManagedProcess) -> None:
        """SIGKILL a component and start another in its place."""
        with self._lock:
            if not self._leaves(component):
                return
            component.kill()
            self.log(f"SIGKILL to {component.name}")
            self._replace(component)

    def retire(self, component: ManagedProcess) -> None:
        """SIGTERM a component, as when a new release is rolled out; another is started in its place at once."""
        with self._lock:
            if component.name in self.frozen or not self._leaves(component):
                return
            component.child.process.send_signal(signal.SIGTERM)
            self.log(f"SIGTERM to {component.name}")
            self._retired.append(component)
            self._replace(component)

    def kill_processor(self, chance: int) -> None:
        with self._lock:
            self.kill(self.processors[chance % len(self.processors)])

    def freeze_processor(self, chance: int, for_ms: int) -> None:
        with self._lock:
            self.freeze(self.processors[chance % len(self.processors)], for_ms)

    def freeze(self, component: ManagedProcess, for_ms: int) -> None:
        """SIGSTOP a component with its children; it is woken `for_ms` later, from a thread."""
        with self._lock:
            if component.name in self.frozen or not component.child.alive:
                return
            self.frozen.add(component.name)
            self._were_frozen.add(component.name)
            signal_tree(component.pid, signal.SIGSTOP)
            self.log(f"SIGSTOP to {component.name}, for {for_ms / 1000:.0f} s")
            timer = threading.Timer(for_ms / 1000, self._wake, (component,))
            timer.daemon = True
            self._timers.append(timer)
            timer.start()

    def look(self) -> None:
        """Replace the processes that have exited, and record crashes."""
        with self._lock:
            for component in self.parts.dead(self.running()):
                code = component.child.exit_code
                thawed = "after it was frozen" if component.name in self._were_frozen else "NEVER FROZEN"
                self.log(f"{component.name} ended by itself with {code} ({thawed})")
                if component.name not in self._were_frozen and not self._may_end(component, code):
                    self.crashed.append(f"{component.name} ended by itself with {code}:\n{component.log_tail()}")
                    self.log(f"the end of its log: {component.log_tail(3)}")
                self._leaves(component)
                self._replace(component)
            for component in self.parts.dead(self._retired):
                self._retired.remove(component)
                code = component.child.exit_code
                unheard = code == -signal.SIGTERM  # it was still starting; a running component exits with 0
                if code != 0 and not unheard and not self._may_end(component, code):
                    self.crashed.append(f"{component.name} exited with {code} after SIGTERM:\n{component.log_tail()}")

    def _may_end(self, component: ManagedProcess, code: int | None) -> bool:
        """Whether this exit does not count as a crash."""
        return code in self.excused

    def stop(self) -> None:
        """Resume the paused processes, and stop all processes."""
        for timer in self._timers:
            timer.cancel()
        with self._lock:
            for component in self.running():
                if component.name in self.frozen:
                    self._wake(component)
        self.parts.stop()

    def await_awake(self) -> None:
        """Block until no process is paused."""
        while True:
            with self._lock:
                if not self.frozen:
                    return
            time.sleep(0.1)

    def _wake(self, component: ManagedProcess) -> None:
        with self._lock:
            self.frozen.discard(component.name)
            signal_tree(component.pid, signal.SIGCONT)
            self.log(f"SIGCONT to {component.name}")

    def _leaves(self, component: ManagedProcess) -> bool:
        """Take a component off the list; return whether it was on one."""
        for among in self.groups():
            if component in among:
                among.remove(component)
                self.frozen.discard(component.name)
                return True
        return False

    def _replace(self, component: ManagedProcess) -> None:
        if component.name.startswith("processor"):
            self._start_processor()
        else:
            self._start_compensator()

    def _start_processor(self) -> int:
        return self._start_component("processor", self.processors)

    def _start_compensator(self) -> int:
        lanes = [argument for lane in self.lanes for argument in ("--lane", lane)]
        return self._start_component("compensator", self.compensators, self.module, *lanes)

    def _start_component(self, what: str, among: list[ManagedProcess], *arguments: str) -> int:
        self._count += 1
        port = free_port()
        component = self._launch(f"{what}-{self._count}", what, *arguments, "--health-port", str(port))
        among.append(component)
        self.log(f"started {component.name} (pid {component.pid})")
        return port

    def _launch(self, name: str, what: str, *arguments: str) -> ManagedProcess:
        return self.parts.amends(name, what, *arguments)


def signal_tree(pid: int, number: signal.Signals) -> None:
    """Send a signal to a process and all its descendants."""
    for process in _process_tree(pid):
        with contextlib.suppress(psutil.NoSuchProcess):
            process.send_signal(number)


def _process_tree(pid: int) -> Iterator[psutil.Process]:
    with contextlib.suppress(psutil.NoSuchProcess):
        process = psutil.Process(pid)
        yield from [process, *process.children(recursive=True)]


def _runs(component: ManagedProcess) -> bool:
    return component.child.alive
