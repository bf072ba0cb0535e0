"""Shrinks a failing run by removing faults and agent actions for as long as the guarantee is still violated."""

from __future__ import annotations

import traceback
from collections.abc import Iterator
from dataclasses import dataclass, fields, replace

from tests.simulation.random_faults import FastRandom, FaultCounter, RandomFaults
from tests.simulation.run import Run, RunResult, Scenario, draw_scenario
from tests.simulation.scripts import Script
from tests.simulation.violation import Violation

from amends.schemas.policy import DEFAULT, Policy

TRIES_MAX = 600
RAISED = -1
"""Takes the place of a guarantee's number if the run itself raised an exception."""
SIMPLIFICATIONS: tuple[dict[str, object], ...] = (
    {"operator_acts": 0.0},
    {"flushes": 0, "registry_reverts": 0},
    {"rebalances": 0},
    {"outages": 0},
    {"late_restarts": 0},
    {"concurrent_writes": 0.0},
    {"skew_ms": 0},
    {"repeated": 0.0},
    {"duplicate": 0.0},
    {"jitter_ms": 0},
    {"slow": 0.0},
    {"faults_max": 0},
)
"""The changes to a mix that shrinking tries. Each turns off one kind of fault."""
BLANK = Script("", (), fails_at_the_end=False)
FAILURE_FIELDS = [field.name for field in fields(Policy) if field.name != "finish_within_ms"]
"""The policy fields that shrinking resets. The default `finish_within_ms` is a day, which is longer than any run."""


@dataclass(slots=True)
class Shrinking:
    """A failing run, and the smallest failing version of it found so far."""

    scenario: Scenario
    state: object  # of the random generator, after the scenario was drawn
    guarantees: frozenset[int]
    left_out: frozenset[int] = frozenset()
    fault_count: int = 0
    tries: int = 0

    def still_fails(self, scenario: Scenario, left_out: frozenset[int]) -> bool:
        """Run a variant, and keep it if it still violates one of the same guarantees."""
        if self.tries >= TRIES_MAX:
            return False
        self.tries += 1
        fault_counter = FaultCounter(left_out)
        result = self._play(scenario, fault_counter, trace=False)
        if not self.guarantees & {each.guarantee for each in result.violations}:
            return False
        self.scenario, self.left_out, self.fault_count = scenario, left_out, fault_counter.count
        return True

    def traced(self) -> RunResult:
        return self._play(self.scenario, FaultCounter(self.left_out), trace=True)

    def _play(self, scenario: Scenario, fault_counter: FaultCounter, *, trace: bool) -> RunResult:
        rng, mix = FastRandom(), replace(scenario.mix)
        rng.setstate(self.state)  # type: ignore[arg-type]
        again = replace(scenario, mix=mix, faults=RandomFaults(mix, rng, fault_counter))
        return _result_of(Run(again, rng, trace=trace))


def _result_of(run: Run) -> RunResult:
    """Play a run. An exception is a failure like any other, so that it is shrunk and shown with its timeline."""
    try:
        return run.play()
    except Exception:
        return RunResult([Violation(RAISED, traceback.format_exc(limit=-8))], run.timeline, run.schedule.events, {})


def shrunk(
    seed: int, *, family: str = "", layers: frozenset[str] | None = None, keeps_a1: bool = True
) -> RunResult | None:
    """Return the result and timeline of a seed's shrunk run, or None if the seed passes."""
    scenario, rng = draw_scenario(seed, family=family, layers=layers, keeps_a1=keeps_a1)
    state = rng.getstate()
    result = _result_of(Run(scenario, rng, trace=False))
    if not result.violations:
        return None
    found = Shrinking(scenario, state, frozenset(each.guarantee for each in result.violations))
    found.still_fails(scenario, frozenset())
    again = True
    while again:
        again = False
        for variant in _simpler(found.scenario):
            if found.still_fails(variant, found.left_out):
                again = True
                break
    _leave_out(found)
    return found.traced()


def _simpler(scenario: Scenario) -> Iterator[Scenario]:
    for number in range(len(scenario.scripts) if len(scenario.scripts) > 1 else 0):
        yield replace(scenario, scripts=scenario.scripts[:number] + scenario.scripts[number + 1 :])
    for number, script in enumerate(scenario.scripts):
        for simpler in _simpler_scripts(script):
            yield replace(scenario, scripts=(*scenario.scripts[:number], simpler, *scenario.scripts[number + 1 :]))
    for simplification in SIMPLIFICATIONS:
        if any(getattr(scenario.mix, name) != value for name, value in simplification.items()):
            yield replace(scenario, mix=replace(scenario.mix, **simplification))  # type: ignore[arg-type]
    if scenario.resumes:
        yield replace(scenario, resumes=0.0)


def _simpler_scripts(script: Script) -> Iterator[Script]:
    count = len(script.tools)
    if count > 1:
        planned_rollbacks = tuple(back for back in script.planned_rollbacks if back.after < count - 1)
        savepoints = frozenset(n for n in script.savepoints if n < count - 1)
        cut = replace(script, tools=script.tools[:-1], planned_rollbacks=planned_rollbacks, savepoints=savepoints)
        yield replace(cut, bases=script.bases[: count - 1], declared=script.declared[: count - 1])
    for back in script.planned_rollbacks:
        yield replace(script, planned_rollbacks=tuple(b for b in script.planned_rollbacks if b is not back))
    for number in script.savepoints:
        if all(back.to != number for back in script.planned_rollbacks):
            yield replace(script, savepoints=script.savepoints - {number})
    if script.thinks_ms:
        yield replace(script, thinks_ms=0)
    for name in ("successors", "deadline_ms", "policy"):
        if getattr(script, name):
            yield replace(script, **{name: getattr(BLANK, name)})
    policy = script.policy or DEFAULT
    for name in FAILURE_FIELDS:
        if getattr(policy, name) != getattr(DEFAULT, name):
            yield replace(script, policy=replace(policy, **{name: getattr(DEFAULT, name)}))
    if any(script.declared):
        yield replace(script, declared=())


def _leave_out(found: Shrinking) -> None:
    """Remove ever smaller ranges of faults. The last go first, because that leaves the run before them unchanged."""
    size = max(1, found.fault_count // 2)
    while True:
        end = found.fault_count
        while end > 0:
            stretch = frozenset(range(max(0, end - size), end)) - found.left_out
            if stretch:
                found.still_fails(found.scenario, found.left_out | stretch)
            end -= size
        if size == 1:
            return
        size //= 2
