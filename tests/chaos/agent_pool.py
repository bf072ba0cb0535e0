"""The processes of a chaos run: two processors, three compensators, and thirty agents at five per process."""

from __future__ import annotations

import signal
import subprocess
import threading
from dataclasses import dataclass, field

from tests.chaos.tools import LANES
from tests.killing.components import Components

from amends.local.supervision.components import ManagedProcess
from amends.processors.runtime.watchdog import COMMIT_HANGS, EXIT_CODE

PROCESSES_OF_AGENTS, AGENTS_EACH = 6, 5
AGENTS_END_MS = 90_000
GRACE_MS = 90_000
"""Workflows are evicted before memory is measured, so the check sees a leak and not the filling of the grace period."""
NO_BROKER = 75
"""The exit code of a component that finds no broker at startup. Its supervisor restarts it."""


@dataclass
class AgentPool(Components):
    """The components plus agent processes. `agent_reports` holds the last report from each workflow's agent."""

    seed: int = 0
    module: str = "tests.chaos.tools"
    lanes: tuple[str, ...] = LANES
    compensators_wanted: int = 3
    excused: frozenset[int] = frozenset({NO_BROKER})
    agents: list[ManagedProcess] = field(default_factory=list)
    agent_reports: dict[str, str] = field(default_factory=dict)
    _reports_lock: threading.Lock = field(default_factory=threading.Lock)

    def start(self) -> None:
        super().start()
        for _ in range(PROCESSES_OF_AGENTS):
            self._start_agents()

    def groups(self) -> tuple[list[ManagedProcess], ...]:
        return (*super().groups(), self.agents)

    def dismiss_agents(self) -> list[str]:
        """Ask all agents to finish. Kill those that do not exit cleanly in time, and return a message for each."""
        with self._lock:
            agents, self.agents = self.agents, []
        for component in agents:
            component.child.process.send_signal(signal.SIGTERM)
        late = []
        for component in agents:
            try:
                code = component.child.wait(AGENTS_END_MS)
            except subprocess.TimeoutExpired:
                code = None
            if code != 0:
                late.append(f"{component.name} ended with {code}:\n{component.log_tail()}")
                component.kill()
        return late

    def last_reports(self) -> dict[str, str]:
        """Return the last report of each workflow's agent."""
        with self._reports_lock:
            return dict(self.agent_reports)

    def _launch(self, name: str, what: str, *arguments: str) -> ManagedProcess:
        if what == "processor":
            return self.parts.python(name, "bench.short_grace", str(GRACE_MS), *arguments)
        return super()._launch(name, what, *arguments)

    def _may_end(self, component: ManagedProcess, code: int | None) -> bool:
        # After a broker fault, the Kafka client can hang in a commit. The watchdog's exit is the remedy for that.
        return super()._may_end(component, code) or (code == EXIT_CODE and COMMIT_HANGS in component.log_tail())

    def _replace(self, component: ManagedProcess) -> None:
        if component.name.startswith("agents"):
            self._start_agents()
        else:
            super()._replace(component)

    def _start_agents(self) -> None:
        self._count += 1
        name = f"agents-{self._count}"
        arguments = (str(self.seed), f"s{self.seed}-a{self._count}", str(AGENTS_EACH))
        component = self.parts.python(name, "tests.chaos.agents", *arguments, on_line=self._record_report)
        self.agents.append(component)
        self.log(f"started {name} (pid {component.pid})")

    def _record_report(self, line: str) -> None:
        workflow, _, word = line.partition(" ")
        with self._reports_lock:
            self.agent_reports[workflow] = word
