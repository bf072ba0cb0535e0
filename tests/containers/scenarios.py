"""Runs the demo scenarios while killing or restarting containers."""

from __future__ import annotations

import re
from collections.abc import Callable, Mapping
from dataclasses import dataclass, field

from tests.containers.project import Project

from amends.local.scenarios.definitions import DEMO_SCENARIOS

HELD = re.compile(r"the compensator at (?P<address>\S+) waits for a response that will never arrive")
FAILS = re.compile(r"^ *[\d.]+ s +agent +.*fails: ")
BEGINS = re.compile(r"started the agent \(pid")
KILLED = re.compile(r"SIGKILL to the agent")

Fault = Callable[[Project, re.Match[str], str], str]
"""Injects a fault and describes it. The last argument names the processors' engine, and is empty for the default."""


def kill(service: str) -> Fault:
    def fault(project: Project, _: re.Match[str], engine: str) -> str:
        victim = service.replace("processor-", f"processor-{engine}-") if engine else service
        project.kill(victim)
        return f"SIGKILL to {victim}"

    return fault


def restart(service: str) -> Fault:
    def fault(project: Project, _: re.Match[str], engine: str) -> str:
        project.compose("restart", service)
        return f"restarted {service}"

    return fault


def kill_waiting_compensator(project: Project, found: re.Match[str], engine: str) -> str:
    service = project.service_at(found["address"])
    project.kill(service)
    return f"SIGKILL to {service}, inside that call"


FAULTS: Mapping[str, tuple[tuple[re.Pattern[str], Fault], ...]] = {
    "killed": ((KILLED, kill("processor-1")), (HELD, kill_waiting_compensator)),
    "clean": ((BEGINS, kill("processor-2")),),
    "failed-call": ((FAILS, restart("kafka")),),
    "remote-down": ((FAILS, restart("redis")),),
    "irreversible": ((FAILS, kill("redis")),),
    "twenty": ((FAILS, kill("processor-1")), (HELD, kill_waiting_compensator)),
}
"""For each scenario, the faults to inject and the lines of its timeline that trigger them."""
assert FAULTS.keys() == DEMO_SCENARIOS.keys(), "every demo scenario needs its faults"


@dataclass(slots=True)
class ScenarioResult:
    """The result of one scenario."""

    exit_code: int = 0
    timeline: str = ""
    faults: list[str] = field(default_factory=list[str])

    def list_problems(self, scenario: str) -> list[str]:
        missing = len(FAULTS[scenario]) - len(self.faults)
        problems = [f"{scenario}: {missing} of its faults were not injected"] if missing else []
        if self.exit_code != 0 or "All is well" not in self.timeline:
            problems.append(f"{scenario} exited with {self.exit_code}:\n{self.timeline}")
        return problems


def play(project: Project, scenario: str, engine: str = "") -> ScenarioResult:
    """Run a scenario in containers, inject its faults and wait for its end. `Fault` explains `engine`."""
    played = ScenarioResult()
    waiting = list(FAULTS[scenario])

    def look(line: str) -> None:
        for fault in list(waiting):
            pattern, inject = fault
            if (found := pattern.search(line)) is not None:
                waiting.remove(fault)
                played.faults.append(inject(project, found, engine))

    played.exit_code, played.timeline = project.follow(
        f"demo-{engine}" if engine else "demo", "--scene", scenario, on_line=look
    )
    return played
