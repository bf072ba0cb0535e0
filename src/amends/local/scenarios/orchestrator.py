"""Runs one scenario: starts the components and agents, kills processes, waits for the end and checks the result."""

from __future__ import annotations

import functools
import time
from collections.abc import Mapping
from dataclasses import dataclass, field
from typing import Any

from amends.kafka.settings import KafkaSettings
from amends.local.scenarios.definitions import BY_NAME, SERVICES, AgentExit, AgentOutcome, DemoScenario, RemoteCall
from amends.local.scenarios.event_text import Line, Narrator
from amends.local.scenarios.processes import ScenarioProcesses
from amends.local.scenarios.services import DemoServices, payment_method
from amends.local.scenarios.timeline import Timeline
from amends.local.scenarios.topic_listener import TopicListener
from amends.local.story.agent import FAILED, GAVE_UP
from amends.local.story.audit import ExpectedState, Kind, ServiceEffect, audit_effects
from amends.local.supervision.components import ManagedProcesses, find_port_owner
from amends.schemas.commands import IncidentState, Phase

LOOK_EVERY_S = 0.05
COMPENSATORS = 2
ENDS = {0: AgentExit.DONE, FAILED: AgentExit.FAILED, GAVE_UP: AgentExit.GAVE_UP}


@dataclass(slots=True)
class ScenarioResult:
    """A scenario's result: the problems found, and the services' effects before and after compensation."""

    problems: list[str] = field(default_factory=list)
    before: list[ServiceEffect] = field(default_factory=list)
    after: list[ServiceEffect] = field(default_factory=list)
    narrator: Narrator = field(default_factory=Narrator)


