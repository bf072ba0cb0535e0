"""The processor, compensator and agent processes of a scenario. With `--attach`, only the agents are started here."""

from __future__ import annotations

import functools
from collections import Counter
from collections.abc import Callable, Sequence

from amends.local.errors import ServerUnavailable
from amends.local.scenarios.topic_listener import TopicListener
from amends.local.servers.readiness import answers, wait_for
from amends.local.story.tools import LANES
from amends.local.supervision.child_process import free_port
from amends.local.supervision.components import ManagedProcess, ManagedProcesses

READY_DEADLINE_MS = 30_000
WAIT_DEADLINE_MS = 240_000


class ScenarioProcesses:
    """The processes of one scenario. Code that kills a processor or compensator must remove it from its list."""

    def __init__(self, parts: ManagedProcesses) -> None:
        self._parts = parts
        self.processors: list[ManagedProcess] = []
        self.compensators: list[ManagedProcess] = []
        self.agents: dict[str, ManagedProcess] = {}
        self._health: dict[str, int] = {}
        self._started: Counter[str] = Counter()

    def start_processor(self) -> ManagedProcess:
        self.processors.append(self._start_part("processor", "processor"))
        return self.processors[-1]

    def start_compensator(
        self, module: str = "amends.local.story.tools", lanes: Sequence[str] = LANES
    ) -> ManagedProcess:
        options = [argument for lane in lanes for argument in ("--lane", lane)]
        self.compensators.append(self._start_part("compensator", "compensator", module, *options))
        return self.compensators[-1]

    def _start_part(self, what: str, *arguments: str) -> ManagedProcess:
        port = free_port()
        self._started[what] += 1
        name = f"{what}-{self._started[what]}"
        part = self._parts.amends(name, *arguments, "--health-port", str(port))
        self._health[name] = port
        return part

    def wait_until_ready(self) -> None:
        """Block until every processor and compensator listens on its health port, so that agents need not wait."""
        for part in (*self.processors, *self.compensators):
            ready = functools.partial(answers, self._health[part.name])
            if not wait_for(ready, alive=functools.partial(_runs, part), deadline_ms=READY_DEADLINE_MS):
                raise ServerUnavailable(f"{part.name} did not start:\n{part.log_tail()}")

    def start_agent(self, order: str, method: str, *, mail: bool, on_line: Callable[[str], None]) -> ManagedProcess:
        """Start the agent of one order; `on_line` is called from a thread with each line it prints."""
        arguments = [order, "--payment-method", method, *(["--mail"] if mail else [])]
        agent = self._parts.python(f"agent-{order}", "amends.local.story.agent", *arguments, on_line=on_line)
        self.agents[order] = agent
        return agent

    def order_of(self, part: ManagedProcess) -> str:
        """Return the order that this agent process handles, or "" if the process is not an agent."""
        return next((order for order, agent in self.agents.items() if agent is part), "")

    def require_running(self, listener: TopicListener) -> None:
        """Raise ServerUnavailable if a processor or compensator has exited, or the listener's error if it failed."""
        require_alive([*self.processors, *self.compensators])
        if listener.failure is not None:
            raise listener.failure

    def stop(self) -> None:
        """Stop all running processes."""
        self._parts.stop()


def wait_while_running(ready: Callable[[], bool], running: Sequence[ManagedProcess], failure: str) -> None:
    """Block until `ready` is true. Raises ServerUnavailable if a process exits, or with `failure` at the deadline."""
    if not wait_for(ready, alive=lambda: all(part.child.alive for part in running), deadline_ms=WAIT_DEADLINE_MS):
        require_alive(running)
        raise ServerUnavailable(f"{failure} within {WAIT_DEADLINE_MS // 1000} s")


def wait_for_agent(agent: ManagedProcess, running: Sequence[ManagedProcess]) -> None:
    """Block until the agent has finished. Raises ServerUnavailable if it fails, or if another process exits."""
    wait_while_running(lambda: not agent.child.alive, running, "the agent did not finish")
    if agent.child.exit_code:
        raise ServerUnavailable(f"the agent exited with code {agent.child.exit_code}:\n{agent.log_tail()}")


def require_alive(running: Sequence[ManagedProcess]) -> None:
    """Raise ServerUnavailable, with the end of its log, if one of the processes has exited."""
    for part in running:
        if not part.child.alive:
            raise ServerUnavailable(f"{part.name} exited with code {part.child.exit_code}:\n{part.log_tail()}")


def _runs(part: ManagedProcess) -> bool:
    return part.child.alive
