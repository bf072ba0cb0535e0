"""End to end in memory: services that accept a request, process it later and call back."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from types import SimpleNamespace
from typing import Any

import pytest
from tests.support.pipeline import MemoryPipeline

from amends.compensators.core.effects import Uncertain
from amends.compensators.core.handler_results import accepted_failure
from amends.compensators.execution.handler_input import Invocation
from amends.compensators.execution.invocation import invoke_in_loop
from amends.producers import workflow
from amends.tools import Absent, Accepted, NotUndone, Present, StillThere, Undone, compensable, current_step
from amends.tools.definition.handlers import Role
from amends.tools.registry import HandlerRegistry
from amends.tools.runner import RunningStep


@pytest.mark.parametrize("arrives", [True, False])
def test_an_undo_whose_202_is_lost_is_done_once(pipeline: MemoryPipeline, arrives: bool) -> None:
    sent: list[str] = []
    refunds: list[str] = []

    @compensable("shop.pay")
    def pay() -> str:
        return "ch_1"

    @pay.undo(arguments={"charge": "output"}, done_within="2m")
    def refund(charge: str) -> object:
        sent.append(charge)
        if arrives or len(sent) > 1:
            pipeline.later(60, lambda: refunds.append(charge))
        if len(sent) == 1:
            raise TimeoutError
        return Accepted()

    @pay.verify
    def is_refunded() -> Undone | StillThere:
        return Undone() if refunds else StillThere()

    with pipeline.failing(pay):
        pay()
    pipeline.work(400)
    assert (refunds, pipeline.end()) == (["ch_1"], ["COMPENSATED"])


def lost() -> None:
    raise TimeoutError


def said_and_lost() -> None:
    current_step().accepted("202")
    lost()


@pytest.mark.parametrize(
    ("declared", "answer"),
    [
        ({"accepted_when": "output.status_code == `202`"}, lambda: SimpleNamespace(status_code=202)),
        ({}, said_and_lost),
        ({"done_within": "1h"}, lost),
    ],
    ids=["an answer that can't be recorded", "an error behind the 202", "no answer"],
)
def test_a_call_that_may_have_been_accepted_is_not_undone_before_it_lands(
    pipeline: MemoryPipeline, declared: dict[str, Any], answer: Callable[[], object]
) -> None:
    machines: set[str] = set()

    @compensable("shop.rent", **declared)
    def rent(name: str) -> object:
        pipeline.later(60, lambda: machines.add(name))
        return answer()

    @rent.undo(arguments={"name": "input.name"}, idempotency="natural", commutes=True)
    def give_back(name: str) -> None:
        machines.discard(name)

    with pipeline.failing(rent):
        rent("vm-1")
    pipeline.work(3_700)
    assert (machines, pipeline.end()) == (set(), ["COMPENSATED"])


@pytest.mark.parametrize("closed_by", ["handler", "callback", "poll", "a look behind a timeout"])
def test_a_refund_that_bounces_after_its_undo_closed_is_an_incident(pipeline: MemoryPipeline, closed_by: str) -> None:
    tokens: list[str] = []

    @compensable("shop.pay")
    def pay() -> None: ...

    @pay.undo(arguments={})
    def refund() -> object:
        tokens.append(current_step().callback_token())
        if closed_by == "a look behind a timeout":
            raise TimeoutError
        return None if closed_by == "handler" else Accepted()

    @pay.verify
    def is_refunded() -> Undone | StillThere:
        return StillThere() if closed_by == "callback" or not tokens else Undone()

    with pipeline.failing(pay):
        pay()
    pipeline.work(20)
    if closed_by == "callback":
        pipeline.call_back(tokens[0], Undone())
    assert pipeline.end() == ["COMPENSATED"]
    pipeline.call_back(tokens[0], NotUndone("the account is closed"))
    pipeline.work(20)
    assert (len(tokens), pipeline.end()) == (1, ["COMPENSATED", "contradiction"])


def granting(told: Callable[[str], None], revoked: list[str | None]) -> Callable[[], object]:
    @compensable("shop.grant", accepted_when="output.status == 'pending'")
    def grant() -> dict[str, str]:
        told(current_step().callback_token())
        return {"id": "g_1", "status": "pending"}

    @grant.undo(arguments={"id": "output.id"})
    def revoke(id: str | None = None) -> None:
        revoked.append(id)

    return grant


def test_an_absent_callback_after_a_present_one_is_an_incident(pipeline: MemoryPipeline) -> None:
    tokens: list[str] = []
    with workflow("w"):
        granting(tokens.append, [])()
        pipeline.call_back(tokens[0], Present())
        pipeline.call_back(tokens[0], Absent())
    assert pipeline.end() == ["SUCCEEDED", "contradiction"]


def test_a_present_callback_without_output_keeps_the_output_of_the_202(pipeline: MemoryPipeline) -> None:
    tokens: list[str] = []
    revoked: list[str | None] = []
    grant = granting(tokens.append, revoked)
    with pipeline.failing(grant):
        grant()
        pipeline.call_back(tokens[0], Present())
    pipeline.work(20)
    assert revoked == ["g_1"]


def test_a_present_callback_that_overtakes_the_202_keeps_the_output_of_the_202(pipeline: MemoryPipeline) -> None:
    revoked: list[str | None] = []
    grant = granting(lambda token: pipeline.call_back(token, Present()), revoked)
    with pipeline.failing(grant):
        grant()
    pipeline.work(3_700)
    assert revoked == ["g_1"]


async def test_an_undo_cancelled_at_its_lease_after_a_202_counts_as_accepted() -> None:
    pay = compensable("shop.pay")(lambda: None)

    @pay.undo(arguments={})
    async def refund() -> None:
        current_step().accepted("202")
        raise asyncio.CancelledError

    tools = HandlerRegistry()
    tools.add(pay)
    running = RunningStep("w", "s", "0", "k", "shop.pay")
    asked = Invocation(
        role=Role.UNDO,
        name="shop.pay",
        arguments={},
        step_running=running,
        step=None,
        contract=None,
        begin_by_ms=2**62,
        end_by_ms=2**62,
    )
    assert await invoke_in_loop(tools, asked) == Uncertain(accepted_failure("202"))
