"""An equal call runs again if the earlier effect is gone. If that is unclear, the model is told that it did not run."""

import asyncio
import uuid
from contextlib import suppress

import pytest
from tests.frameworks import travel
from tests.frameworks.driver import Blueprint, Script
from tests.frameworks.trips import ModelDown, Trip, call, flight, hotel
from tests.frameworks.world import World

from amends.tools import contract

NOT_RUN = "was not run again"
REFUNDS = []


def charge(order: str) -> dict:
    """Charge for an order."""
    World().book(f"charge {order}")
    return {"order": order}


def refund(order: str) -> str:
    """Refund an order."""
    REFUNDS.append(order)
    return "refunded"


charges = contract("charge", effect="compensable")


@charges.undo(arguments={"order": "input.order"}, agent_tool="refund", lane=travel.LANE)
def undo_charge(order: str) -> None:
    REFUNDS.append(order)


CONTRACTS = [*travel.CONTRACTS, charges, contract("refund", effect="irreversible"), contract("delegate", effect="none")]


def write(text):
    return call("write_itinerary", text=text)


def delegation():
    return call("delegate", task="Go on.")


@pytest.fixture
def team(driver):
    """Return a function that builds an agent whose sub-agent gives the responses `inner`."""
    REFUNDS.clear()

    def build(*turns, inner=()):
        async def delegate(task: str) -> str:
            """Hand a task to another agent."""
            agent = driver.build(Blueprint(Script(*inner, "Done."), [*travel.TOOLS, charge, refund], name="office"))
            return str((await driver.run(agent, task, "office")).text)

        options = {"contracts": CONTRACTS, "keep_open": lambda ending: ending.text.endswith("?")}
        return Trip(driver, *turns, tools=[delegate, charge, refund], thread=uuid.uuid4().hex, **options)

    return build


def next_turn(trip, *turns):
    trip.script.turns[:] = turns
    trip.rebuild()
    asyncio.run(trip.run("Go on."))


@pytest.mark.core
def test_a_value_that_a_sub_agent_has_overwritten_is_written_again(team, needs, backend, world):
    needs("sub_agents")
    asyncio.run(team(write("Rome"), delegation(), write("Rome"), "Done.", inner=[write("Oslo")]).run())
    assert world.itinerary.read_text() == "Rome"


@pytest.mark.core
def test_only_the_charge_that_a_sub_agent_has_refunded_is_made_again(team, needs, backend, world):
    needs("sub_agents")
    orders = ["a", "b", None, "b", "b", "a"]
    turns = [call("charge", order=order) if order else delegation() for order in orders]
    trip = team(*turns, "Done.", inner=[call("refund", order="b")])
    asyncio.run(trip.run())
    assert sorted(world.booked()) == ["charge a", "charge b", "charge b"]
    assert NOT_RUN in trip.script.requests[-1]


@pytest.mark.core
def test_a_rollback_does_not_refund_again_what_a_sub_agent_has_refunded(team, needs, backend, world):
    needs("sub_agents")
    turns = call("charge", order="a"), delegation(), call("charge", order="a"), ModelDown()
    with suppress(Exception):  # a framework may wrap the model's error
        asyncio.run(team(*turns, inner=[call("refund", order="a")]).run())
    backend.settle()
    assert (world.booked(), REFUNDS) == (["charge a"] * 2, ["a"] * 2)


@pytest.mark.core
def test_a_sub_agents_refund_still_counts_in_the_next_turn(team, needs, backend, world):
    needs("sub_agents", "threads")
    trip = team(call("charge", order="a"), delegation(), "More?", inner=[call("refund", order="a")])
    asyncio.run(trip.run())
    next_turn(trip, call("charge", order="a"), call("charge", order="a"), "Done.")
    assert world.booked() == ["charge a"] * 2


@pytest.mark.core
def test_the_next_turn_writes_a_changed_value_again_but_does_not_book_again(team, needs, backend, world):
    needs("threads")
    trip = team(write("Rome"), flight(), hotel(), "More?")
    asyncio.run(trip.run())
    world.itinerary.write_text("Oslo")
    next_turn(trip, write("Rome"), flight(), hotel(), "Done.")
    assert (world.itinerary.read_text(), world.booked()) == ("Rome", ["flight Rome", "hotel Rome"])
    assert all(f"{tool} {NOT_RUN}" in trip.script.requests[-1] for tool in ("book_flight", "book_hotel"))


@pytest.mark.core
def test_a_report_does_not_deny_the_call_of_a_sub_agent(team, needs, backend, world):
    needs("sub_agents", "threads")
    trip = team(delegation(), "More?", inner=[flight()])
    asyncio.run(trip.run())
    trip.agent.protection.roll_back(trip.workflow_id)
    next_turn(trip, "Hello.")
    assert world.cancelled() == ["flight Rome"]
    assert "undone" in trip.script.requests[-1]
    assert "did not happen" not in trip.script.requests[-1]
