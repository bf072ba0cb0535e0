"""A rollback does not undo a sub-agent's call again after its parent or a later sub-agent has undone it."""

import asyncio
import uuid
from contextlib import suppress

import pytest
from tests.frameworks import travel
from tests.frameworks.driver import Blueprint, Script
from tests.frameworks.trips import ModelDown, Trip, call, flight

from amends.tools import contract

CHARGES, REFUNDS = [], []


def charge(order: str, amount: int) -> dict:
    """Charge for an order."""
    CHARGES.append(order)
    return {"order": order}


def refund(order: str, amount: int) -> str:
    """Refund an order."""
    REFUNDS.append(order)
    if order == "order-504":
        raise TimeoutError("no answer")
    return "refunded"


charges = contract("charge", effect="compensable")


@charges.undo(arguments={"order": "input.order", "amount": "input.amount"}, agent_tool="refund", lane=travel.LANE)
def undo_charge(order: str, amount: int) -> None:
    REFUNDS.append(order)


CONTRACTS = [*travel.CONTRACTS, charges, contract("refund", effect="irreversible"), contract("delegate", effect="none")]


def pay(number=1):
    return call("charge", order=f"order-{number}", amount=10)


def pay_back(number=1):
    return call("refund", order=f"order-{number}", amount=10)


@pytest.fixture(params=[False, True], ids=["sub-agent", "own protect"])
def team(request, driver, needs):
    """Return a function that builds an agent. A tuple among its responses is the script of a sub-agent."""
    needs("sub_agents")
    CHARGES.clear()
    REFUNDS.clear()
    scripts = {}

    def delegating(turn):
        if not isinstance(turn, tuple):
            return turn
        scripts[task := uuid.uuid4().hex] = [*map(delegating, turn), "Done."]
        return call("delegate", task=task)

    async def delegate(task: str) -> str:
        """Hand a task to another agent."""
        agent = driver.build(Blueprint(Script(*scripts[task]), [*travel.TOOLS, *tools], name="office"))
        agent = driver.protect(agent, contracts=CONTRACTS) if request.param else agent
        return str((await driver.run(agent, task, task)).text)

    def build(*turns, **options):
        options |= {"contracts": CONTRACTS, "tools": tools, "thread": uuid.uuid4().hex}
        return Trip(driver, *map(delegating, turns), **options)

    tools = [delegate, charge, refund]
    return build


def roll_back(backend, running):
    with suppress(Exception):  # a framework may wrap the model's error
        asyncio.run(running)
    backend.settle()


@pytest.mark.parametrize(
    "turns",
    [
        pytest.param([(pay(), pay(2)), pay_back()], id="by the parent"),
        pytest.param([(pay(), pay(2)), (pay_back(),)], id="by a later sub-agent"),
        pytest.param([((pay(), pay(2)),), pay_back()], id="two levels up"),
        pytest.param([(pay(), pay(2)), pay_back(), pay()], id="charged again by the parent"),
        pytest.param([(pay(), pay(2)), pay_back(), (pay(),)], id="charged again by a sub-agent"),
        pytest.param([(pay(), pay(2)), pay(), pay_back()], id="one refund for two equal calls"),
        pytest.param([(pay(), pay(2)), (pay(),), pay_back()], id="one refund for two sub-agents"),
        pytest.param([(pay(504), pay(2)), pay_back(504)], id="with an unknown outcome"),
    ],
)
@pytest.mark.core
def test_each_charge_is_refunded_once(team, backend, turns):
    roll_back(backend, team(*turns, ModelDown()).run())
    assert "order-2" in CHARGES
    assert sorted(REFUNDS) == sorted(CHARGES)


@pytest.mark.core
def test_a_refund_after_a_long_pause_is_not_paid_again(team, needs, backend):
    needs("pauses")
    trip = team((pay(), pay(2)), flight(), pay_back(), ModelDown(), needs_approval=["book_flight"], pause="7d")
    reply = asyncio.run(trip.run())
    backend.advance("3d")
    roll_back(backend, trip.resume(reply))
    assert REFUNDS == CHARGES == ["order-1", "order-2"]


@pytest.mark.core
def test_an_operator_decides_after_a_partial_refund(team, backend):
    roll_back(backend, team((pay(), pay(2)), call("refund", order="order-1", amount=4), ModelDown()).run())
    assert REFUNDS == ["order-1", "order-2"]
    assert any(each.summary.startswith("charge") for each in backend.incidents())


@pytest.mark.core
def test_a_task_that_succeeds_after_such_a_refund_needs_no_operator(team, backend, caplog):
    asyncio.run(team((pay(), pay(2)), pay_back(), "Done.").run())
    backend.settle()
    assert (REFUNDS, list(backend.incidents())) == (["order-1"], [])
    assert "a second time" not in caplog.text
