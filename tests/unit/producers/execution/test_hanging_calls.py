"""A long call keeps its lease while it runs, but a call that hangs indefinitely still times out."""

from __future__ import annotations

import dataclasses

import pytest
from tests.support.flow_driver import CONFIG
from tests.support.partition_ledger import Ledger, contract_of

from amends.producers.execution import clock
from amends.producers.execution.scope import Scope
from amends.producers.flows.lifecycle import Opening
from amends.producers.model.effects import Acknowledged, StatusView
from amends.producers.testing import MemoryLedger
from amends.schemas.commands import Phase
from amends.schemas.facts import StepEvent, StepStatus

LEASE_MS = 900
CALL_MAX_MS = 60_000


class Process:
    def __init__(self) -> None:
        self.ledger = MemoryLedger()

    def next_name(self, within: str) -> str:
        return "a-1"

    def hurry(self, lease_ms: int) -> None:
        pass


@pytest.fixture
def scope() -> Scope:
    return running()


def running() -> Scope:
    """A scope of which the ledger has a STARTED, and no call yet."""
    scope = Scope(Opening(dataclasses.replace(CONFIG, call_max_ms=CALL_MAX_MS), "i"), Process())
    scope.status.started_offset, scope.heartbeats.alive = 7, True
    scope.status.latest = StatusView(7, 0, Phase.RUNNING)
    return scope


def begun(scope: Scope, attempt: str = "a-1", lease_ms: int = LEASE_MS) -> int:
    step = StepEvent("order-1", "s", attempt, 0, StepStatus.STARTED, "t", lease_ms=lease_ms)
    scope.events.outgoing(step)
    assert isinstance(scope.events.written(step, Acknowledged(1)), Acknowledged)
    return scope.heartbeats.attempts[attempt].beat_at_ms


def beats(scope: Scope, now_ms: int) -> list[str]:
    return [
        f"{event.attempt if isinstance(event, StepEvent) else 'agent'}" for event in scope.heartbeats.due(now_ms, 0)
    ]


def test_heartbeats_of_a_long_call_and_its_agent_stop_once_the_call_hangs(scope: Scope) -> None:
    at_ms = begun(scope)
    for passed_ms in range(300, CALL_MAX_MS, 300):
        assert beats(scope, at_ms + passed_ms) == ["a-1"]
    for passed_ms in range(CALL_MAX_MS, CALL_MAX_MS + 60_000, 300):
        assert beats(scope, at_ms + passed_ms) == []


def test_other_calls_of_a_workflow_with_one_that_hangs_go_on(scope: Scope) -> None:
    at_ms = begun(scope)
    begun(scope, "a-2", lease_ms=2 * CALL_MAX_MS)  # a lease of its own that is longer
    assert beats(scope, at_ms + CALL_MAX_MS + 1_000) == ["a-2"]


def test_a_call_that_ends_after_all_gives_its_agent_back_its_heartbeat(scope: Scope) -> None:
    at_ms = begun(scope)
    assert beats(scope, at_ms + CALL_MAX_MS) == []
    scope.events.outgoing(StepEvent("order-1", "s", "a-1", 0, StepStatus.SUCCEEDED, "t"))
    assert beats(scope, clock.elapsed_ms() + CONFIG.lease_ms) == ["agent"]


def test_a_call_that_was_given_more_time_does_not_hang_before_it(scope: Scope) -> None:
    at_ms = begun(scope)
    scope.heartbeats.may_take("a-1", 2 * CALL_MAX_MS)
    assert beats(scope, at_ms + CALL_MAX_MS + 1_000) == ["a-1"]
    assert beats(scope, at_ms + 2 * CALL_MAX_MS + 1_000) == []


@pytest.mark.failure_case("C4")
def test_a_workflow_with_a_hanging_call_is_rolled_back_and_the_call_is_unknown() -> None:
    ledger = Ledger()
    ledger.start()
    ledger.started("t", contract_of("t", probe=True), lease_ms=LEASE_MS)
    for _ in range(20):
        ledger.wait(300)
        ledger.append(StepEvent("w", "t", "p1", 0, StepStatus.HEARTBEAT, "t"))
    assert ledger.phase == "RUNNING"
    assert ledger.step("t").attempts[0].state == "open"
    ledger.wait(90_000, step_ms=500)
    assert ledger.phase == "TURNED"
    assert ledger.step("t").attempts[0].state == "unknown"
    assert ledger.probes()


def test_the_heartbeats_of_a_call_renew_the_lease_of_its_agent_too() -> None:
    ledger = Ledger()
    ledger.start(lease_ms=2_000)
    ledger.started("t", contract_of("t"), lease_ms=LEASE_MS)
    for _ in range(40):
        ledger.wait(300)
        ledger.append(StepEvent("w", "t", "p1", 0, StepStatus.HEARTBEAT, "t"))
    assert ledger.phase == "RUNNING"


@pytest.mark.parametrize("another_gets_on", [False, True])
def test_a_parent_whose_children_all_hang_is_silent_too(scope: Scope, another_gets_on: bool) -> None:
    child = running()
    scope.adopt(child)
    if another_gets_on:
        scope.adopt(running())
    at_ms = begun(child)
    assert beats(scope, at_ms + CALL_MAX_MS - 1) == ["agent"]
    assert beats(scope, at_ms + 2 * CALL_MAX_MS) == (["agent"] if another_gets_on else [])


def test_a_parent_that_works_on_beside_a_child_that_hangs_is_alive(
    scope: Scope, monkeypatch: pytest.MonkeyPatch
) -> None:
    child = running()
    scope.adopt(child)
    later_ms = begun(child) + 2 * CALL_MAX_MS
    monkeypatch.setattr(clock, "elapsed_ms", lambda: later_ms)
    begun(scope)
    scope.heartbeats.attempts.clear()
    assert beats(scope, later_ms + CALL_MAX_MS - 1) == ["agent"]
