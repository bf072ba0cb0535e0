"""A pause for an operator never leads to work that is done twice, left out or reverted in silence."""

import asyncio
import threading
import time

import pytest
from tests.frameworks import travel
from tests.frameworks.driver import Blueprint, Script
from tests.frameworks.payments import RULES, pay, paying_trip, payment, tip
from tests.frameworks.trips import PROMPT, THREAD, ModelDown, Trip, call, fails_with, flight, hotel

from amends.integrations import ApprovalOverdue, ApprovalPending, EarlierTaskOpen, RolledBack
from amends.producers import ProducerSettings
from amends.testing import Sandbox
from amends.tools import NotApproved, contract

pytestmark = pytest.mark.sampled


def approve_all(backend):
    for incident in backend.incidents():
        backend.decide(incident, "approve")


# Wrappers


def test_an_early_resume_does_not_run_a_wrapper_again(driver, needs, backend, world):
    needs("pauses")
    entered = []

    def check_out(amount: int) -> dict:
        """Tip the guide."""
        entered.append(amount)
        return tip(amount)

    trip = paying_trip(driver, call("check_out", amount=5), "Done.", tools=[check_out])
    reply = asyncio.run(trip.resume(asyncio.run(trip.run())))
    assert (entered, len(trip.runs[-1].approvals)) == ([5], 1)
    approve_all(backend)
    assert (asyncio.run(trip.resume(reply)).text, world.requests()) == ("Done.", ["tip 5"])


def test_a_run_that_never_makes_its_approved_call_fails(driver, needs, backend, world):
    needs("pauses")
    amounts = [5]

    def check_out(amount: int) -> str:
        """Tip the guide, but only the first time."""
        return str(tip(amounts.pop())) if amounts else "checked out"

    trip = paying_trip(driver, flight(), call("check_out", amount=5), "Done.", tools=[check_out])
    reply = asyncio.run(trip.run())
    approve_all(backend)
    with pytest.raises(RolledBack, match=r"approved travel\.tip, but the call was never made"):
        asyncio.run(trip.resume(reply))
    assert (world.requests(), world.booked()) == (["flight Rome"], [])


# Sub-agents


def with_separate_child(driver, runs):
    child = paying_trip(driver, hotel(), payment(), "Paid.", name="hotels")

    async def delegate(task: str) -> str:
        """Hand a task to the hotel agent."""
        return (await driver.run(child.agent, task, "hotels")).text

    turns = flight(), call("delegate", task="A hotel."), "Done."
    return paying_trip(driver, *turns, tools=[delegate], on_end=runs.append).agent


def with_own_sub_agent(driver, runs):
    outer = Blueprint(Script(flight(), driver.delegate("hotels", "Pay."), "Done."), [travel.book_flight])
    script = Script(hotel(), payment(), "Paid.")
    inner = Blueprint(script, [travel.book_hotel, pay], storage=outer.storage, name="hotels")
    contracts = [*travel.CONTRACTS, {"tools": RULES}, *driver.contracts_for_delegation(["hotels"])]
    agent = driver.build_delegating(outer, {"hotels": driver.build_sub_agent(inner)})
    return driver.protect(agent, contracts=contracts, on_end=runs.append)


@pytest.fixture(params=[with_separate_child, with_own_sub_agent])
def build(request, needs):
    if request.param is with_own_sub_agent:
        needs("sub_agents")
    return request.param


def test_a_sub_agent_can_wait_in_place_for_the_operator(driver, world, build):
    with Sandbox(contracts=travel.CONTRACTS, settings=ProducerSettings(approval_within_ms=120_000)) as backend:

        def approve_when_asked():
            give_up_at = time.monotonic() + 100
            while not backend.incidents() and time.monotonic() < give_up_at:
                time.sleep(0.01)
            approve_all(backend)

        (operator := threading.Thread(target=approve_when_asked)).start()
        assert asyncio.run(driver.run(build(driver, []), PROMPT, THREAD)).text == "Done."
        operator.join()
        assert world.requests() == world.booked() == ["flight Rome", "hotel Rome", "payment 5"]


