"""A job that is delegated twice has its effects once."""

import asyncio

from tests.frameworks import travel
from tests.frameworks.driver import Blueprint, Script
from tests.frameworks.trips import Trip, call, car, hotel


def test_a_second_sub_agent_gets_the_results_of_the_first(driver, needs, backend, world):
    needs("sub_agents")
    scripts = [Script(car("Avis"), hotel(), "Booked.") for _ in range(2)]
    waiting = list(scripts)

    async def delegate(task: str) -> str:
        """Hand a task to another agent."""
        inner = driver.build(Blueprint(waiting.pop(0), travel.TOOLS, name="hotels"))
        return str((await driver.run(inner, task, f"hotels-{len(waiting)}")).text)

    contracts = [*travel.CONTRACTS, {"tools": {"delegate": {"effect": "none"}}}]
    turns = call(tool="delegate", task="A hotel."), call(tool="delegate", task="A hotel, please."), "Done."
    asyncio.run(Trip(driver, *turns, tools=[delegate], contracts=contracts).run())
    backend.settle()
    assert (world.booked(), world.cancelled(), backend.incidents()) == (["car Avis", "hotel Rome"], [], [])
    assert (waiting, "hotel Rome" in scripts[1].requests[-1]) == ([], "hotel Rome" in scripts[0].requests[-1])
