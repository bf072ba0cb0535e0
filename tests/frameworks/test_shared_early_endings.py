"""A run that its framework ends unfinished, without an exception, has failed. Each driver lists these endings."""

import asyncio
import inspect

import pytest
from tests.frameworks import travel
from tests.frameworks.driver import Blueprint, Script, load_driver, selected_frameworks
from tests.frameworks.trips import flight, hotel

from amends.integrations import RolledBack

ENDINGS = {
    (framework, name): ending
    for framework in selected_frameworks()
    for name, ending in load_driver(framework).early_endings().items()
}


def run_to_ending(framework, name, options=None, **arguments):
    def protect(agent):
        return load_driver(framework).protect(agent, contracts=travel.CONTRACTS, **(options or {}))

    blueprint = Blueprint(Script(flight(), hotel(), "Booked."), travel.TOOLS)
    result = ENDINGS[framework, name].run(blueprint, protect, **arguments)
    if inspect.iscoroutine(result):
        asyncio.run(result)


# The tests are defined only if they have cases, because a framework's environment allows no skipped test.
if ENDINGS:

    @pytest.mark.parametrize(("framework", "name"), ENDINGS)
    def test_a_run_that_ends_early_is_rolled_back(framework, name, backend, world):
        with pytest.raises(RolledBack) as raised:
            run_to_ending(framework, name)
        backend.settle()
        assert ENDINGS[framework, name].reason in str(raised.value)
        assert world.booked() == []
        assert "flight Rome" in world.cancelled()

    @pytest.mark.parametrize(("framework", "name"), ENDINGS)
    def test_the_users_rule_can_accept_an_early_ending(framework, name, backend, world):
        reason = ENDINGS[framework, name].reason
        run_to_ending(framework, name, {"succeeded": lambda ending: reason in ending.gave_up})
        backend.settle()
        assert "flight Rome" in world.booked()
        assert world.cancelled() == []


if LIMITS := [key for key, ending in ENDINGS.items() if ending.is_limit]:

    @pytest.mark.parametrize(("framework", "name"), LIMITS)
    def test_a_run_that_finishes_exactly_at_its_limit_succeeds(framework, name, backend, world):
        run_to_ending(framework, name, enough=True)
        backend.settle()
        assert (world.booked(), world.cancelled()) == (["flight Rome", "hotel Rome"], [])
