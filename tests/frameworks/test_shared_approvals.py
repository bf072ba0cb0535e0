"""A contract's `approval=` pauses a run as its framework does, and only an operator's decision lets the call run."""

import asyncio
import queue
import threading
import time
from contextlib import suppress

import pytest
from tests.frameworks import travel
from tests.frameworks.payments import paying_trip, payment, tip
from tests.frameworks.trips import call, flight

from amends.integrations import wait_for_approvals, wait_for_approvals_async, watch_approvals
from amends.producers import ProducerSettings
from amends.testing import Sandbox
from amends.tools import NotApproved

pytestmark = pytest.mark.sampled

PAYMENTS = pytest.mark.parametrize(("tool", "paid"), [("pay", "payment 5"), ("tip", "tip 5")])


@pytest.fixture
def pausing(needs, backend):
    needs("pauses")


def run(trip):
    return asyncio.run(trip.run())


def resume(trip, reply, *, approve=True):
    return asyncio.run(trip.resume(reply, approve=approve))


def decide(backend, decision, *requests):
    """Decide these requests, or else all."""
    waiting = [each for each in backend.incidents() if not requests or each.incident_id in {r.id for r in requests}]
    assert waiting
    for incident in waiting:
        backend.decide(incident, decision, by="ann", reason="checked the invoice")


def states(trip):
    return sorted(request.state for request in wait_for_approvals(trip.workflow_id, within=0))


def has_succeeded(backend, trip):
    backend.settle()
    return (backend.phase(trip.workflow_id), backend.incidents(), trip.runs[-1].approvals) == ("SUCCEEDED", [], ())


# The decision


@PAYMENTS
def test_the_run_pauses_and_the_approved_call_runs_once(driver, pausing, backend, world, tool, paid):
    trip = paying_trip(driver, flight(), call(tool, amount=5), "Paid.")
    reply = run(trip)
    (request,), (incident,) = trip.runs[-1].approvals, backend.incidents()
    assert (request.id, request.tool, request.arguments) == (incident.incident_id, incident.tool_name, {"amount": 5})
    assert (trip.runs[-1].paused, world.requests(), states(trip)) == (True, ["flight Rome"], ["pending"])
    backend.advance("10m")
    decide(backend, "approve")
    assert resume(trip, reply).text == "Paid."
    assert world.requests() == ["flight Rome", paid]
    assert has_succeeded(backend, trip)


@pytest.mark.core
def test_the_run_does_not_wait_before_it_pauses(driver, needs, world):
    needs("pauses")
    with Sandbox(contracts=travel.CONTRACTS, settings=ProducerSettings()):  # a wait would last a minute, and raise
        assert run(paying_trip(driver, payment())).pause is not None


def test_the_application_cannot_approve_in_the_operators_place(driver, pausing, backend, world):
    trip = paying_trip(driver, payment(), "Paid.")
    reply = resume(trip, resume(trip, run(trip)))
    assert (reply.text, world.requests(), len(trip.script.requests)) == (None, [], 1)
    assert [request.id for request in trip.runs[-1].approvals] == [each.incident_id for each in backend.incidents()]
    decide(backend, "approve")
    assert (resume(trip, reply).text, world.requests()) == ("Paid.", ["payment 5"])


@PAYMENTS
def test_a_rejection_reaches_the_model_and_is_no_failure(driver, pausing, backend, world, tool, paid):
    trip = paying_trip(driver, flight(), call(tool, amount=5), "Not paid.")
    reply = run(trip)
    decide(backend, "reject")
    (request,) = wait_for_approvals(trip.workflow_id)
    assert (request.state, request.by, request.reason) == ("rejected", "ann", "checked the invoice")
    assert resume(trip, reply).text == "Not paid."
    assert "an operator rejected it (checked the invoice)" in trip.script.requests[-1]
    assert (world.requests(), world.booked()) == (["flight Rome"], ["flight Rome"])
    assert has_succeeded(backend, trip)


@pytest.mark.parametrize("decision", [None, "approve", "reject"])
def test_a_call_that_the_application_declines_does_not_run(driver, pausing, backend, world, decision):
    trip = paying_trip(driver, flight(), payment(), "Not paid.")
    reply = run(trip)
    if decision:
        decide(backend, decision)
    assert resume(trip, reply, approve=False).text == "Not paid."
    assert (world.requests(), world.booked()) == (["flight Rome"], ["flight Rome"])
    assert has_succeeded(backend, trip)


