"""End to end in memory: a retry layer above a tool calls it again after its answer was lost."""

from __future__ import annotations

import asyncio
import inspect
import threading
from contextlib import suppress

import pytest
import tenacity
from tests.support.bank import Bank
from tests.support.shop_tools import wait_for

from amends.producers import recorder, workflow
from amends.producers.model.effects import Acknowledged
from amends.schemas.contract import CallTerms, Contract, Effect, Idempotency
from amends.schemas.facts import Decision, Party, Resolution, StepEvent, StepStatus
from amends.tools import KEY, NotApproved, NotConfirmed, compensable, irreversible


class Killed(BaseException):
    pass


def with_tenacity(call):
    return tenacity.retry(stop=tenacity.stop_after_attempt(5), reraise=True)(call)


def with_a_loop(call):
    def retrying(cents):
        for _ in range(4):
            with suppress(Exception):
                return call(cents)
        return call(cents)

    async def retrying_async(cents):
        for _ in range(4):
            with suppress(Exception):
                return await call(cents)
        return await call(cents)

    return retrying_async if inspect.iscoroutinefunction(call) else retrying


def with_langgraph(call):
    from langgraph.graph import START, StateGraph
    from langgraph.types import RetryPolicy

    async def pay_async(state):
        return {"number": await call(state["cents"])}

    def pay(state):
        return {"number": call(state["cents"])}

    async def invoke_async(cents):
        return (await graph.compile().ainvoke({"cents": cents}))["number"]

    is_async = inspect.iscoroutinefunction(call)
    policy = RetryPolicy(initial_interval=0.001, jitter=False, max_attempts=5, retry_on=Exception)
    graph = StateGraph(dict)
    graph.add_node("pay", pay_async if is_async else pay, retry_policy=policy)
    graph.add_edge(START, "pay")
    return invoke_async if is_async else lambda cents: graph.compile().invoke({"cents": cents})["number"]


@pytest.fixture(autouse=True)
def no_tracing(monkeypatch):
    monkeypatch.setenv("LANGSMITH_TRACING", "false")


@pytest.mark.parametrize("layer", [with_tenacity, with_a_loop, with_langgraph])
@pytest.mark.parametrize("asynchronous", [False, True])
@pytest.mark.parametrize("script", [("lost",), ("lost", "busy", "lost"), ("busy", "never arrives", "lost")])
def test_a_retry_charges_once_and_the_next_equal_call_charges_again(pipeline, layer, asynchronous, script):
    bank = Bank(pipeline, *script, probed=False)

    async def charge(cents):
        return await bank.charge_async(cents)

    async def agent():
        async with workflow("w"):
            return [await layer(charge)(500), await layer(charge)(500)]

    if asynchronous:
        numbers = asyncio.run(agent())
    else:
        with workflow("w"):
            numbers = [layer(bank.charge)(500), layer(bank.charge)(500)]
    assert numbers == list(bank.charges.values()) == [1, 2]
    assert pipeline.end() == ["SUCCEEDED"]


def test_a_retried_charge_is_refunded(pipeline):
    bank = Bank(pipeline, "lost")
    with pipeline.failing():
        with_tenacity(bank.charge)(500)
    pipeline.work(10)
    assert (bank.charges, pipeline.end()) == ({}, ["COMPENSATED"])


def test_each_of_several_failed_calls_keeps_its_key_when_they_are_retried_later(pipeline):
    bank = Bank(pipeline, "lost", "lost")
    with workflow("w"):
        for cents in (500, 700):
            with pytest.raises(ConnectionError):
                bank.charge(cents)
        assert [bank.charge(900), bank.charge(700), bank.charge(500)] == [3, 2, 1]


@pytest.mark.parametrize("first_run", ["unknown", "retried", "still open"])
def test_a_resumed_agent_retries_with_the_key_of_the_first_run(pipeline, first_run):
    bank = Bank(pipeline, "lost", "works" if first_run == "retried" else "lost", "lost")
    if first_run == "still open":  # the process dies before it writes an outcome
        write = pipeline.write
        pipeline.write = lambda event: Acknowledged(1) if event.status is StepStatus.UNKNOWN else write(event)
    with suppress(Killed), workflow("w"):
        with suppress(ConnectionError):
            (with_tenacity(bank.charge) if first_run == "retried" else bank.charge)(500)
        raise Killed
    vars(pipeline).pop("write", None)
    with workflow("w", on_existing="resume"):
        assert [with_tenacity(bank.charge)(500), with_tenacity(bank.charge)(500)] == [1, 2]
    assert len(bank.charges) == 2