class ScenarioRun:
    """One run of a scenario. If `attached`, the processors and compensators run elsewhere and may be shared."""

    def __init__(
        self,
        scenario: DemoScenario,
        settings: KafkaSettings,
        services: DemoServices,
        parts: ManagedProcesses,
        timeline: Timeline,
        run_id: str,
        *,
        attached: bool = False,
    ) -> None:
        self.attached = attached
        self.scenario = scenario
        self.services = services
        self.processes = ScenarioProcesses(parts)
        self.timeline = timeline
        self.orders = [f"order-{run_id}-{number + 1}" for number in range(scenario.orders)]
        self.listener = TopicListener(settings, self._print_line, among=frozenset(self.orders) if attached else None)
        self.agent_outcomes: dict[str, AgentOutcome] = {}
        self.handled: set[tuple[str, int]] = set()
        self.agents_began_s = 0.0
        self.processor_kills_ms = [] if attached else list(scenario.processor_kills_ms)
        # An external supervisor restarts attached components, which can take longer.
        self.deadline_ms = scenario.deadline_ms * (2 if attached else 1)
        self.ending = ScenarioResult()

    def run(self) -> ScenarioResult:
        try:
            self._start()
            self._watch()
        finally:
            self._let_all_go()
            self.processes.stop()
            self.listener.stop()
        self.ending.narrator = self.listener.ask(lambda narrator: narrator)
        self.ending.after = self._world()
        self.ending.problems += audit_effects(self.ending.after, self._expected_effects()) + self._incident_problems()
        return self.ending

    # --- startup ------------------------------------------------------------------------------------------------------

    def _start(self) -> None:
        for fault in self.scenario.faults:
            self.services.set_fault(self._base(fault.service), fault.call, fault.fault, fault.times)
        self.listener.start()
        if not self.attached:
            self._start_parts()
        method = payment_method(self.services)
        self.agents_began_s = time.monotonic()
        for order in self.orders:
            says = functools.partial(self.timeline.say, "agent", workflow_id=order)
            agent = self.processes.start_agent(order, method, mail=self.scenario.mail, on_line=says)
            self.timeline.say("demo", f"started the agent (pid {agent.pid})", order)

    def _start_parts(self) -> None:
        self.processes.start_processor()
        for _ in range(COMPENSATORS):
            self.processes.start_compensator()
        running = ", ".join(
            f"{part.name} (pid {part.pid})" for part in (*self.processes.processors, *self.processes.compensators)
        )
        self.timeline.say("demo", f"started {running}")
        self.processes.wait_until_ready()

    # --- while the scenario runs -------------------------------------------------------------------------------------

    def _watch(self) -> None:
        """Inject the kills, and wait until all agents have ended and the result is as expected or time runs out."""
        end = time.monotonic() + self.deadline_ms / 1000
        while time.monotonic() < end:
            self._kill_held_callers()
            self._kill_processors()
            self._look_at_agents()
            self.processes.require_running(self.listener)
            if len(self.agent_outcomes) == len(self.orders) and self._is_over():
                return
            time.sleep(LOOK_EVERY_S)
        settled = self.listener.ask(lambda narrator: {order for order in self.orders if self._settled(order, narrator)})
        waiting = ", ".join(order for order in self.orders if order not in settled) or "none"
        self.ending.problems.append(f"not finished after {self.deadline_ms / 1000:.0f} s; unfinished orders: {waiting}")

    def _is_over(self) -> bool:
        if not self.ending.before:
            self.ending.before = self._world()
        settled = self.listener.ask(lambda narrator: all(self._settled(order, narrator) for order in self.orders))
        return settled and not audit_effects(self._world(), self._expected_effects()) and not self._incident_problems()

    def _settled(self, order: str, narrator: Narrator) -> bool:
        """Return whether an order's workflow is closed, has an open incident, or never started."""
        fate = self.agent_outcomes.get(order)
        never_began = fate is not None and fate.ended is AgentExit.GAVE_UP and narrator.phase(order) is Phase.NONE
        return never_began or narrator.settled(order)

    def _kill_held_callers(self) -> None:
        """Kill each process that is waiting in a hanging call. The service keeps holding the call."""
        for service in SERVICES:
            for held in self.services.held(self._base(service)):
                connection = (service, int(held["peer_port"]))
                if connection not in self.handled and self._handled(held):
                    self.handled.add(connection)

    def _handled(self, held: Mapping[str, Any]) -> bool:
        """Kill the caller of a held call, or only report it if it runs elsewhere. Return whether it was handled."""
        call = BY_NAME[held["call"]]
        if self._kill_caller(int(held["peer_port"]), call, held["fault"]):
            return True
        if not (self.attached and call.undoes):
            return False
        self.timeline.say("service", call.describe_hang(held["fault"]))
        self.timeline.say("demo", f"the compensator at {held['peer_host']} waits for a response that will never arrive")
        return True

    def _kill_caller(self, port: int, call: RemoteCall, fault: str) -> bool:
        caller = find_port_owner(port, [*self.processes.agents.values(), *self.processes.compensators])
        if caller is None:
            return False
        order = self.processes.order_of(caller)
        self.timeline.say("service", call.describe_hang(fault), order)
        caller.kill()
        if order:
            self.agent_outcomes[order] = AgentOutcome(AgentExit.KILLED, call, fault)
            self.timeline.say("demo", f"SIGKILL to the agent (pid {caller.pid}) during that call", order)
            if len(self.orders) == 1:
                self.ending.before = self._world()
            return True
        self.processes.compensators.remove(caller)
        self.timeline.say("demo", f"SIGKILL to {caller.name} (pid {caller.pid}) during that call")
        if self.scenario.restarts:
            another = self.processes.start_compensator()
            self.timeline.say("demo", f"started {another.name} (pid {another.pid})")
        return True

    def _kill_processors(self) -> None:
        since_ms = (time.monotonic() - self.agents_began_s) * 1000
        while self.processor_kills_ms and self.processor_kills_ms[0] <= since_ms:
            self.processor_kills_ms.pop(0)
            victim = self.processes.processors.pop()
            victim.kill()
            another = self.processes.start_processor()
            message = f"SIGKILL to {victim.name} (pid {victim.pid}); started {another.name} (pid {another.pid})"
            self.timeline.say("demo", message)

    def _look_at_agents(self) -> None:
        for order, agent in self.processes.agents.items():
            code = agent.child.exit_code
            if order in self.agent_outcomes or code is None:
                continue
            self.agent_outcomes[order] = AgentOutcome(ENDS.get(code, AgentExit.FAILED))
            # With many orders, some agents may give up, and their effects are still checked. If the only agent gives
            # up, the demo has shown nothing.
            if code not in ENDS or (code == GAVE_UP and len(self.orders) == 1):
                self.ending.problems.append(f"the agent of {order} exited with code {code}:\n{agent.log_tail()}")

    def _print_line(self, line: Line) -> None:
        self.timeline.say(line.who, line.what, line.workflow_id)

    # --- checking the result ------------------------------------------------------------------------------------------

    def _expected_effects(self) -> dict[str, Mapping[Kind, ExpectedState]]:
        return {
            order: self.scenario.expected(self.agent_outcomes.get(order, AgentOutcome(AgentExit.FAILED)))
            for order in self.orders
        }

    def _incident_problems(self) -> list[str]:
        """Return how the incidents and dead letters differ from those that the scenario expects."""
        incidents, letters = self.listener.ask(lambda n: (list(n.incidents.values()), len(n.dead_letters)))
        wrong = []
        if len(incidents) < self.scenario.incidents_min:
            wrong.append("missing: an incident")
        if letters < self.scenario.dead_letters_min:
            wrong.append("missing: a dead letter")
        if self.scenario.incidents_min == 0:
            wrong += [f"unexpected incident: {i.summary}" for i in incidents if i.state is IncidentState.OPEN]
        return wrong

    def _let_all_go(self) -> None:
        for service in SERVICES:
            if self.attached:  # a fault that was never triggered must not affect the next run
                self.services.clear_faults(self._base(service))
            self.services.let_go(self._base(service))

    def _world(self) -> list[ServiceEffect]:
        """Return the services' effects. If the services are shared, return only those of this run's orders."""
        things = self.services.world()
        return [thing for thing in things if thing.order in self.orders] if self.attached else things

    def _base(self, service: str) -> str:
        return str(getattr(self.services.addresses, service))
