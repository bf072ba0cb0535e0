"""A job catches an error that its tool's `refused_by` does not list, and goes on."""

from contextlib import suppress

import pytest

from amends.producers import Succeeded, workflow
from amends.producers.flows import lifecycle
from amends.schemas.rules.versions import RULES_OF_0_9
from amends.testing import Sandbox
from amends.tools import (
    KEY,
    Absent,
    Present,
    Step,
    WorkflowTurned,
    compensable,
    current_step,
    irreversible,
    read_only,
)

JOBS = [{"retry_within": "30m"}, {"on_existing": "retry"}]


class Billing:
    """Order 2 cannot be charged."""

    def __init__(self, error=ValueError):
        self.books = {}  # by key
        self.is_down = False
        self.undone = []
        self.error = error
        self.charge, self.ship = map(self.declare, ("charge", "ship"))

    def declare(self, name):
        @compensable(name, resources=["input.order"], key_ttl="24h")
        def tool(order: int, key: str = KEY) -> str:
            if (name, order) == ("charge", 2):
                raise self.error("no such card")
            self.books[key] = (name, order)
            return key

        @tool.probe
        def find(step: Step) -> Present | Absent:
            if self.is_down:
                raise ConnectionRefusedError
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
            billing.charge(order)
            billing.ship(order)


def ship_anyway(billing, orders):
    for order in orders:
        with suppress(billing.error):
            billing.charge(order)
        billing.ship(order)


def list_incidents(sandbox):
    sandbox.advance("2h")
    return [each.kind for each in sandbox.incidents()]


@pytest.mark.parametrize("options", JOBS)
@pytest.mark.parametrize("error", [ValueError, TimeoutError])
@pytest.mark.parametrize("orders", [(2,), (1, 2), (2, 1, 3)])
@pytest.mark.parametrize("job", [skip, ship_anyway])
def test_a_call_without_effect_counts_as_refused(sandbox, job, orders, error, options):
    billing = Billing(error)
    with workflow("orders", **options) as run:
        job(billing, orders)
    assert isinstance(run.outcome, Succeeded)
    assert (list_incidents(sandbox), billing.undone) == ([], [])
    paid = sorted({*orders} - {2})
    assert billing.list_orders("charge") == paid
    assert billing.list_orders("ship") == (paid if job is skip else sorted(orders))


def test_a_retry_may_skip_that_record_again(sandbox):
    billing = Billing()
    with suppress(ConnectionError), workflow("batch", retry_within="30m"):
        skip(billing, (1, 2))
        raise ConnectionError
    with workflow("batch", retry_within="30m"):
        skip(billing, (1, 2, 3))
    assert (list_incidents(sandbox), billing.list_orders("ship"), billing.undone) == ([], [1, 3], [])


def test_the_success_does_not_wait_for_the_probe(sandbox):
    billing = Billing()
    billing.is_down = True
    with workflow("order", retry_within="30m", confirm="raise"):
        ship_anyway(billing, [2])
    sandbox.advance("1m")
    billing.is_down = False
    assert (list_incidents(sandbox), billing.list_orders("ship")) == ([], [2])


@pytest.mark.parametrize("options", JOBS)
@pytest.mark.parametrize("has_undo", [True, False])
@pytest.mark.parametrize("answer", ["no probe", "error", "present"])
def test_a_call_that_may_have_taken_effect_stays_and_opens_one_incident(sandbox, answer, has_undo, options):
    billing, undone = Billing(), []

    @compensable("pay") if has_undo else irreversible("pay")
    def pay() -> None:
        raise TimeoutError

    def find(step: Step) -> Present:
        if answer == "error":
            raise ValueError("the probe is broken")
        return Present(None, evidence=step.key)

    if has_undo:
        pay.undo(key_ttl="24h")(lambda key=KEY: undone.append(key))
    if answer != "no probe":
        pay.probe(find)
    with workflow("order", **options) as run:
        with suppress(TimeoutError):
            pay()
        billing.ship(1)
    assert isinstance(run.outcome, Succeeded)
    assert (list_incidents(sandbox), undone, billing.list_orders("ship")) == (["abandoned_call"], [], [1])
    sandbox.decide(*sandbox.incidents(), "accept-loss")
    assert list_incidents(sandbox) == []


@pytest.mark.parametrize("options", JOBS)
def test_a_failed_read_is_not_reported(sandbox, options):
    @read_only("look_up")
    def look_up() -> None:
        raise TimeoutError

    billing = Billing()
    with workflow("order", **options):
        with suppress(TimeoutError):
            look_up()
        billing.ship(1)
    assert (list_incidents(sandbox), billing.list_orders("ship")) == ([], [1])


@pytest.mark.parametrize("options", JOBS)
def test_a_call_that_was_accepted_but_had_no_effect_is_reported(sandbox, options):
    @compensable("debit", done_within="1m")
    def debit() -> str:
        current_step().accepted()
        return "debit-1"

    debit.undo(idempotency="natural", commutes=True)(lambda: None)
    debit.probe(lambda: Absent())
    billing = Billing()
    with workflow("order", **options):
        debit()
        billing.ship(1)
    assert (list_incidents(sandbox), billing.list_orders("ship")) == (["failed_after_success"], [1])


def test_a_plain_workflow_is_all_or_nothing(sandbox):
    billing = Billing()
    with pytest.raises(WorkflowTurned, match="refused_by"), workflow("batch"):
        skip(billing, (1, 2, 3))
    assert (list_incidents(sandbox), billing.books) == ([], {})


