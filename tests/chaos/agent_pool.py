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
NO_ANSWER = 75
"""How a part ends that finds no brokers when it starts: whoever looks after it starts it again."""


@dataclass
class AgentPool(Components):
    """The components plus agent processes. `agent_reports` holds the last report from each workflow's agent."""

    seed: int = 0
    module: str = "tests.chaos.tools"
    lanes: tuple[str, ...] = LANES
    compensators_wanted: int = 3
    excused: frozenset[int] = frozenset({NO_ANSWER})
    agents: list[ManagedProcess] = field(default_factory=list)
    agent_reports: dict[str, str] = field(default_factory=dict)
    _heard: threading.Lock = field(default_factory=threading.Lock)

    def start(self) -> None:
        super().start()
        for _ in range(PROCESSES_OF_AGENTS):
            self._start_agents()

    def groups(self) -> tuple[list[ManagedProcess], ...]:
        return (*super().groups(), self.agents)

    def dismiss_agents(self) -> list[str]:
        """Tell all agents to end what they do and begin nothing; return who did not end in time, killed."""
        with self._lock:
            agents, self.agents = self.agents, []
        for part in agents:
            part.child.process.send_signal(signal.SIGTERM)
        late = []
        for part in agents:
            try:
                code = part.child.wait(AGENTS_END_MS)
            except subprocess.TimeoutExpired:
                code = None
            if code != 0:
                late.append(f"{part.name} ended with {code}:\n{part.log_tail()}")
                part.kill()
        return late

    def heard(self) -> dict[str, str]:
        """Return what each workflow's agent said last."""
        with self._heard:
            return dict(self.agent_reports)

    def _may_end(self, part: ManagedProcess, code: int | None) -> bool:
        # After a broker fault, the Kafka client can hang in a commit. The watchdog's exit is the remedy for that.
        return super()._may_end(part, code) or (code == EXIT_CODE and COMMIT_HANGS in part.log_tail())

    def _replace(self, part: ManagedProcess) -> None:
        if part.name.startswith("agents"):
            self._start_agents()
        else:
            super()._replace(part)

    def _start_agents(self) -> None:
        self._count += 1
        name = f"agents-{self._count}"
        arguments = (str(self.seed), f"s{self.seed}-a{self._count}", str(AGENTS_EACH))
        part = self.parts.python(name, "tests.chaos.agents", *arguments, on_line=self._hear)
        self.agents.append(part)
        self.told(f"started {name} (pid {part.pid})")

    def _hear(self, line: str) -> None:
        workflow, _, word = line.partition(" ")
        with self._heard:
            self.agent_reports[workflow] = word
