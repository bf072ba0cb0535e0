"""How one tool call is recorded on every framework: changed arguments, error texts, interrupts, wrappers, threads."""

import asyncio
import logging
import threading

import pytest
from tests.frameworks import interrupts, travel
from tests.frameworks.trips import Trip, call, car, flight
from tests.frameworks.world import World
from typing_extensions import TypedDict

from amends.integrations import RolledBack
from amends.testing import Sandbox
from amends.tools import KEY, Step, compensable, contract

TAXI = "taxi Cab"


def taxi():
    return call("book_taxi", company="Cab")


def taxi_contract(*, probe=None, **options):
    declared = contract("book_taxi", effect="compensable", **options)
    declared.undo(**travel.BY_ID)(travel.cancel_taxi)
    if probe is not None:
        declared.probe(settles_in="100ms")(probe)
    return [travel.searches, travel.flight, travel.car, declared]


def find_taxi(step: Step):
    return travel._found(TAXI)


def kinds(sandbox):
    sandbox.advance("10m")
    return [incident.kind for incident in sandbox.incidents()]


# Changed arguments


class Stop(TypedDict):
    via: list[str]


@pytest.mark.parametrize("is_decorated", [False, True])
def test_a_tool_that_changes_its_arguments_is_retried_as_the_same_call(driver, world, is_decorated):
    received, by_key = [], {}

    def book(stops, key):
        received.append(list(stops[0]["via"]))
        stops[0]["via"].append("depot")
        if key not in by_key:
            by_key[key] = world.book(TAXI)
        if len(received) == 1:
            raise TimeoutError("the response was lost")
        return by_key[key]

    if is_decorated:

        @compensable("travel.taxi")
        def book_taxi(stops: list[Stop], key: str = KEY) -> dict:
            """Book a taxi."""
            return book(stops, key)

        book_taxi.undo(**travel.BY_ID)(travel.cancel_taxi)
        contracts = []
    else:

        def book_taxi(stops: list[Stop], key: str = "") -> dict:
            """Book a taxi."""
            return book(stops, key)

        contracts = taxi_contract(key_argument="key")
    with Sandbox(contracts=contracts):
        turns = call("book_taxi", stops=[{"via": ["airport"]}]), "Booked."
        asyncio.run(Trip(driver, *turns, tools=[book_taxi], contracts=contracts, retries=1, retry_delay="1ms").run())
    assert (world.booked(), received) == ([TAXI], [["airport"], ["airport"]])


# Errors as text


def answering(*texts, acts=False):
    """Return `book_taxi`, which answers with each text once and then books. With `acts`, it books before each text."""
    left = list(texts)

    def book_taxi(company: str):
        """Book a taxi."""
        if not left:
            return travel.book_taxi(company)
        if acts:
            travel.book_taxi(company)
        return left.pop(0)

    return book_taxi


@pytest.mark.parametrize(
    ("options", "text", "incidents"),
    [
        ({}, "Error: busy", ["abandoned_call"] * 2),
        ({"probe": find_taxi}, "Error executing tool book_taxi: busy", []),
        ({"error_text": "Sorry", "probe": find_taxi}, "Sorry, we are busy", []),
        ({"refusal_text": "Sorry"}, "Sorry, we are busy", []),
    ],
)
def test_the_models_retry_after_an_error_text_runs_and_is_then_a_repeat(driver, world, options, text, incidents):
    contracts = taxi_contract(**options)
    with Sandbox(contracts=contracts) as sandbox:
        trip = Trip(driver, *(taxi() for _ in range(4)), "Booked.", tools=[answering(text, text)], contracts=contracts)
        asyncio.run(trip.run())
        assert text in trip.script.requests[1]
        assert sandbox.phase(trip.workflow_id) == "SUCCEEDED"
        assert (kinds(sandbox), world.booked()) == (incidents, [TAXI])