def test_a_late_decision_pauses_or_fails_a_sub_agents_task(framework, driver, backend, world, build, caplog):
    agent = build(driver, runs := [])
    if framework == "langchain" and build is with_own_sub_agent:
        reply = asyncio.run(driver.run(agent, PROMPT, THREAD))
        approve_all(backend)
        assert asyncio.run(driver.resume(agent, reply.pause, THREAD, approve=True)).text == "Done."
        assert world.requests() == world.booked() == ["flight Rome", "hotel Rome", "payment 5"]
        return
    if build is with_separate_child:
        if "pauses" in driver.lacks:
            with fails_with(ApprovalPending):
                asyncio.run(driver.run(agent, PROMPT, THREAD))
        else:
            assert asyncio.run(driver.run(agent, PROMPT, THREAD)).pause is not None
        backend.settle()
        assert (world.booked(), runs[-1].paused) == (["flight Rome", "hotel Rome"], True)
        assert "A resume starts its agent again" in caplog.text
        return
    assert issubclass(ApprovalOverdue, NotApproved)
    with fails_with(ApprovalOverdue):
        asyncio.run(driver.run(agent, PROMPT, THREAD))
    backend.settle()
    assert (world.requests(), world.booked()) == (["flight Rome", "hotel Rome"], [])
    assert (backend.phase(runs[-1].workflow_id), backend.incidents()) == ("COMPENSATED", [])


# A new message during the pause


@pytest.mark.parametrize("seat", ["1A", "2B"])
def test_a_new_task_cannot_do_what_the_paused_tasks_rollback_would_revert(driver, needs, world, seat):
    needs("pauses", "threads", "overlapping_tasks")
    seats, holds = set(), contract("hold", effect="compensable")

    def hold(seat: str) -> str:
        """Hold a seat."""
        seats.add(seat)
        return "held"

    @holds.undo(arguments={"seat": "input.seat"})
    def release(seat: str) -> None:
        seats.discard(seat)

    def trip(*turns):
        return Trip(driver, *turns, tools=[hold, pay], contracts=[holds, *travel.CONTRACTS, {"tools": RULES}])

    with Sandbox(contracts=travel.CONTRACTS) as backend:
        first, second = trip(call("hold", seat="1A"), payment()), trip(call("hold", seat=seat), "Held.")
        asyncio.run(first.run())
        if seat == "1A":
            with fails_with(EarlierTaskOpen):
                asyncio.run(second.run())
        else:
            assert asyncio.run(second.run()).text == "Held."
        assert (backend.phase(first.workflow_id), seats) == ("RUNNING", {"1A", seat})
        backend.advance("25h")
        assert seats == {seat} - {"1A"}


# A resume that raises


async def resume_wrongly(framework, driver, agent, pause):
    """Resume with input that the framework rejects."""
    if framework == "langchain":
        from langgraph.types import Command

        return await agent.ainvoke(Command(resume="approve"), {"configurable": {"thread_id": THREAD}})
    if framework == "strands":
        return await driver.run(agent, [{"interruptResponse": {"interruptId": "unknown", "response": "yes"}}], THREAD)
    return await driver.resume(agent, list(pause)[:1], THREAD, approve=True)


def test_a_resume_that_the_framework_rejects_leaves_the_task_paused(framework, driver, needs, backend, world):
    needs("pauses")
    trip = paying_trip(driver, flight(), payment(5) + payment(7), "Paid.")
    reply = asyncio.run(trip.run())
    approve_all(backend)
    if framework in ("langchain", "pydantic_ai", "strands"):  # The others accept an incomplete answer.
        trip.rebuild()
        with pytest.raises(Exception, match="is still paused"):
            asyncio.run(resume_wrongly(framework, driver, trip.agent, reply.pause))
        assert (trip.runs[-1].paused, len(trip.runs[-1].approvals), world.booked()) == (True, 2, ["flight Rome"])
    assert asyncio.run(trip.resume(reply)).text == "Paid."
    assert world.booked() == ["flight Rome", "payment 5", "payment 7"]


def test_a_resume_that_reaches_a_failing_model_is_rolled_back(driver, needs, backend, world):
    needs("pauses")
    trip = paying_trip(driver, flight(), payment(), ModelDown())
    reply = asyncio.run(trip.run())
    with fails_with(ModelDown):
        asyncio.run(trip.resume(reply, approve=False))
    assert (backend.phase(trip.workflow_id), world.booked()) == ("COMPENSATED", [])