@pytest.mark.parametrize(
    ("job", "orders", "shipped", "kinds"),
    [
        (ship_anyway, (2,), [], []),
        (skip, (1, 2, 3), [1, 3], []),
        (ship_anyway, (1, 2, 3), [1, 2, 3], ["failed_after_success"]),
    ],
)
def test_a_job_of_an_earlier_release_keeps_its_verdict(sandbox, monkeypatch, job, orders, shipped, kinds):
    monkeypatch.setattr(lifecycle, "CURRENT_RULES", RULES_OF_0_9)
    monkeypatch.setattr(lifecycle, "KEEPS_ANSWER", "ignored")
    billing = Billing()
    with suppress(WorkflowTurned), workflow("orders", retry_within="30m"):
        job(billing, orders)
    assert (list_incidents(sandbox), billing.list_orders("ship")) == (kinds, shipped)


class Lossy:
    """The first request for order 2 takes effect, and loses its answer."""

    def __init__(self, key=KEY, undo=None, **options):
        self.books = {}

        @compensable("charge", resources=["input.order"], **options)
        def charge(order: int, key: str = key) -> str:
            key = key or current_step().key
            is_lost = order == 2 and key not in self.books
            self.books[key] = order
            if is_lost:
                raise TimeoutError
            return key

        @charge.probe
        def find(step: Step) -> Present | Absent:
            return Present(step.key, evidence=step.key) if step.key in self.books else Absent()

        undo = {"arguments": {"id": "output"}} if undo is None else undo
        charge.undo(idempotency="natural", commutes=True, **undo)(lambda id="": self.books.pop(id, None))
        self.charge = charge

    def bill(self, *orders):
        for order in orders:
            with suppress(TimeoutError):
                self.charge(order)

    def list_orders(self):
        return sorted(self.books.values())


@pytest.mark.parametrize("options", [{}, {"key": ""}])
@pytest.mark.parametrize("job", JOBS)
def test_a_charge_that_the_job_takes_for_failed_stays_and_is_reported(sandbox, options, job):
    service = Lossy(**options)
    with workflow("batch", **job):
        service.bill(1, 2, 3)
    assert (list_incidents(sandbox), service.list_orders()) == (["abandoned_call"], [1, 2, 3])
    [incident] = sandbox.incidents()
    assert "a later job may make it again" in incident.detail
    sandbox.decide(incident, "accept-loss")
    assert (list_incidents(sandbox), service.list_orders()) == ([], [1, 2, 3])


def test_it_is_refunded_with_undo_abandoned(sandbox):
    service = Lossy()
    with workflow("batch", retry_within="30m", undo_abandoned=True):
        service.bill(1, 2, 3)
    assert (list_incidents(sandbox), service.list_orders()) == ([], [1, 3])


@pytest.mark.parametrize("options", [{"undo": {"residue": "the mail stays"}}, {"key": "", "idempotency": "natural"}])
def test_a_mail_or_a_value_is_not_reported(sandbox, options):
    service = Lossy(**options)
    with workflow("batch", retry_within="30m"):
        service.bill(1, 2, 3)
    assert (list_incidents(sandbox), service.list_orders()) == ([], [1, 2, 3])


def test_a_mail_whose_outcome_stays_unknown_is_reported(sandbox):
    @compensable("mail")
    def mail() -> None:
        raise TimeoutError

    mail.undo(idempotency="natural", commutes=True, residue="the mail stays")(lambda: None)
    with workflow("batch", retry_within="30m"), suppress(TimeoutError):
        mail()
    assert list_incidents(sandbox) == ["abandoned_call"]


def test_a_charge_that_the_job_has_repeated_is_not_reported(sandbox):
    service = Lossy()
    with workflow("batch", retry_within="30m"):
        service.bill(1, 2, 2)
    assert (list_incidents(sandbox), service.list_orders()) == ([], [1, 2])


@pytest.mark.parametrize("key", [KEY, ""])
@pytest.mark.parametrize(
    ("first", "second", "kinds"),
    [
        ((1, 2, 3), (1, 2, 3), []),
        ((1, 2), (1, 3), []),  # the error has ended the try, and the retry may have asked the service
        ((1, 2, 3), (3, 4), ["abandoned_call"]),  # its cursor has passed the order
    ],
)
def test_an_earlier_tries_charge_is_reported_only_if_the_job_has_passed_over_it(sandbox, key, first, second, kinds):
    service = Lossy(key)
    with suppress(ConnectionError), workflow("batch", retry_within="30m"):
        service.bill(*first)
        raise ConnectionError
    sandbox.advance("2m")
    with workflow("batch", retry_within="30m"):
        service.bill(*second)
    assert (list_incidents(sandbox), service.list_orders()) == (kinds, sorted({*first, *second}))


def test_nor_is_one_that_an_earlier_retry_has_repeated(sandbox):
    service = Lossy()
    with suppress(ConnectionError), workflow("batch", retry_within="30m"):
        service.bill(1, 2, 3)
        raise ConnectionError
    sandbox.advance("2m")
    with suppress(ConnectionError), workflow("batch", retry_within="30m"):
        service.bill(1, 2, 3)
        raise ConnectionError
    with workflow("batch", retry_within="30m"):
        service.bill(3, 4)
    assert (list_incidents(sandbox), service.list_orders()) == ([], [1, 2, 3, 4])


def test_a_job_that_an_earlier_release_has_begun_keeps_its_work_if_its_retry_returns(sandbox, monkeypatch):
    billing = Billing()
    with monkeypatch.context() as old:
        old.setattr(lifecycle, "CURRENT_RULES", RULES_OF_0_9)
        old.setattr(lifecycle, "KEEPS_ANSWER", "ignored")
        with suppress(ConnectionError), workflow("orders", retry_within="30m"):
            raise ConnectionError
    with workflow("orders", retry_within="30m"):
        ship_anyway(billing, (2,))
    sandbox.advance("1h")
    assert (billing.list_orders("ship"), billing.undone) == ([2], [])
