"""A job catches an error that its tool's `refused_by` does not list, and goes on."""

from contextlib import suppress

import pytest

from amends.producers import Succeeded, workflow
from amends.testing import Sandbox
from amends.tools import KEY, Absent, NotConfirmed, Present, Step, WorkflowTurned, compensable, current_step


class Billing:
    """Order 2 cannot be charged."""

    def __init__(self, error=ValueError, resources=("input.order",)):
        self.books = {}  # by key
        self.is_down = False
        self.resources = resources
        self.undone = []
        self.error = error
        self.register, self.charge, self.ship, self.report = map(self.declare, ("register", "charge", "ship", "report"))

    def declare(self, name):
        @compensable(name, resources=self.resources, key_ttl="24h")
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


def report_failures(billing, orders):
    for order in orders:
        try:
            billing.charge(order)
        except billing.error:
            billing.report(order)
        else:
            billing.ship(order)


def send_summary(billing, orders):
    billing.register(900)
    skip(billing, orders)
    billing.report("2 were billed, and order 2 has failed")


def leave_half_a_record(billing, orders):
    for order in orders:
        billing.register(order)
        skip(billing, [order])


def ship_anyway(billing, orders):
    for order in orders:
        with suppress(billing.error):
            billing.charge(order)
        billing.ship(order)


def list_incidents(sandbox):
    sandbox.advance("2h")
    return [each.kind for each in sandbox.incidents()]


@pytest.mark.parametrize("error", [ValueError, TimeoutError])
@pytest.mark.parametrize("orders", [(1, 2, 3), (2, 1, 3), (1, 3, 2)])
@pytest.mark.parametrize("resources", [("input.order",), ()])
@pytest.mark.parametrize("job", [skip, report_failures, send_summary])
def test_a_batch_that_skips_a_record_keeps_the_others(sandbox, job, resources, orders, error):
    billing = Billing(error, resources)
    with workflow("batch", retry_within="30m"):
        job(billing, orders)
    assert (list_incidents(sandbox), billing.undone) == ([], [])
    assert (billing.list_orders("charge"), billing.list_orders("ship")) == ([1, 3], [1, 3])


@pytest.mark.parametrize("job", [skip, report_failures])
def test_a_batch_with_only_a_bad_record_left_just_ends(sandbox, job):
    billing = Billing()
    for night in ("monday", "tuesday"):
        with workflow(night, retry_within="30m"):
            job(billing, [2])
    assert (list_incidents(sandbox), billing.undone, billing.list_orders("ship")) == ([], [], [])
    assert billing.list_orders("report") == ([2, 2] if job is report_failures else [])


def test_its_mail_may_be_a_false_confirmation_so_an_operator_hears_of_it(sandbox):
    billing, mails = Billing(), []

    @compensable("mail")
    def mail(to: object) -> None:
        mails.append(to)

    mail.undo(idempotency="natural", commutes=True, residue="the mail stays")(lambda: None)
    with workflow("batch", retry_within="30m") as job:
        skip(billing, [2])
        mail("accounts")
    assert isinstance(job.outcome, Succeeded)
    assert (mails, list_incidents(sandbox)) == (["accounts"], ["failed_after_success"])


def test_an_operator_hears_of_a_batch_whose_records_all_fail(sandbox):
    billing = Billing()
    with workflow("batch", retry_within="30m"):
        skip(billing, [2])
        with suppress(ValueError):
            billing.charge.options(call_id="another")(2)
    assert (billing.books, list_incidents(sandbox)) == ({}, ["failed_after_success"])


@pytest.mark.parametrize("error", [TimeoutError, ConnectionResetError, RuntimeError])
def test_it_is_retried_if_that_record_may_have_met_an_outage(sandbox, error):
    billing = Billing(error)
    with pytest.raises(WorkflowTurned), workflow("batch", retry_within="30m"):
        skip(billing, [2])
    assert (list_incidents(sandbox), billing.books) == ([], {})


def test_it_is_undone_if_its_child_has_shipped_that_record(sandbox):
    billing = Billing()

    @workflow.run("order", retry_within="30m")
    def fulfil():
        skip(billing, [2])
        with workflow("parcel"):
            billing.ship(2)

    with pytest.raises(WorkflowTurned):
        fulfil()
    assert (list_incidents(sandbox), billing.books) == ([], {})


def test_a_retry_may_skip_that_record_again(sandbox):
    billing = Billing()
    with suppress(ConnectionError), workflow("batch", retry_within="30m"):
        skip(billing, (1, 2))
        raise ConnectionError
    with workflow("batch", retry_within="30m"):
        skip(billing, (1, 2, 3))
    assert (list_incidents(sandbox), billing.list_orders("ship"), billing.undone) == ([], [1, 3], [])


