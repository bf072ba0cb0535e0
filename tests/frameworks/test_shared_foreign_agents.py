"""An agent inside a tool of another framework, here the tool loop, is not covered by the outer `protect`."""

import asyncio
import re
from collections import Counter

import pytest
from tests.frameworks import travel
from tests.frameworks.driver import Blueprint, Script
from tests.frameworks.trips import car, hotel

from amends.integrations import RolledBack, tool_loop
from amends.integrations.agents.tools import foreign_agents

CONTRACTS = [*travel.CONTRACTS, {"tools": {"delegate": {"effect": "none"}}}]


@pytest.mark.parametrize("is_protected", [False, True])
def test_an_agent_of_another_framework_is_undone_or_reported(
    framework, driver, needs, backend, world, caplog, is_protected
):
    needs("sub_agents")
    inner = driver.build(Blueprint(Script(car("Avis"), hotel(), "Booked."), [travel.book_car, travel.book_hotel]))
    inner = inner.new_agent(None) if framework == "strands" else inner  # that driver builds an agent for each run
    inner = driver.protect(inner, contracts=travel.CONTRACTS) if is_protected else inner

    async def delegate() -> str:
        if framework == "strands":
            return str(await inner.invoke_async("A hotel."))
        return (await driver.run(inner, "A hotel.", "hotels")).text

    async def give_up():
        async with tool_loop.protect([delegate], contracts=CONTRACTS).task() as task:
            await task.call_tools_async([("delegate", {}, "call_1")])

    with pytest.raises(RolledBack):
        asyncio.run(give_up())
    backend.settle()
    assert "hotel Rome" in world.cancelled(), "a decorated tool records itself"
    assert world.booked() == ([] if is_protected else ["car Avis"])
    assert caplog.text.count("delegate names an unprotected") == (not is_protected)


def test_an_agent_of_another_framework_that_a_tool_builds_is_reported_once(driver, needs, backend, world, caplog):
    needs("sub_agents")
    foreign_agents._warn_of_loaded_framework.cache_clear()

    async def delegate() -> str:
        inner = driver.build(Blueprint(Script(car("Avis"), "Booked."), [travel.book_car]))
        return (await driver.run(inner, "A car.", "cars")).text

    async def run():
        async with tool_loop.protect([delegate], contracts=CONTRACTS).task() as task:
            await task.call_tools_async([("delegate", {}, "call_1")])
            await task.call_tools_async([("delegate", {}, "call_2")])
            task.finish("Done.")

    asyncio.run(run())
    # Earlier tests may have loaded further frameworks.
    named = Counter(re.findall(r"this process also uses (.+?), and", caplog.text))
    assert set(named.values()) == {1}
