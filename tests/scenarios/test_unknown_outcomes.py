"""End to end in memory: calls with an unknown outcome, and workflows that report success despite them."""

from __future__ import annotations

import threading
from contextlib import suppress
from typing import Any

import pytest
from tests.support.pipeline import MemoryPipeline
from tests.support.shop_tools import Declined, wait_for

from amends.producers import workflow
from amends.schemas.facts import Decision, Party, Resolution
from amends.tools import (
    KEY,
    Absent,
    ContractError,
    Present,
    Step,
    Unknown,
    compensable,
    current_step,
    irreversible,
    reversible,
)


@pytest.mark.parametrize("idempotency", ["neither", "natural"])
@pytest.mark.parametrize("another", ["none", "before", "behind"])
def test_a_call_that_lands_after_its_undo_is_undone_again_unless_that_may_revert_another_call(
    pipeline: MemoryPipeline, idempotency: Any, another: str
) -> None:
    granted: set[str] = set()
    lands = threading.Event()

    @reversible("shop.grant", idempotency=idempotency)
    def grant(user: str) -> None:
        assert threading.current_thread() is threading.main_thread() or lands.wait(30)
        granted.add(user)

    @grant.undo(arguments={"user": "input.user"}, idempotency="natural", commutes=True)
    def revoke(user: str) -> None:
        granted.discard(user)

    with pipeline.failing(grant):
        if another == "before":
            grant("ada")
        with suppress(TimeoutError):
            grant.options(timeout="10ms")("ada")
        if another == "behind":
            grant("bob")
    pipeline.work(20)
    assert pipeline.end() == ["COMPENSATED"]
    known = len(pipeline.steps("w"))
    lands.set()
    wait_for(lambda: len(pipeline.steps("w")) > known)
    pipeline.work(20)
    assert granted == ({"ada"} if another == "before" else set())
    assert pipeline.end() == (["TURNED", "undo_failed"] if another == "before" else ["COMPENSATED"])


@pytest.mark.parametrize("who_is_late", ["agent", "compensator"])
def test_a_call_is_not_resent_after_its_undo_window_has_closed(pipeline: MemoryPipeline, who_is_late: str) -> None:
    sent: list[str] = []

    @compensable("shop.order")
    def order(*, key: str = KEY) -> str:
        sent.append(key)
        raise TimeoutError

    @order.undo(arguments={"id": "output"}, window="2m")
    def cancel(id: str) -> None: ...

    with pipeline.failing(order):
        with suppress(TimeoutError):
            order()
        pipeline.pass_by(130_000 if who_is_late == "agent" else 0)
    pipeline.work(130, compensator=who_is_late == "agent")
    pipeline.work(30)
    assert (len(sent), pipeline.end()) == (1, ["TURNED", "unknown"])


def test_a_call_known_to_be_present_is_resent_for_its_output_while_it_can_be_undone(
    pipeline: MemoryPipeline,
) -> None:
    tokens: list[str] = []

    @compensable("shop.order")
    def order(*, key: str = KEY) -> str:
        tokens.append(current_step().callback_token())
        if len(tokens) == 1:
            raise TimeoutError
        return "o_1"

    @order.undo(arguments={"id": "output"}, window="2m")
    def cancel(id: str) -> None: ...

    with pipeline.failing(order):
        with suppress(TimeoutError):
            order()
        pipeline.call_back(tokens[0], Present())
        pipeline.pass_by(100_000)
    pipeline.work(10)
    assert pipeline.end() == ["COMPENSATED"]


def test_the_probe_gets_the_202_response_of_a_resent_call(pipeline: MemoryPipeline) -> None:
    answers = [{"id": "job_1", "status": "pending"}, None]
    cancelled: list[str] = []

    @compensable("shop.order", accepted_when="output.status == 'pending'")
    def order(*, key: str = KEY) -> dict[str, str]:
        if (answer := answers.pop()) is None:
            raise TimeoutError
        return answer

    @order.probe(attempts=1)
    def is_ordered(step: Step) -> Present | Unknown:
        return Present(step.output) if step.output_known else Unknown()

    @order.undo(arguments={"id": "output.id"})
    def cancel(id: str) -> None:
        cancelled.append(id)

    with pipeline.failing(order):
        order()
    pipeline.work(60)
    assert (cancelled, pipeline.end()) == (["job_1"], ["COMPENSATED"])


def test_a_success_after_a_refusal_that_the_agent_saw_is_valid_although_a_webhook_came_first(
    pipeline: MemoryPipeline,
) -> None:
    @compensable("shop.pay", refused_by=(Declined,))
    def pay() -> None:
        pipeline.call_back(current_step().callback_token(), Absent())
        raise Declined

    with workflow("w"), suppress(Declined):
        pay()
    assert pipeline.end() == ["SUCCEEDED"]


@pytest.mark.parametrize("asks_again", [False, True])
def test_a_success_after_a_late_refusal_is_rolled_back_unless_the_agent_saw_the_refusal(
    pipeline: MemoryPipeline, asks_again: bool
) -> None:
    answers = threading.Event()

    @compensable("shop.pay", refused_by=(Declined,))
    def pay() -> None:
        assert threading.current_thread() is threading.main_thread() or answers.wait(30)
        raise Declined

    with workflow("w"), suppress(Declined):
        with suppress(TimeoutError):
            pay.options(timeout="10ms")()
        if asks_again:
            pay()
    answers.set()
    wait_for(lambda: pipeline.statuses("w")[-1] == "shop.pay FAILED")
    assert pipeline.end() == ["SUCCEEDED" if asks_again else "COMPENSATED"]


def test_the_incident_of_a_success_with_an_unknown_call_closes_when_it_is_marked_absent(
    pipeline: MemoryPipeline,
) -> None:
    @irreversible("shop.mail")
    def mail() -> None:
        raise TimeoutError

    with workflow("w"), suppress(TimeoutError):
        mail()
    pipeline.work(30)
    assert pipeline.end() == ["FINISHING", "unknown"]
    sent = pipeline.steps("w")[0]
    pipeline.add(
        Resolution("w", Decision.MARK_ABSENT, Party.PERSON, "ann", step_id=sent.step_id, attempts=(sent.attempt,))
    )
    assert pipeline.end() == ["COMPENSATED"]


@pytest.mark.parametrize("kind", [OSError, "builtins.OSError", "builtins.TimeoutError", "builtins.BaseException"])
def test_a_base_class_of_timeout_errors_cannot_be_a_refusal(kind: Any) -> None:
    with pytest.raises(ContractError, match="does not prove that nothing happened"):
        compensable("shop.save", refused_by=(kind,))(lambda: None)