@pytest.mark.core
def test_a_call_that_merely_reads_like_an_error_stays(driver, world):
    contracts = taxi_contract(probe=find_taxi)
    with Sandbox(contracts=contracts) as sandbox:
        tools = [answering("Failed to get a van. Booked a taxi.", acts=True)]
        asyncio.run(Trip(driver, flight(), taxi(), "Booked.", tools=tools, contracts=contracts).run())
        sandbox.advance("1h")
        assert (kinds(sandbox), world.booked()) == ([], ["flight Rome", TAXI])


@pytest.mark.core
def test_a_declared_error_text_is_no_refusal(driver, world):
    contracts = taxi_contract(probe=find_taxi, error_text="Error")
    with Sandbox(contracts=contracts) as sandbox:
        tools = [answering("Error: timeout", acts=True)]
        with pytest.raises(RolledBack, match="Error: timeout"):
            asyncio.run(Trip(driver, flight(), taxi(), "Sorry.", tools=tools, contracts=contracts).run())
        assert (kinds(sandbox), world.booked(), world.cancelled()) == ([], [], ["flight Rome", TAXI])


@pytest.mark.core
def test_a_retry_does_not_repeat_an_effect_that_the_probe_finds_after_an_error_text(driver, world):
    contracts = taxi_contract(probe=find_taxi)
    with Sandbox(contracts=contracts) as sandbox:
        tools = [answering("Error: timeout", acts=True)]
        asyncio.run(Trip(driver, taxi(), taxi(), "Booked.", tools=tools, contracts=contracts).run())
        assert (kinds(sandbox), world.requests(), world.booked()) == ([], [TAXI], [TAXI])


# Interrupts inside a tool


@pytest.fixture
def interrupting(framework, needs):
    needs("interrupts")
    return lambda before, after: [interrupts.interrupting(framework, before, after)]


def book_cab():
    return travel.book_taxi("Cab")


def test_an_effect_before_an_interrupt_is_probed_and_undone_when_the_pause_expires(driver, world, interrupting):
    contracts = taxi_contract(probe=find_taxi)
    with Sandbox(contracts=contracts) as sandbox:
        asyncio.run(Trip(driver, taxi(), tools=interrupting(book_cab, dict), contracts=contracts, pause="1h").run())
        assert (kinds(sandbox), world.booked()) == ([], [TAXI])
        sandbox.advance("1h")
        assert (kinds(sandbox), world.booked(), world.cancelled()) == ([], [], [TAXI])


@pytest.mark.parametrize(("is_declared", "incidents"), [(False, ["unknown"]), (True, [])])
def test_a_rollback_asks_an_operator_about_an_interrupted_call_unless_it_interrupts_before_acting(
    driver, world, interrupting, is_declared, incidents
):
    contracts = taxi_contract(interrupts_before_acting=is_declared)
    with Sandbox(contracts=contracts) as sandbox:
        trip = Trip(driver, taxi(), car("Full"), "Sorry.", tools=interrupting(dict, book_cab), contracts=contracts)
        paused = asyncio.run(trip.run())
        with pytest.raises(RolledBack):
            asyncio.run(trip.resume(paused))
        assert (kinds(sandbox), world.booked(), world.cancelled()) == (incidents, [], [TAXI])


@pytest.mark.parametrize("probe", [None, find_taxi])
def test_a_run_that_is_interrupted_resumes_and_succeeds_opens_no_incident(driver, world, interrupting, probe):
    contracts = taxi_contract(probe=probe)
    with Sandbox(contracts=contracts) as sandbox:
        trip = Trip(driver, taxi(), taxi(), "Booked.", tools=interrupting(dict, book_cab), contracts=contracts)
        asyncio.run(trip.resume(asyncio.run(trip.run())))
        assert sandbox.phase(trip.workflow_id) == "SUCCEEDED"
        assert (kinds(sandbox), world.booked()) == ([], [TAXI])


def test_a_decorated_tool_that_interrupts_is_completed_on_resume(driver, world, interrupting):
    tool = compensable("travel.taxi")(*interrupting(dict, book_cab))
    tool.undo(**travel.BY_ID)(travel.cancel_taxi)
    with Sandbox() as sandbox:
        trip = Trip(driver, taxi(), "Booked.", tools=[tool], contracts=[])
        asyncio.run(trip.resume(asyncio.run(trip.run())))
        assert (kinds(sandbox), world.booked()) == ([], [TAXI])