@pytest.mark.parametrize("resources", [("input.order",), ()])
@pytest.mark.parametrize(
    ("job", "orders"), [(ship_anyway, (1, 2, 3)), (leave_half_a_record, (1, 2, 3)), (skip, (1, 2))]
)
def test_any_other_batch_is_kept_and_reported(sandbox, job, orders, resources):
    billing = Billing(resources=resources)
    with workflow("batch", retry_within="30m"):
        job(billing, orders)
    assert (list_incidents(sandbox), billing.undone) == (["failed_after_success"], [])


def test_so_is_one_that_ships_only_the_unpaid_order(sandbox):
    billing = Billing()
    with workflow("batch", retry_within="30m"):
        billing.charge(1)
        billing.charge(3)
        ship_anyway(billing, [2])
    assert list_incidents(sandbox) == ["failed_after_success"]


@pytest.mark.parametrize("resources", [("input.order",), ()])
@pytest.mark.parametrize(("parcel", "is_reported"), [([1, 3], False), ([1, 2, 3], True), ({"1": 0, "2": 0}, True)])
def test_so_is_one_whose_last_call_names_it(sandbox, resources, parcel, is_reported):
    billing = Billing(resources=resources)
    with workflow("batch", retry_within="30m"):
        skip(billing, (1, 2, 3))
        billing.report(parcel)
    assert list_incidents(sandbox) == ["failed_after_success"] * is_reported


@pytest.mark.parametrize(("with_parcel", "is_reported"), [((1, 4), False), ((2,), True), ((2, 4), True)])
def test_so_is_one_that_ships_some_orders_under_another_id(sandbox, with_parcel, is_reported):
    billing = Billing()
    with workflow("batch", retry_within="30m"):
        for order in (1, 2, 3, 4):
            with suppress(billing.error):
                billing.charge(order)
            if order in with_parcel:
                billing.ship(order + 100)
    assert list_incidents(sandbox) == ["failed_after_success"] * is_reported


def test_so_is_one_that_has_charged_only_an_orders_postage(sandbox):
    billing = Billing(resources=())
    with workflow("batch", retry_within="30m"):
        for order in (1, 2, 3):
            with suppress(billing.error):
                billing.charge(order)
            billing.charge([order, "postage"])
            billing.ship(order)
    assert list_incidents(sandbox) == ["failed_after_success"]


def test_so_is_one_whose_child_ships_it(sandbox):
    billing = Billing()
    with workflow("batch", retry_within="30m"):
        skip(billing, (1, 2, 3))
        with workflow("parcel"):
            billing.ship(2)
    assert list_incidents(sandbox) == ["failed_after_success"]


@pytest.mark.parametrize("parcels", [[2], [2, 2]])
def test_a_job_for_one_order_is_undone_and_told(sandbox, parcels):
    billing = Billing()
    with pytest.raises(WorkflowTurned, match="refused_by"), workflow("order", retry_within="30m"):
        ship_anyway(billing, parcels)
    assert (list_incidents(sandbox), billing.books) == ([], {})


def test_it_is_reported_instead_if_it_has_returned_before_the_probe_can_answer(sandbox):
    billing = Billing()
    billing.is_down = True
    with workflow("order", retry_within="30m"):
        ship_anyway(billing, [2])
    sandbox.advance("1h")
    billing.is_down = False
    assert (list_incidents(sandbox), billing.list_orders("ship")) == (["failed_after_success"], [2])


def test_it_is_still_undone_if_it_has_raised_instead_so_that_its_queue_retries_it(sandbox):
    billing = Billing()
    billing.is_down = True
    options = {"retry_within": "30m", "remember_for": "14d", "confirm": "raise"}
    with pytest.raises(NotConfirmed), workflow("order", **options):
        ship_anyway(billing, [2])
    sandbox.advance("1m")
    billing.is_down = False
    assert (list_incidents(sandbox), billing.books) == ([], {})
    with workflow("order", **options):
        billing.charge(1)
    assert billing.list_orders("charge") == [1]


def test_a_plain_workflow_is_all_or_nothing(sandbox):
    billing = Billing()
    with pytest.raises(WorkflowTurned), workflow("batch"):
        skip(billing, (1, 2, 3))
    assert (list_incidents(sandbox), billing.books) == ([], {})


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
@pytest.mark.parametrize("job", [{"retry_within": "30m"}, {"on_existing": "retry"}])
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


def test_nor_is_a_charge_that_the_job_has_repeated(sandbox):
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
