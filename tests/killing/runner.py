"""Executes concurrent runs on shared topics, components and services, and checks each against the services' state."""

from __future__ import annotations

import contextlib
import signal
import threading
import time
import uuid
from collections.abc import Iterator
from dataclasses import dataclass, field
from pathlib import Path

import redis
from tests.killing.components import Components, signal_tree
from tests.killing.external_services import FaultProxies, fault_proxies
from tests.killing.fault_proxy import pause
from tests.killing.kill_plans import FROZEN_MS, Act, AgentExit, Plan, Strike, allowed
from tests.killing.late_calls import LateCallListener

from amends.kafka.settings import KafkaSettings
from amends.local.scenarios.event_text import CLOSED, Line
from amends.local.scenarios.services import DemoServices, demo_services, payment_method
from amends.local.servers.provision import Servers
from amends.local.story.agent import FAILED as REFUSED_EXIT
from amends.local.story.audit import ServiceEffect, audit_effects
from amends.local.story.tools import LANES
from amends.local.supervision.components import (
    ManagedProcess,
    ManagedProcesses,
    environment,
    find_port_owner,
    make_topics,
)
from amends.schemas.topics import TRANSACTIONS

AGENT_DEADLINE_S = 120.0
CLOSED_DEADLINE_S = 150.0
LOOK_EVERY_S = 0.1
ENGINE = "AMENDS_PROCESSOR__ENGINE"
PATIENCE = {"AMENDS_PRODUCER__STANDING_WITHIN_MS": "60000", "AMENDS_PRODUCER__CONFIRM_WITHIN_MS": "60000"}


@dataclass
class Run:
    """One run. `lines` is its timeline."""

    plan: Plan
    order: str
    begun_s: float = field(default_factory=time.monotonic)
    took_s: float = 0.0
    agent: ManagedProcess | None = None
    agent_exit: AgentExit | None = None
    phase: str = ""
    killed: bool = False
    problems: list[str] = field(default_factory=list)
    lines: list[str] = field(default_factory=list)


