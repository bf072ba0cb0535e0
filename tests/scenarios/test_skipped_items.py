"""A job catches an error that its tool's `refused_by` does not list, and goes on."""

from contextlib import suppress

import pytest

from amends.producers import workflow
from amends.testing import Sandbox
from amends.tools import KEY, Absent, Present, Step, WorkflowTurned, compensable, reversible


class Billing:
    """Order 2 cannot be charged."""

    def __init__(self, error=ValueError):
        self.books = {}  # by key
        self.states = {}
        self.undone = []
        self.error = error
        self.register, self.charge, self.ship, self.report = map(self.declare, ("register", "charge", "ship", "report"))

        @reversible("mark", resources=["input.order"])
        def mark(order: int, state: str | None) -> None:
            self.states[order] = state

        mark.capture(writes="input.state")(lambda order: self.states.get(order))
        mark.restore(arguments={"order": "input.order", "state": "captured"})(mark.__wrapped__)
        self.mark = mark

    def declare(self, name):
        @compensable(name, resources=["input.order"], key_ttl="24h")
        def tool(order: int, key: str = KEY) -> str:
            if (name, order) == ("charge", 2):
                raise self.error("no such card")
            self.books[key] = (name, order)
            return key

        @tool.probe
        def find(step: Step) -> Present | Absent:
            return Present(step.key, evidence=step.key) if step.key in self.books else Absent()

        @tool.undo(arguments={"id": "output"}, idempotency="natural", commutes=True)
        def remove(id: str) -> None:
            self.undone.append(self.books.pop(id))

        return tool

    def list_orders(self, name):
        return sorted(order for tool, order in self.books.values() if tool == name)


@pytest.fixture
def sandbox():
    with Sandbox() as opened:
        yield opened


def skip(billing, orders):
    for order in orders:
        with suppress(billing.error):
            billing.register(order)
            billing.charge(order)
            billing.ship(order)


def report_each_at_once(billing, orders):
    for order in orders:
        try:
            billing.charge(order)
            billing.ship(order)
        except billing.error:
            billing.report(order)
        else:
            billing.report(order)


def mark_each_and_report_afterwards(billing, orders):
    for order in orders:
        state = "failed"
        with suppress(billing.error):
            billing.charge(order)
            billing.ship(order)
            state = "paid"
        billing.mark(order, state)
    billing.report(2)


@pytest.mark.parametrize("error", [ValueError, TimeoutError])
@pytest.mark.parametrize("orders", [(1, 2, 3), (2, 1, 3), (1, 3, 2)])
@pytest.mark.parametrize("job", [skip, report_each_at_once, mark_each_and_report_afterwards])
def test_a_batch_that_skips_a_record_keeps_the_others(sandbox, job, orders, error):
    billing = Billing(error)
    with workflow("batch", retry_within="30m"):
        job(billing, orders)
    sandbox.advance("2h")
    assert (billing.list_orders("charge"), billing.list_orders("ship")) == ([1, 3], [1, 3])
    assert (billing.undone, sandbox.incidents()) == ([], [])


def test_a_retry_may_skip_that_record_again(sandbox):
    billing = Billing()
    with suppress(ConnectionError), workflow("batch", retry_within="30m"):
        skip(billing, (1, 2))
        raise ConnectionError
    with workflow("batch", retry_within="30m"):
        skip(billing, (1, 2, 3))
    sandbox.advance("2h")
    assert (billing.list_orders("ship"), billing.undone, sandbox.incidents()) == ([1, 3], [], [])


@pytest.mark.parametrize("orders", [(2,), (1, 2, 3)])
def test_a_job_that_ships_the_unpaid_order_is_undone(sandbox, orders):
    billing = Billing()

    @workflow.run("batch", retry_within="30m")
    def job():
        for order in orders:
            with suppress(ValueError):
                billing.charge(order)
            billing.ship(order)

    with pytest.raises(WorkflowTurned, match="refused_by"):
        job()
    sandbox.advance("2h")
    assert billing.books == {}


def test_a_plain_workflow_is_still_all_or_nothing(sandbox):
    billing = Billing()
    with pytest.raises(WorkflowTurned), workflow("batch"):
        skip(billing, (1, 2, 3))
    sandbox.advance("2h")
    assert billing.books == {}
