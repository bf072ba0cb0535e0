"""With `chat="keep"`, a filtered or rejected answer undoes its turn, however the framework reports it."""

import asyncio
import inspect
import pkgutil
from importlib.util import find_spec

import pytest
from tests.frameworks import travel
from tests.frameworks.driver import Blueprint, Script, load_driver, selected_frameworks
from tests.frameworks.trips import fails_with, flight, hotel

from amends.integrations.agents.base.ending import REJECTIONS, is_objection


def list_cases():
    for framework in selected_frameworks():
        driver = load_driver(framework)
        for error, run in driver.objections().items():
            yield pytest.param(framework, run, error, id=f"{framework}-{error}")
        for name, ending in driver.early_endings().items():
            if any(word in name for word in ("filter", "refus", "guardrail")):
                yield pytest.param(framework, ending.run, "RolledBack", id=f"{framework}-{name}")


def finish(result):
    if inspect.iscoroutine(result):
        asyncio.run(result)


# The test is defined only if it has cases, because a framework's environment allows no skipped test.
if CASES := list(list_cases()):

    @pytest.mark.parametrize(("framework", "run", "error"), CASES)
    def test_a_rejected_answer_undoes_its_turn(driver, run, error, backend, world):
        blueprint = Blueprint(Script(flight(), hotel(), "Booked."), travel.TOOLS)
        with fails_with(Exception) as raised:
            finish(run(blueprint, lambda agent: driver.protect(agent, contracts=travel.CONTRACTS, chat="keep")))
        assert error in repr(raised.value)
        backend.advance("1h")
        assert world.booked() == []
        assert "flight Rome" in world.cancelled()


if INSTALLED := [name for name in REJECTIONS if find_spec(name.partition(".")[0])]:

    @pytest.mark.parametrize("name", INSTALLED)
    def test_a_listed_class_and_its_subclasses_reject_an_answer_but_not_its_namesake(name):
        listed = pkgutil.resolve_name(name)
        kinds = [type(listed.__name__, (base,), {"__str__": lambda _: ""}) for base in (listed, Exception)]
        assert [is_objection(kind.__new__(kind)) for kind in kinds] == [True, False]
