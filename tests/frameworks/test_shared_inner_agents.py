"""An unprotected agent that the user's own tool runs is a child workflow, even if it cannot be seen before the run."""

import asyncio

import pytest
from tests.frameworks import travel
from tests.frameworks.driver import Blueprint, Script
from tests.frameworks.trips import ModelDown, Trip, call, car, flight, hotel

from amends.integrations import RolledBack

ONLY_DELEGATES = [*travel.CONTRACTS, {"tools": {"delegate": {"effect": "none"}}}]
DELEGATE = {"tool": "delegate", "task": "A hotel."}


@pytest.fixture(autouse=True)
def _has_sub_agents(needs):
    needs("sub_agents")


@pytest.fixture
def outcome(backend, world):
    """A function that returns what is booked, what was cancelled, and the number of incidents."""

    def settled():
        backend.settle()
        return world.booked(), world.cancelled(), len(backend.incidents())

    return settled


def building(driver, *turns, tools=travel.TOOLS, needs_approval=()):
    """Return a tool that builds an agent and runs it."""
    blueprint = Blueprint(Script(*turns), tools, frozenset(needs_approval), name="hotels")

    async def delegate(task: str) -> str:
        """Hand a task to another agent."""
        return str((await driver.run(driver.build(blueprint), task, "hotels")).text)

    return delegate


@pytest.mark.parametrize(("contracts", "incidents"), [(ONLY_DELEGATES, 0), (travel.CONTRACTS, 1)], ids=["none", "open"])
def test_an_agent_that_a_tool_builds_is_rolled_back_with_its_parent(driver, backend, outcome, contracts, incidents):
    tool = building(driver, car("Avis"), hotel(), "Booked.")
    with pytest.raises(RolledBack):
        asyncio.run(Trip(driver, call(**DELEGATE), car("Full"), "Sorry.", tools=[tool], contracts=contracts).run())
    assert outcome() == ([], ["car Avis", "hotel Rome"], incidents)
    assert len(backend.workflows()) == 2


@pytest.mark.parametrize("ending", [[ModelDown()], [car("Full"), "Sorry."]], ids=["crash", "failure"])
def test_an_agent_that_a_tool_builds_fails_alone(driver, outcome, ending):
    tool = building(driver, car("Avis"), *ending)
    trip = Trip(driver, flight(), call(**DELEGATE), "Only the flight.", tools=[tool], contracts=ONLY_DELEGATES)
    assert asyncio.run(trip.run()).text == "Only the flight."
    assert outcome() == (["flight Rome"], ["car Avis"], 0)


def test_an_inner_agent_is_unprotected_again_outside_its_parent(driver, backend, outcome):
    script = Script(car("Avis"), "Booked.", flight(), car("Full"), "Sorry.")
    inner = driver.build(Blueprint(script, travel.TOOLS, name="hotels"))

    async def delegate(task: str) -> str:
        """Hand a task to another agent."""
        return (await driver.run(inner, task, "hotels")).text

    asyncio.run(Trip(driver, call(**DELEGATE), "Done.", tools=[delegate], contracts=ONLY_DELEGATES).run())
    assert asyncio.run(driver.run(inner, "A flight.", "hotels")).text == "Sorry."
    assert outcome() == (["car Avis", "flight Rome"], [], 0)
    assert len(backend.workflows()) == 2