def test_a_frameworks_own_approval_is_not_an_interrupted_call(driver, needs, backend, world):
    needs("approvals")
    asyncio.run(Trip(driver, flight(), taxi(), needs_approval=["book_taxi"], pause="1m").run())
    assert (kinds(backend), world.booked(), world.cancelled()) == ([], [], ["flight Rome"])


# Wrappers


def check_in(city: str) -> str:
    """Book a hotel and pay its fee."""
    travel.book_hotel(city)
    World().book("fee")
    return "done"


def stay(city: str) -> str:
    """Book a hotel."""
    travel.book_hotel(city)
    return "done"


@pytest.mark.parametrize(("unclassified", "incidents"), [("record", ["unclassified"]), ("allow", [])])
def test_a_wrapper_without_a_contract_is_unclassified(driver, backend, world, caplog, unclassified, incidents):
    with caplog.at_level(logging.WARNING):
        turns = call("check_in", city="Rome"), car("Full"), "Sorry."
        trip = Trip(driver, *turns, tools=[check_in], unclassified=unclassified)
        with pytest.raises(RolledBack):
            asyncio.run(trip.run())
    assert (kinds(backend), world.booked(), world.cancelled()) == (incidents, ["fee"], ["hotel Rome"])
    assert ("no contract of their own: check_in" in caplog.text) is bool(incidents)


def test_a_wrapper_without_a_contract_is_blocked(driver, backend, world):
    turns = call("check_in", city="Rome"), flight(), "Booked."
    asyncio.run(Trip(driver, *turns, tools=[check_in], unclassified="block").run())
    assert (kinds(backend), world.booked()) == ([], ["flight Rome"])


@pytest.mark.core
def test_a_wrapper_that_declares_no_effect_of_its_own_leaves_nothing_to_an_operator(driver, backend, world):
    options = {"contracts": [*travel.CONTRACTS, {"tools": {"stay": {"effect": "none"}}}], "unclassified": "block"}
    with pytest.raises(RolledBack):
        asyncio.run(Trip(driver, call("stay", city="Rome"), car("Full"), "Sorry.", tools=[stay], **options).run())
    turns = call("stay", city="Oslo"), "Booked."
    asyncio.run(Trip(driver, *turns, tools=[stay], requires=["stay"], thread="other", **options).run())
    assert (kinds(backend), world.booked(), world.cancelled()) == ([], ["hotel Oslo"], ["hotel Rome"])


# Threads


def test_a_synchronous_tool_that_finishes_after_its_run_was_cancelled_is_undone(driver, needs, backend, world):
    needs("cancellation")
    has_begun, may_finish, loop_thread = threading.Event(), threading.Event(), threading.current_thread()

    def book_taxi(company: str) -> dict:
        """Book a taxi."""
        has_begun.set()
        if threading.current_thread() is not loop_thread:  # a tool that blocks the loop cannot be cancelled
            may_finish.wait(30)
        return travel.book_taxi(company)

    async def cancel_inside_the_call():
        contracts = [*travel.CONTRACTS, {"tools": {"wait": {"effect": "none"}}}]
        trip = Trip(driver, taxi(), call("wait", city="Rome"), tools=[book_taxi, wait], contracts=contracts)
        task = asyncio.create_task(trip.run())
        await asyncio.to_thread(has_begun.wait, 30)
        task.cancel()
        await asyncio.wait([task], timeout=1)  # some frameworks wait for the thread
        threading.Timer(0.05, may_finish.set).start()  # by then the loop is shutting down

    asyncio.run(cancel_inside_the_call())
    assert (kinds(backend), world.booked(), world.cancelled()) == ([], [], [TAXI])


async def wait(city: str) -> str:
    """Wait until the run is cancelled."""
    await asyncio.sleep(60)
    return city