@pytest.mark.parametrize("output", [b"1", None])
@pytest.mark.parametrize("resumes", [False, True])
def test_a_retry_charges_once_although_a_probe_has_settled_the_first_call(pipeline, output, resumes):
    bank = Bank(pipeline, "lost")
    with suppress(Killed), workflow("w"):
        with pytest.raises(ConnectionError):
            bank.charge(500)
        lost = pipeline.steps("w")[-1]
        found = {"attempts": (lost.attempt,), "probe_number": 0, "output_payload": output}
        pipeline.add(Resolution("w", Decision.PRESENT, Party.COMPENSATOR, "c", lost.step_id, **found))
        if resumes:
            raise Killed
        assert bank.charge(500) == 1
    with workflow("w", on_existing="resume"):
        assert with_tenacity(bank.charge)(500) == 1
    assert (len(bank.charges), pipeline.end()) == (1, ["SUCCEEDED"])


def test_a_retry_of_an_approved_call_needs_no_second_approval(pipeline):
    bank = Bank(pipeline, "lost", approval=True)
    with workflow("w"):
        with pytest.raises(NotApproved):
            bank.charge.options(approval_within="10ms")(500)
        asked = pipeline.steps("w")[-1]
        grant = {"step_epoch": 0, "argument_digest": asked.approval.argument_digest, "expires_at_ms": 2**60}
        pipeline.add(Resolution("w", Decision.APPROVE, Party.PERSON, "ann", asked.step_id, version=1, **grant))
        assert with_tenacity(bank.charge.options(approval_within="10ms"))(500) == 1
    assert (len(bank.charges), pipeline.end()) == (1, ["SUCCEEDED"])


def test_a_retry_gets_the_result_that_arrived_after_the_timeout(pipeline):
    lands = threading.Event()
    bank = Bank(pipeline, lambda: lands.wait(30))
    with workflow("w"):
        with pytest.raises(TimeoutError):
            bank.charge.options(timeout="10ms")(500)
        lands.set()
        wait_for(lambda: "shop.charge SUCCEEDED" in pipeline.statuses("w"))
        assert [bank.charge(500), bank.charge(500)] == [1, 2]


def test_a_call_that_is_cancelled_while_its_success_is_written_is_not_made_twice(pipeline, monkeypatch):
    bank, cancelled = Bank(pipeline), []

    async def write(event):
        if isinstance(event, StepEvent) and event.status is StepStatus.SUCCEEDED and not cancelled:
            cancelled.append(event)
            raise asyncio.CancelledError
        return pipeline.write(event)

    async def agent():
        async with workflow("w"):
            with pytest.raises(asyncio.CancelledError):
                await bank.charge_async(500)
            return await bank.charge_async(500)

    monkeypatch.setattr(pipeline, "write_async", write)
    assert (asyncio.run(agent()), len(bank.charges)) == (1, 1)


def test_equal_calls_that_run_at_once_are_separate_and_so_are_their_retries(pipeline):
    bank = Bank(pipeline, "lost", "lost")

    async def charge():
        return await bank.charge_async(500)

    async def agent():
        async with workflow("w"):
            return await asyncio.gather(*(with_tenacity(charge)() for _ in range(3)))

    assert sorted(asyncio.run(agent())) == list(bank.charges.values()) == [1, 2, 3]


def test_a_repeatable_call_is_never_a_retry(pipeline, caplog):
    bank = Bank(pipeline, "lost")
    with workflow("w"):
        assert with_tenacity(bank.charge.options(repeatable=True))(500) == 2
    pipeline.work(10)
    assert pipeline.end() == ["SUCCEEDED"]
    assert "called again" not in caplog.text


def test_a_call_after_a_rollback_is_not_a_retry_of_the_call_that_was_undone(pipeline):
    bank = Bank(pipeline, "lost")
    with workflow("w") as wf:
        wf.savepoint("before")
        with pytest.raises(ConnectionError):
            bank.charge(500)
        undone = set(bank.charges)
        with suppress(NotConfirmed):
            wf.undo_to("before", within="10ms")
        pipeline.work(10)
        wf.undo_to("before")
        bank.charge(500)
    assert len(bank.charges) == 1
    assert undone.isdisjoint(bank.charges)