class KillRunner:
    """Executes runs. Created by `kill_runner`; `play` may be called from several threads at once."""

    def __init__(
        self,
        settings: KafkaSettings,
        redis_url: str,
        outside: DemoServices,
        parts: ManagedProcesses,
        method: str,
        proxies: FaultProxies,
        stage: Components | None = None,
    ) -> None:
        self.settings = settings
        self.outside = outside
        self.method = method
        self.parts = parts
        self.runs: dict[str, Run] = {}
        self.stage = stage or Components(parts, self._log)
        self.stage.log = self._log
        self.listener = LateCallListener(settings, self._heard)
        self.orders = proxies.orders
        self.orders.hit = self._hit
        self.lines: list[str] = []
        self._registry = redis.Redis.from_url(redis_url)
        self._begun_s = time.monotonic()
        self._tag = uuid.uuid4().hex[:4]
        self._done = threading.Event()
        self._watcher = threading.Thread(target=self._watch, daemon=True)

    def start(self) -> None:
        self.listener.start()
        self.stage.start()
        self._watcher.start()

    def stop(self) -> None:
        self._done.set()
        if self._watcher.is_alive():
            self._watcher.join(10)
        self.stage.stop()
        self.listener.stop()

    def play(self, plan: Plan) -> Run:
        """Execute one run to its end, and check it."""
        run = Run(plan, f"order-{plan.seed}-{self._tag}")
        self.runs[run.order] = run
        self.orders.add(run.order, plan)
        arguments = [run.order, "--payment-method", self.method]
        run.agent = self.parts_of(run).python(
            f"agent-{run.order}", "amends.local.story.agent", *arguments, on_line=lambda line: self._log(line, run)
        )
        run.agent_exit = self._await_agent(run, run.agent)
        self._await_closed(run)
        self.judge(run, self.outside.world())
        run.took_s = time.monotonic() - run.begun_s
        return run

    def parts_of(self, run: Run) -> ManagedProcesses:
        """Return the process group in which to start a run's agent."""
        return self.parts

    def judge(self, run: Run, world: list[ServiceEffect]) -> None:
        """Add wrong effects, false reports and unnecessary incidents to the run's problems."""
        assert run.agent_exit is not None
        things = [thing for thing in world if thing.order == run.order]
        verdicts = [audit_effects(things, {run.order: wanted}) for wanted in allowed(run.plan, run.agent_exit)]
        run.problems += [problem for problem in min(verdicts, key=len) if problem not in run.problems]
        if run.agent_exit is AgentExit.SUCCEEDED and run.phase not in ("", "SUCCEEDED", "FINISHING"):
            run.problems.append(f"the agent was told of a success, and the workflow is {run.phase}")
        for incident in self.listener.ask(lambda narrator: narrator.open_incidents(run.order)):
            problem = f"unnecessary incident: {incident.summary}"
            run.problems += [problem] if problem not in run.problems else []

    def fired(self) -> tuple[int, int]:
        """Return how many faults fired, and how many were planned."""
        planned = sum(len(run.plan.strikes) for run in self.runs.values())
        return planned - sum(len(self.orders.left(order)) for order in self.runs), planned

    def orphan_effects(self) -> list[ServiceEffect]:
        """Return the effects that belong to no order."""
        return [thing for thing in self.outside.world() if thing.order not in self.runs]

    def _await_agent(self, run: Run, agent: ManagedProcess) -> AgentExit:
        end = time.monotonic() + AGENT_DEADLINE_S
        while (code := agent.child.exit_code) is None:
            if time.monotonic() > end:
                run.problems.append(f"the agent did not end within {AGENT_DEADLINE_S:.0f} s")
                agent.kill()
            time.sleep(LOOK_EVERY_S)
        if run.killed:
            return AgentExit.KILLED
        time.sleep(LOOK_EVERY_S)  # its last line comes through a thread
        if code == REFUSED_EXIT:
            return AgentExit.REFUSED
        if code != 0:
            self._log(f"the agent ended with {code}", run)
            return AgentExit.FAILED
        return AgentExit.SUCCEEDED if any("finishes: Succeeded" in line for line in run.lines) else AgentExit.UNCERTAIN

    def _await_closed(self, run: Run) -> None:
        end = time.monotonic() + CLOSED_DEADLINE_S
        while time.monotonic() < end:
            phase = self.listener.ask(lambda narrator: narrator.phase(run.order))
            incidents = self.listener.ask(lambda narrator: narrator.open_incidents(run.order))
            run.phase = str(phase.value)
            is_closed = phase in CLOSED and not self._will_reopen(run)
            if is_closed or (incidents and not is_closed and self._stands_still(run)):
                return
            if self.listener.failure is not None:
                raise self.listener.failure
            time.sleep(LOOK_EVERY_S)
        run.problems.append(f"not closed after {CLOSED_DEADLINE_S:.0f} s: {run.phase}")

    def _will_reopen(self, run: Run) -> bool:
        """Whether an agent that woke after its rollback has made effects that the processor has yet to read."""
        if not self.listener.has_late_call(run.order):
            return False
        return any(thing.order == run.order and thing.is_in_effect for thing in self.outside.world())

    def _stands_still(self, run: Run) -> bool:
        """Whether half the deadline has passed. Until then, a late event may still close an incident."""
        return time.monotonic() - run.begun_s > CLOSED_DEADLINE_S / 2

    # --- strikes ------------------------------------------------------------------------------------------------------

    def _hit(self, order: str, strike: Strike, port: int) -> bool:
        run = self.runs[order]
        pause(strike)
        self._log(f"STRIKE: {strike}", run)
        match strike.act:
            case Act.FLUSH_REGISTRY:
                self._registry.flushall()
            case Act.KILL_PROCESSOR:
                self.stage.kill_processor(run.plan.seed)
            case Act.FREEZE_PROCESSOR:
                self.stage.freeze_processor(run.plan.seed, FROZEN_MS)
            case Act.KILL_CALLER:
                return self._kill_caller(run, strike, port)
            case Act.FREEZE_CALLER:
                return self._freeze_caller(run, strike, port)
        return False

    def _kill_caller(self, run: Run, strike: Strike, port: int) -> bool:
        if not strike.call.undoes:
            assert run.agent is not None
            run.killed = run.agent.child.alive
            run.agent.kill()
            return True
        component = self._compensator(run, port)
        if component is not None:
            self._log(f"target: {component.name}", run)
            self.stage.kill(component)
        return True

    def _freeze_caller(self, run: Run, strike: Strike, port: int) -> bool:
        if not strike.call.undoes:
            assert run.agent is not None
            pid = run.agent.pid
            signal_tree(pid, signal.SIGSTOP)
            threading.Timer(FROZEN_MS / 1000, signal_tree, (pid, signal.SIGCONT)).start()
            return False
        component = self._compensator(run, port)
        if component is not None:
            self._log(f"target: {component.name}", run)
            self.stage.freeze(component, FROZEN_MS)
        return component is None

    def _compensator(self, run: Run, port: int) -> ManagedProcess | None:
        """Return the compensator that calls from this port, or None if it has gone.

        In that case, do not forward its call. The search may have delayed it for longer than assumption A1 allows, so
        it could land after the next attempt.
        """
        found = find_port_owner(port, list(self.stage.compensators))
        if found is None:
            self._log("its caller is gone already", run)
        return found

    # --- the timeline -------------------------------------------------------------------------------------------------

    def _watch(self) -> None:
        while not self._done.wait(0.2):
            self.stage.look()

    def _heard(self, line: Line) -> None:
        run = self.runs.get(line.workflow_id)
        self._log(f"{line.who:12} {line.what}", run)

    def _log(self, what: str, run: Run | None = None) -> None:
        line = f"{time.monotonic() - self._begun_s:8.2f} s  {what}"
        if run is not None:
            run.lines.append(line)
        self.lines.append(f"{line}  [{run.order}]" if run is not None else line)


@contextlib.contextmanager
def kill_runner(servers: Servers, folder: Path, engine: str = TRANSACTIONS) -> Iterator[KillRunner]:
    """Provide topics, services and components during the block, with logs in `folder`. Raises ServerUnavailable."""
    settings = KafkaSettings(
        bootstrap_servers=servers.kafka.bootstrap_servers,
        topic_prefix=f"amends-killing-{uuid.uuid4().hex[:8]}",
        lanes=LANES,
        partitions=8,
        replication_factor=1,
    )
    with demo_services() as outside, fault_proxies(outside) as passed:
        make_topics(settings, engine)
        variables = {**environment(settings, servers.redis.url), **passed.environment, **PATIENCE, ENGINE: engine}
        parts = ManagedProcesses(variables, folder)
        played = KillRunner(settings, servers.redis.url, outside, parts, payment_method(outside), passed)
        try:
            played.start()
            yield played
        finally:
            played.stop()