def test_a_declined_request_leaves_the_operators_list_while_the_run_goes_on(driver, pausing, backend, world):
    trip = paying_trip(driver, payment(5), payment(3), "Paid less.")
    reply = resume(trip, run(trip), approve=False)
    (request,) = trip.runs[-1].approvals
    assert (request.arguments, [each.incident_id for each in backend.incidents()]) == ({"amount": 3}, [request.id])
    assert wait_for_approvals(trip.workflow_id, within=0) == (request,)
    decide(backend, "approve")
    assert (resume(trip, reply).text, world.requests()) == ("Paid less.", ["payment 3"])


@pytest.mark.core
def test_the_grant_of_a_declined_call_does_not_cover_an_equal_one(driver, pausing, backend, world):
    trip = paying_trip(driver, payment(), payment(), "Paid.")
    reply = run(trip)
    decide(backend, "approve")
    reply = resume(trip, reply, approve=False)
    assert (reply.text, world.requests(), states(trip)) == (None, [], ["pending"])
    decide(backend, "approve")
    assert (resume(trip, reply).text, world.requests()) == ("Paid.", ["payment 5"])


@pytest.mark.parametrize("was_granted", [False, True])
def test_an_expired_request_is_made_again(driver, pausing, backend, world, was_granted):
    trip = paying_trip(driver, payment(), "Paid.", pause="30d")
    reply = run(trip)
    if was_granted:
        decide(backend, "approve")
    backend.advance("3d")
    assert [request.state for request in wait_for_approvals(trip.workflow_id)] == ["expired"]
    reply = resume(trip, reply)
    assert (reply.text, world.requests(), states(trip)) == (None, [], ["pending"])
    decide(backend, "approve")
    assert (resume(trip, reply).text, world.requests()) == ("Paid.", ["payment 5"])
    assert has_succeeded(backend, trip)


@pytest.mark.parametrize("tool", ["pay", "tip", "check_out"])
@pytest.mark.core
def test_a_rollback_of_the_paused_run_opens_no_incident(driver, pausing, backend, world, tool):
    trip = paying_trip(driver, flight(), call(tool, amount=5))
    run(trip)
    backend.roll_back(trip.workflow_id)
    assert (backend.phase(trip.workflow_id), backend.incidents(), world.booked()) == ("COMPENSATED", [], [])
    assert [request.state for request in wait_for_approvals(trip.workflow_id)] == ["obsolete"]


def test_a_streamed_run_pauses_too(driver, pausing, needs, backend, world):
    needs("streams")
    trip = paying_trip(driver, flight(), payment())

    async def read():
        async for _ in trip.stream():
            if trip.runs:  # a LlamaIndex stream stays open during a pause
                break

    asyncio.run(read())
    assert (trip.runs[-1].paused, states(trip), world.requests()) == (True, ["pending"], ["flight Rome"])


# Learning of the decision


def test_the_application_can_wait_or_be_called_back(driver, pausing, backend, world):
    trip = paying_trip(driver, payment(), "Paid.")
    reply, called = run(trip), queue.Queue()
    watch_approvals(trip.workflow_id, called.put)

    async def wait():
        waits = wait_for_approvals_async(trip.workflow_id), asyncio.to_thread(wait_for_approvals, trip.workflow_id)
        waiting = asyncio.gather(*waits)
        early = await wait_for_approvals_async(trip.workflow_id, within="50ms")
        assert (early[0].state, waiting.done(), called.empty()) == ("pending", False, True)
        decide(backend, "approve")
        return await waiting

    results = [*asyncio.run(wait()), called.get(timeout=60)]
    assert [(request.state, request.by) for (request,) in results] == [("approved", "ann")] * 3
    assert (resume(trip, reply).text, world.requests()) == ("Paid.", ["payment 5"])


# Several calls


@pytest.mark.parametrize("is_first", [False, True])
def test_a_call_beside_one_that_waits_runs_once(driver, pausing, backend, world, is_first):
    others = flight() + call("send_postcard", city="Rome")
    trip = paying_trip(driver, payment() + others if is_first else others + payment(), "Paid.")
    reply = resume(trip, run(trip))
    decide(backend, "approve")
    assert resume(trip, reply).text == "Paid."
    assert world.requests() == ["flight Rome", "payment 5", "postcard Rome"]
    assert all(world.find(what) in trip.script.requests[-1] for what in world.booked()), "the model lost a result"
    assert has_succeeded(backend, trip)