def test_a_recorded_step_keeps_its_key_when_it_is_retried(pipeline):
    bank = Bank(pipeline, "lost")

    def charge():
        with recorder.step("crm.charge", {"cents": 500}, contract=contract) as step:
            step.succeed(bank.request(step.key))

    contract = Contract("crm.charge", Effect.IRREVERSIBLE, call=CallTerms(Idempotency.KEY))
    with workflow("w"):
        with_tenacity(charge)()
    assert len(bank.charges) == 1


@pytest.mark.parametrize(
    ("script", "charges"),
    [
        (("lost",), 2),
        (("never arrives",), 1),
        (("lost", "busy"), 2),
        (("never arrives", "lost"), 2),
        (("never arrives", "never arrives"), 1),
    ],
)
def test_a_retry_without_a_key_warns_and_opens_an_incident_if_both_calls_took_effect(pipeline, caplog, script, charges):
    bank = Bank(pipeline, *script, keyed=False)
    with workflow("w"):
        with_tenacity(bank.charge)(500)
    assert "shop.charge is called again" in caplog.text
    pipeline.work(10)
    assert len(bank.charges) == charges
    assert pipeline.end() == ["SUCCEEDED", *["duplicate_effect"] * (charges - 1)]


def test_an_operator_who_confirms_the_first_call_is_told_of_the_duplicate(pipeline):
    bank = Bank(pipeline, "lost", keyed=False, probed=False)
    with workflow("w"):
        with_tenacity(bank.charge)(500)
        bank.charge(500)  # intended
    pipeline.work(30)
    pipeline.rule("unknown", Decision.PRESENT)
    assert pipeline.end() == ["SUCCEEDED", "duplicate_effect"]
    pipeline.rule("duplicate_effect", Decision.MARK_UNDONE)
    assert pipeline.end() == ["SUCCEEDED"]


def test_a_duplicate_is_reported_when_the_retry_comes_from_a_resumed_agent(pipeline):
    bank = Bank(pipeline, "lost", keyed=False)
    with suppress(Killed), workflow("w"):
        with suppress(ConnectionError):
            bank.charge(500)
        raise Killed
    with workflow("w", on_existing="resume"):
        with_tenacity(bank.charge)(500)
    pipeline.work(10)
    assert (len(bank.charges), pipeline.end()) == (2, ["SUCCEEDED", "duplicate_effect"])


def test_a_rollback_undoes_both_calls_without_an_incident(pipeline):
    bank = Bank(pipeline, "lost", keyed=False)
    with pipeline.failing():
        with_tenacity(bank.charge)(500)
    pipeline.work(20)
    assert (bank.charges, pipeline.end()) == ({}, ["COMPENSATED"])


def test_a_call_with_another_object_does_not_take_the_key(pipeline, caplog):
    bank, ada, bob = Bank(pipeline, "lost"), object(), object()
    with workflow("w"):
        with pytest.raises(ConnectionError):
            bank.charge(500, ada)
        assert [bank.charge(500, bob), bank.charge(500, ada)] == [2, 1]
    assert "called again" in caplog.text
    assert pipeline.end() == ["SUCCEEDED", "duplicate_effect"]


def test_a_retry_after_the_key_has_expired_is_reported_like_one_without_a_key(pipeline):
    bank = Bank(pipeline, "lost", key_ttl="1h")
    with workflow("w"):
        with pytest.raises(ConnectionError):
            bank.charge(500)
        pipeline.pass_by(3_600_000)
        bank.charge(500)
    pipeline.work(10)
    assert pipeline.end() == ["SUCCEEDED", "duplicate_effect"]


def test_a_call_that_the_agent_has_reverted_itself_gets_a_new_key(pipeline):
    bank = Bank(pipeline, "lost")

    @compensable("hotel.book")
    def book(room: int, *, idempotency_key: str = KEY) -> int:
        return bank.request(idempotency_key)

    @book.undo(arguments={"room": "input.room"}, agent_tool="hotel.cancel")
    def unbook(room: int, *, idempotency_key: str = KEY) -> None: ...

    @irreversible("hotel.cancel")
    def cancel(room: int) -> None: ...

    with workflow("w"):
        with pytest.raises(ConnectionError):
            book(101)
        cancel(101)
        assert book(101) == 2  # the old key would replay the cancelled booking


def test_a_naturally_idempotent_retry_settles_the_first_call(pipeline, caplog):
    bank = Bank(pipeline, "lost", keyed=False, probed=False, idempotency="natural")
    with workflow("w"):
        with_tenacity(bank.charge)(500)
    assert pipeline.end() == ["SUCCEEDED"]
    assert "called again" not in caplog.text
