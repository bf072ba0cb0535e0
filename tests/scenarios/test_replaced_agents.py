"""An agent goes on after another has taken its workflow over. The agency's books must hold no unreported trip."""

import asyncio
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager, suppress

import pytest

from amends import job
from amends.integrations.mcp_proxy.workflows import Client, Workflows
from amends.producers import once, workflow
from amends.producers.execution.scope.heartbeats import Heartbeats
from amends.producers.extension import configure
from amends.testing import AgentKilled, Sandbox
from amends.tools import KEY, AlreadyEnded, AlreadyRunning, compensable


@pytest.fixture
def sandbox():
    with Sandbox() as opened:
        yield opened


class Agency:
    def __init__(self):
        self.trips = {}  # by key

        @compensable("agency.book", resources=["input.offer"])
        def book(offer: str, key: str = KEY) -> str:
            self.trips[key] = offer
            return offer

        book.undo()(lambda key=KEY: None)
        self.book = book


def stall(sandbox, monkeypatch):
    """Let a lease pass without any heartbeat."""
    monkeypatch.setattr(Heartbeats, "due", lambda *_: [])
    monkeypatch.setattr(Heartbeats, "of_agent", lambda *_: [])
    sandbox.advance("2m")


@contextmanager
def stalled_agent(opened):
    """Enter a workflow in another thread, and yield a function that runs code in it."""
    with ThreadPoolExecutor(1) as thread:
        thread.submit(opened.__enter__).result()
        try:
            yield lambda work: thread.submit(work).result()
        finally:
            with suppress(AlreadyRunning):
                thread.submit(opened.__exit__, None, None, None).result()


@pytest.mark.parametrize(("wanted", "reported"), [("train", ["abandoned_call"]), ("flight", [])])
def test_a_call_that_only_the_replaced_agent_has_made_is_reported(sandbox, wanted, reported):
    agency = Agency()
    with stalled_agent(workflow("trip")) as wake:
        wake(lambda: agency.book("hotel"))
        with workflow("trip", on_existing="resume"):
            wake(lambda: agency.book("flight"))
            agency.book(wanted)
    sandbox.advance("5m")
    assert set(agency.trips.values()) == {"hotel", "flight", wanted}
    assert [each.kind for each in sandbox.incidents()] == reported
    assert all("agency.book" in each.detail and "replaced" in each.detail for each in sandbox.incidents())


def test_one_call_of_the_owner_does_not_stand_for_two_of_the_replaced_agent(sandbox):
    agency = Agency()
    with stalled_agent(workflow("trip")) as wake:
        wake(lambda: agency.book("hotel"))
        with workflow("trip", on_existing="resume"):
            agency.book("seat")
            wake(lambda: (agency.book("seat"), agency.book("seat")))
    sandbox.advance("5m")
    assert list(agency.trips.values()) == ["hotel", "seat", "seat"]
    assert [each.kind for each in sandbox.incidents()] == ["abandoned_call"]


def test_a_call_that_a_later_owner_has_replayed_is_not_reported(sandbox):
    agency = Agency()
    with stalled_agent(workflow("trip")) as wake:
        wake(lambda: agency.book("hotel"))
        with stalled_agent(workflow("trip", on_existing="resume")):
            wake(lambda: agency.book("flight"))
            with workflow("trip", on_existing="resume"):
                agency.book("flight")
    assert (list(agency.trips.values()), sandbox.incidents()) == (["hotel", "flight"], [])


def turn(**options):
    opened = workflow("trip", undo_abandoned=True, **options)
    configure(opened, keeps_finished=True)
    return opened


@pytest.mark.parametrize(("is_killed", "reported"), [(True, ["failed_after_success"]), (False, [])])
def test_a_replaced_agents_failure_is_reported_unless_its_successor_finishes(sandbox, is_killed, reported):
    agency = Agency()
    first = turn()
    with ThreadPoolExecutor(1) as thread:
        thread.submit(first.__enter__).result()
        thread.submit(agency.book, "hotel").result()
        with suppress(AgentKilled), turn(on_existing="resume"):
            thread.submit(first.__exit__, ValueError, ValueError("a guardrail"), None).result()
            if is_killed:
                sandbox.kill_in(agency.book, after_effect=False)
                agency.book("train")
    sandbox.advance("5m")
    assert [(each.kind, "agency.book" in each.detail) for each in sandbox.incidents()] == [
        (it, True) for it in reported
    ]


def test_a_booking_with_the_replaced_workers_own_choice_is_reported(sandbox, monkeypatch):
    agency = Agency()
    first = workflow("trip", retry_within="30m")
    with stalled_agent(first) as wake:
        offer = wake(lambda: once("offer", lambda: "flight"))
        with monkeypatch.context() as frozen:
            frozen.setattr(first._session.scope.status, "admit", lambda _: False)
            stall(sandbox, monkeypatch)
            with workflow("trip", retry_within="30m"):
                agency.book(once("offer", lambda: "train"))
                wake(lambda: agency.book(offer))
    assert list(agency.trips.values()) == ["train", "flight"]
    assert [(each.kind, each.tool_name) for each in sandbox.incidents()] == [("abandoned_call", "agency.book")]


def test_a_replaced_worker_does_not_return_its_own_choice(sandbox, monkeypatch):
    agency = Agency()
    first = workflow("trip", retry_within="30m")
    with ThreadPoolExecutor(1) as thread:
        thread.submit(first.__enter__).result()
        thread.submit(once, "offer", lambda: "flight").result()
        stall(sandbox, monkeypatch)
        with workflow("trip", retry_within="30m"):
            agency.book(once("offer", lambda: "train"))
        with pytest.raises(AlreadyEnded, match="succeeded"):
            thread.submit(first.__exit__, None, None, None).result()
    assert (list(agency.trips.values()), sandbox.incidents()) == (["train"], [])


def test_a_replaced_worker_returns_the_result_of_its_successor(sandbox, monkeypatch):
    agency = Agency()
    offers = ["flight", "train"]

    @job(id="trip-{user}")
    def plan(user: str) -> str:
        offer = once("offer", lambda: offers.pop(0))
        if offers:
            stall(sandbox, monkeypatch)
            with ThreadPoolExecutor(1) as thread:
                thread.submit(plan, user).result()
            return offer
        return agency.book(offer)

    assert (plan("ada"), list(agency.trips.values()), sandbox.incidents()) == ("train", ["train"], [])


def test_a_clients_success_includes_its_calls_through_every_replica_of_the_proxy(sandbox):
    agency = Agency()

    async def use_replicas():
        first, second = (Workflows(sandbox.runtime, "agency", undo_on_disconnect=False) for _ in range(2))
        client = Client(has_own_workflow=False)
        for replica, offer in ((first, "hotel"), (second, "train"), (first, "taxi")):
            async with replica.calling(client, "trip", "") as opened:
                await asyncio.to_thread(opened.bind(agency.book), offer)
        assert await second.report(client, "trip", failed=False) == ""
        await first.disconnect(client)

    asyncio.run(use_replicas())
    sandbox.advance("5m")
    assert (list(agency.trips.values()), sandbox.incidents()) == (["hotel", "train", "taxi"], [])
