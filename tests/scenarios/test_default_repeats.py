"""What becomes of an id that comes again, in a program that passes no option for that."""

from contextlib import ExitStack, nullcontext, suppress

import pytest
from werkzeug.test import Client

import amends
from amends.integrations.wsgi import WorkflowMiddleware
from amends.schemas.attributes.jobs import REMEMBER_FOR


@pytest.fixture
def sandbox():
    with amends.Sandbox() as made:
        yield made


@pytest.fixture
def payments():
    return {}


@pytest.fixture
def charge(payments):
    @amends.compensable("payments.charge")
    def charge(*, key: str = amends.KEY) -> None:
        payments[key] = 100

    @charge.undo()
    def refund(*, key: str = amends.KEY) -> None:
        payments[key] = -100

    return charge


@pytest.mark.parametrize(
    ("id", "options", "refused_at", "free_at"),
    [
        ("bill-{customer}", {}, "19h", "2h"),
        ("bill-{customer}", {"on_existing": "resume"}, "19h", "2h"),
        ("bill-{customer}", {"on_existing": "retry"}, "13d", "2d"),
        ("bill-{customer}", {"retry_within": "30m"}, "13d", "2d"),
        ("bill-{customer}", {"on_existing": "resume", "remember_for": "3d"}, "2d", "2d"),
        ("bill-{customer}", {"on_existing": "refuse"}, "30m", "1h"),
        ("hourly", {}, "30m", "1h"),
        ("hourly", {"retry_within": "30m"}, "30m", "1h"),
    ],
)
def test_a_finished_id_is_refused_for_its_time(id, options, refused_at, free_at, sandbox, charge, payments):
    bill = amends.workflow.run(id, **options)(lambda customer: charge())
    bill("ada")
    sandbox.advance(refused_at)
    with nullcontext() if "remember_for" in options else pytest.raises(amends.AlreadyRunning):
        bill("ada")
    assert list(payments.values()) == [100]
    sandbox.advance(free_at)
    bill("ada")
    assert list(payments.values()) == [100, 100]


def test_a_resume_replays_a_success_within_the_hour(sandbox, charge, payments):
    for _ in range(2):
        with amends.workflow("order-7", on_existing="resume"):
            charge()
        sandbox.advance("20m")
    assert list(payments.values()) == [100]


def test_a_success_after_a_pause_is_remembered(sandbox, charge, payments):
    with amends.workflow("order-7") as first:
        charge()
        first.pause("waiting for the customer")
    with amends.workflow("order-7", on_existing="resume_only"):
        charge()
    sandbox.advance("2h")
    with pytest.raises(amends.AlreadyEnded), amends.workflow("order-7"):
        charge()
    assert list(payments.values()) == [100]


def test_a_failed_workflow_runs_again_once_it_is_undone(sandbox, charge, payments):
    with suppress(ConnectionError), amends.workflow("order-7"):
        charge()
        raise ConnectionError
    with amends.workflow("order-7"):
        charge()
    assert (list(payments.values()), sandbox.incidents()) == ([100, -100, 100], [])


def test_a_child_that_has_failed_is_still_refused(sandbox, charge, payments):
    with amends.workflow("order-7"):
        with suppress(ConnectionError), amends.workflow("payment-7"):
            raise ConnectionError
        with pytest.raises(amends.AlreadyRunning), amends.workflow("payment-7"):
            charge()
    assert payments == {}


@pytest.mark.parametrize("options", [{}, {"on_existing": "resume"}])
def test_a_success_that_was_not_written_is_not_confirmed(options, sandbox, charge, payments):
    @amends.workflow.run("order-{order}", **options)
    def check_out(order):
        charge()
        outage.enter_context(sandbox.ledger_down())

    with ExitStack() as outage:
        with pytest.raises(amends.NotConfirmed):
            check_out(7)
        sandbox.advance("3m")
    sandbox.advance("5m")
    assert list(payments.values()) == [100, -100]


@pytest.mark.parametrize("delay", ["2h", "13d"])
def test_an_agents_job_is_not_done_twice(delay, sandbox, charge, payments):
    tools = amends.protect([charge])

    def deliver():
        with amends.answering("fulfil-7"), tools.task() as task:
            task.call_tools([("charge", {}, "call-1")])
            task.finish("Done.")

    deliver()
    sandbox.advance(delay)
    with pytest.raises(amends.Rejected):
        deliver()
    assert list(payments.values()) == [100]


def serve(charge, root):
    def pay(environ, start_response):
        charge()
        start_response("200 OK", [])
        return [b"paid"]

    return Client(WorkflowMiddleware(pay, root=root))


def test_a_named_request_is_replayed_at_first_and_refused_later(sandbox, charge, payments):
    client = serve(charge, root=lambda environ: environ["PATH_INFO"])
    codes = []
    for delay in ("5m", "13d", "1s"):
        codes.append(client.post("/orders/7", buffered=True).status_code)
        sandbox.advance(delay)
    assert (codes, list(payments.values())) == ([200, 200, 409], [100])


def test_a_generated_id_is_not_remembered(sandbox, charge, payments):
    serve(charge, root=True).post("/orders", buffered=True)
    with amends.protect([charge]).task() as task:
        task.call_tools([("charge", {}, "call-1")])
        task.finish("Done.")
    assert list(payments.values()) == [100, 100]
    assert [event for event in sandbox.events() if REMEMBER_FOR in event.attributes] == []
