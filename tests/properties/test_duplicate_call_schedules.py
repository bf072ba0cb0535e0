"""Two processes of one agent make the same call, in every interleaving.

They either use different tool-call ids, or both wait for the same approval.
"""

from __future__ import annotations

from collections.abc import Generator
from dataclasses import replace
from itertools import combinations
from typing import Any

import pytest
from tests.support.flow_driver import call
from tests.support.processed_ledger import ProcessedLedger, processed_runtime

from amends.producers import ProducerSettings, Runtime, workflow
from amends.producers.execution import clock
from amends.producers.execution.drivers import End, advance
from amends.producers.flows.tool_call import call_flow
from amends.producers.model.effects import Admit, Effect, Invoke, ReadOthers, Returned, WriteEvent
from amends.producers.model.outcome import Call
from amends.schemas.contract import STRICT, Idempotency
from amends.schemas.facts import Decision, Party, Resolution, StepStatus
from amends.schemas.serialization.codec import encode
from amends.tools.errors import AlreadyRunning, NotApproved, OutcomeUnknown

STEPS = 5  # Admit, STARTED, ReadOthers, Invoke, the outcome
SEEN_BY_OTHERS = (Admit, WriteEvent, ReadOthers, Invoke)


class Agent:
    """An agent process that advances by one externally visible operation at a time."""

    def __init__(
        self, wf: workflow, asked: Call, world: list[str], sees: tuple[type[Effect], ...] = SEEN_BY_OTHERS
    ) -> None:
        self.result: Any = None
        self._sees = sees
        self._scope = wf._session.scope
        self._world = world
        self._flow: Generator[Effect, Any, Any] = call_flow(asked, self._scope.config)
        self._next: Effect | End = advance(self._flow, None)
        self._go_on()

    def act(self) -> None:
        if not isinstance(self._next, End):
            self._perform(self._next)
            self._go_on()

    def _go_on(self) -> None:
        while not isinstance(self._next, End) and not isinstance(self._next, self._sees):
            self._perform(self._next)
        if isinstance(self._next, End) and self.result is None:
            self.result = self._next.value

    def _perform(self, effect: Effect) -> None:
        answer: Any = None
        if isinstance(effect, Invoke):
            self._world.append(effect.key)
            answer = Returned({"id": f"ch_{len(self._world)}"})
        else:
            answer = self._scope.perform(effect)
        try:
            self._next = advance(self._flow, answer)
        except (AlreadyRunning, OutcomeUnknown, NotApproved) as refusal:
            self.result, self._next = refusal, End(None)


@pytest.mark.failure_case("C1")
@pytest.mark.parametrize("kind", [Idempotency.NEITHER, Idempotency.KEY])
@pytest.mark.parametrize("fence", ["echo", pytest.param(STRICT, marks=pytest.mark.slow)])
def test_in_every_order_two_processes_make_an_equal_call_once(kind: Idempotency, fence: str) -> None:
    made = []
    for chosen in combinations(range(2 * STEPS), STEPS):
        world: list[str] = []
        with processed_runtime() as processed:
            other = Runtime(ProducerSettings(standing_within_ms=500, confirm_within_ms=500), processed.ledger)
            with workflow("w") as one, workflow("w", on_existing="resume", runtime=other) as two:
                agents = [
                    Agent(wf, _named(call(kind, fence=fence), name), world) for wf, name in ((one, "a-1"), (two, "b-1"))
                ]
                for index in range(2 * STEPS):
                    agents[0 if index in chosen else 1].act()
                for agent in agents:
                    agent.act()
                one.leave_open("1h")
                two.leave_open("1h")
            other.close()
        assert len(world) == 1, chosen
        results = [agent.result for agent in agents]
        assert Returned({"id": "ch_1"}) in results
        made.append(results.count(Returned({"id": "ch_1"})))
    assert set(made) == {1, 2}, "the other one is refused, or has the result of the first"


def _named(asked: Call, tool_call_id: str) -> Call:

    return replace(asked, tool_call_id=tool_call_id)


@pytest.mark.parametrize(
    "knows",
    [pytest.param(True, marks=pytest.mark.slow), False],
    ids=["aware of the other process", "unaware of the other process"],
)
@pytest.mark.parametrize("kind", [Idempotency.NEITHER, Idempotency.KEY])
def test_in_every_order_two_processes_that_wait_for_one_approval_have_one_effect(
    kind: Idempotency, *, knows: bool
) -> None:
    """A service that takes a key deduplicates the two calls. Otherwise only one process may use the approval."""
    asked = _approved(call(kind))
    steps = 4  # Admit, STARTED, Invoke, the outcome; the slower process asks for a new approval in vain
    for chosen in combinations(range(2 * steps), steps):
        world: list[str] = []
        with processed_runtime(approval_within_ms=1) as processed:
            others = [
                Runtime(
                    ProducerSettings(standing_within_ms=500, confirm_within_ms=500, approval_within_ms=1),
                    processed.ledger,
                )
                for _ in range(2)
            ]
            with workflow("w") as first:
                asks = Agent(first, asked, world, sees=APPROVAL_STEPS)
                for _ in range(3):
                    asks.act()
                first.leave_open("1h")
            _approve(processed.ledger)
            with (
                workflow("w", on_existing="resume", runtime=others[0]) as one,
                workflow("w", on_existing="resume", runtime=others[1]) as two,
            ):
                agents = [Agent(wf, asked, world, sees=APPROVAL_STEPS) for wf in (one, two)]
                for wf in (one, two):
                    wf._session.scope.events.others._seen_at_ms = 0 if knows else None
                for index in [0 if index in chosen else 1 for index in range(2 * steps)] + [0, 1] * steps:
                    agents[index].act()
                one.leave_open("1h")
                two.leave_open("1h")
            for other in others:
                other.close()
        assert len(set(world)) == 1, chosen
        assert kind is Idempotency.KEY or len(world) == 1, chosen
        results = [agent.result for agent in agents]
        assert any(isinstance(result, Returned) for result in results), (chosen, results)
        held = processed.ledger.partition.workflow("w")
        assert held is not None
        assert [incident.kind for _, incident in held.list_open_incidents()] == [], chosen


APPROVAL_STEPS = (Admit, WriteEvent, Invoke)


def _approved(asked: Call) -> Call:
    contract = replace(asked.contract, approval_ms=60_000)
    return replace(asked, contract=contract, contract_bytes=encode(contract), call_id="c-1")


def _approve(ledger: ProcessedLedger) -> None:
    event = next(event for event in ledger.steps("w") if event.status is StepStatus.REQUESTED)
    assert event.approval is not None
    ledger.add(
        Resolution(
            "w",
            Decision.APPROVE,
            Party.PERSON,
            "bob",
            step_id=event.step_id,
            step_epoch=event.epoch,
            argument_digest=event.approval.argument_digest,
            version=1,
            expires_at_ms=clock.wall_ms() + 60_000,
        )
    )