@pytest.mark.parametrize("first", [5, 7])
@pytest.mark.parametrize("decision", ["approve", "reject"])
def test_two_requests_of_one_response_are_decided_separately(driver, pausing, backend, world, first, decision):
    trip = paying_trip(driver, payment(5) + payment(7), "Done.")
    reply = run(trip)
    requests = {request.arguments["amount"]: request for request in trip.runs[-1].approvals}
    assert (sorted(requests), states(trip)) == ([5, 7], ["pending", "pending"])
    decide(backend, "approve", requests.pop(first))
    reply = resume(trip, reply)
    assert (reply.text, trip.runs[-1].approvals) == (None, tuple(requests.values()))
    decide(backend, decision)
    assert resume(trip, reply).text == "Done."
    assert world.requests() == (["payment 5", "payment 7"] if decision == "approve" else [f"payment {first}"])
    assert all(world.find(what) in trip.script.requests[-1] for what in world.booked()), "the model lost a result"
    assert has_succeeded(backend, trip)


@pytest.mark.parametrize("approve", [True, False])
def test_a_tool_can_need_the_frameworks_approval_and_an_operators(driver, pausing, needs, backend, world, approve):
    needs("approvals")
    trip = paying_trip(driver, payment(), "Done.", needs_approval=["pay"])
    reply = run(trip)
    assert backend.incidents() == []
    reply = resume(trip, resume(trip, reply))
    assert (reply.text, world.requests(), states(trip)) == (None, [], ["pending"])
    decide(backend, "approve")
    assert resume(trip, reply, approve=approve).text == "Done."
    assert world.requests() == ["payment 5"] * approve
    assert has_succeeded(backend, trip)


# Wrappers


@pytest.mark.parametrize("decision", ["approve", "reject"])
def test_an_approval_inside_a_wrapper_pauses_the_run(driver, pausing, backend, world, decision):
    trip = paying_trip(driver, call("check_out", amount=5), "Done.")
    reply = run(trip)
    assert [(request.tool, request.arguments) for request in trip.runs[-1].approvals] == [("travel.tip", {"amount": 5})]
    decide(backend, decision)
    assert resume(trip, reply).text == "Done."
    assert world.requests() == ["hotel Rome", *["tip 5"] * (decision == "approve")]
    assert has_succeeded(backend, trip)


# Waiting in place


def approve_when_asked(backend):
    def approve():
        give_up_at = time.monotonic() + 60
        while not backend.incidents() and time.monotonic() < give_up_at:
            time.sleep(0.01)
        decide(backend, "approve")

    thread = threading.Thread(target=approve)
    thread.start()
    return thread


@pytest.mark.core
def test_a_call_waits_in_place_if_the_setting_says_how_long(driver, world):
    with Sandbox(contracts=travel.CONTRACTS, settings=ProducerSettings(approval_within_ms=120_000)) as backend:
        trip, operator = paying_trip(driver, payment(), "Paid."), approve_when_asked(backend)
        assert (run(trip).text, len(trip.runs), world.requests()) == ("Paid.", 1, ["payment 5"])
        operator.join()


@pytest.mark.core
def test_a_call_waits_in_place_if_it_says_how_long(driver, backend, world):
    def check_out(amount: int) -> dict:
        """Tip the guide."""
        return tip.options(approval_within="2m")(amount)

    trip = paying_trip(driver, call("check_out", amount=5), "Paid.", tools=[check_out])
    operator = approve_when_asked(backend)
    assert (run(trip).text, len(trip.runs), world.requests()) == ("Paid.", 1, ["tip 5"])
    operator.join()


def test_a_wait_in_place_that_runs_out_stops_the_run_with_advice_for_an_agent(driver, world):
    with Sandbox(contracts=travel.CONTRACTS, settings=ProducerSettings(approval_within_ms=50)) as backend:
        trip = paying_trip(driver, flight(), payment())
        with suppress(NotApproved):  # the tool loop's driver catches it, as its users do
            run(trip)
        error = trip.runs[-1].stopped
        assert ("wait_for_approvals" in str(error), "wf." in str(error)) == (True, False)
        assert (trip.runs[-1].paused, world.booked()) == (True, ["flight Rome"])
        assert [request.id for request in trip.runs[-1].approvals] == [backend.incidents()[0].incident_id]
