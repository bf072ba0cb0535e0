"""What `protect` does on every framework, judged by the bookings that remain."""

import asyncio
import json
from contextlib import ExitStack, aclosing

import pytest
from tests.frameworks import travel
from tests.frameworks.trips import ModelDown, Trip, call, car, caused_by, flight, hotel

from amends.integrations import NotProtected, RolledBack
from amends.schemas.facts import StepEvent
from amends.tools import LedgerUnavailable, LedgerUncertain

FLIGHT_AND_HOTEL = ["flight Rome", "hotel Rome"]


@pytest.fixture
def outcome(backend, world):
    """A function that lets amends finish its work, and returns what is booked and what was cancelled."""

    def settled():
        backend.settle()
        return world.booked(), world.cancelled()

    return settled


def started_steps(backend):
    return [event for event in backend.events() if isinstance(event, StepEvent) and event.status == "STARTED"]


def rolled_back(coroutine):
    with pytest.raises(RolledBack) as raised:
        asyncio.run(coroutine)
    return raised.value


# The end of a run


def test_a_successful_run_keeps_its_work_and_records_each_call_once(driver, backend, outcome):
    turns = call("search", city="Rome"), flight(), hotel(), call("book_tour", city="Rome")
    trip = Trip(driver, *turns, "Booked.")
    assert asyncio.run(trip.run()).text == "Booked."
    assert outcome() == ([*FLIGHT_AND_HOTEL, "tour Rome"], [])
    assert backend.phase(trip.workflow_id) == "SUCCEEDED"
    steps = started_steps(backend)
    assert [step.tool_name for step in steps] == ["book_flight", "travel.hotel", "book_tour"]
    assert [json.loads(step.input_payload) for step in steps] == [{"city": "Rome"}] * 3
    if "call_ids" not in driver.lacks:
        assert [step.call_id for step in steps] == [turn[0].id for turn in turns[1:]]


def test_a_failure_that_the_model_apologises_for_is_rolled_back(driver, world, outcome):
    trip = Trip(driver, flight(), hotel(), car("Full"), "Sorry.")
    rollback = rolled_back(trip.run())
    assert world.booked() == [], "the error is raised after the rollback, with its report"
    assert outcome() == ([], FLIGHT_AND_HOTEL)
    assert trip.script.turns == [], "the model had its chance to recover"
    assert rollback.workflow_id == trip.workflow_id
    assert "book_flight" in str(rollback.report)


def test_the_blocking_entry_point_is_protected_too(driver, needs, outcome):
    needs("sync")
    with pytest.raises(RolledBack):
        Trip(driver, flight(), hotel(), car("Full"), "Sorry.").run_sync()
    assert Trip(driver, flight("Oslo"), "Booked.", thread="other").run_sync().text == "Booked."
    assert outcome() == (["flight Oslo"], FLIGHT_AND_HOTEL)


@pytest.mark.core
def test_a_rollback_can_return_the_answer_instead_of_raising(driver, outcome):
    trip = Trip(driver, flight(), car("Full"), "Sorry.", on_rollback="return")
    assert asyncio.run(trip.run()).text == "Sorry."
    assert outcome() == ([], ["flight Rome"])


def test_an_exception_rolls_back_and_reaches_the_caller(driver, outcome):
    with pytest.raises(Exception) as raised:
        asyncio.run(Trip(driver, flight(), hotel(), ModelDown("no model")).run())
    assert caused_by(raised.value, ModelDown)
    assert outcome() == ([], FLIGHT_AND_HOTEL)


@pytest.mark.core
def test_failures_of_reads_and_optional_tools_do_not_count(driver, outcome):
    trip = Trip(driver, flight(), call("search", city="Atlantis"), car("Full"), "No car.", optional=["book_car"])
    asyncio.run(trip.run())
    assert outcome() == (["flight Rome"], [])


def test_invalid_arguments_count_only_if_the_model_gives_up_on_them(driver, backend, outcome):
    rolled_back(Trip(driver, flight("Oslo"), call("book_car"), "Sorry.", thread="other").run())
    asyncio.run(Trip(driver, flight(), call("book_car"), car("Avis"), "Booked.").run())
    assert outcome() == (["car Avis", "flight Rome"], ["flight Oslo"])
    assert backend.incidents() == []


@pytest.mark.core
def test_a_run_that_skips_a_required_tool_is_rolled_back(driver, outcome):
    required = ["book_flight", "book_hotel"]
    rolled_back(Trip(driver, flight("Oslo"), "All booked.", requires=required).run())
    asyncio.run(Trip(driver, flight(), hotel(), "All booked.", requires=required, thread="other").run())
    assert outcome() == (FLIGHT_AND_HOTEL, ["flight Oslo"])


def test_the_users_rule_replaces_the_default(driver, outcome):
    rolled_back(Trip(driver, flight("Oslo"), "Booked.", succeeded=lambda ending: False).run())
    asyncio.run(Trip(driver, flight(), car("Full"), "Sorry.", succeeded=lambda ending: True, thread="other").run())
    assert outcome() == (["flight Rome"], ["flight Oslo"])


# Recovery


@pytest.mark.parametrize(("company", "cancelled"), [("Slow", ["car Slow"]), ("Deaf", []), ("Full", [])])
@pytest.mark.core
def test_a_trip_is_kept_when_the_model_books_another_car(driver, backend, outcome, company, cancelled):
    trip = Trip(driver, flight(), hotel(), car(company), car("Avis"), "Booked.")
    assert asyncio.run(trip.run()).text == "Booked."
    assert outcome() == (["car Avis", *FLIGHT_AND_HOTEL], cancelled)
    assert backend.incidents() == []


def test_a_refused_call_is_retried_before_the_model_sees_it(driver, world, outcome):
    asyncio.run(Trip(driver, car("Busy"), "Booked.", retries=1, retry_delay="1ms").run())
    assert outcome() == (["car Busy"], [])
    assert world.requests() == ["car Busy"] * 2


def test_an_alternative_replaces_a_refused_call_and_the_model_is_told(driver, outcome):
    trip = Trip(driver, flight(), car("Full"), "Booked.", alternatives={"book_car": ["book_taxi"]})
    asyncio.run(trip.run())
    assert outcome() == (["flight Rome", "taxi Full"], [])
    assert trip.script.requests[-1].count("book_taxi") > trip.script.requests[0].count("book_taxi")


@pytest.mark.core
def test_a_call_that_a_probe_finds_is_neither_retried_nor_replaced(driver, world, outcome):
    trip = Trip(driver, car("Slow"), "Booked.", retries=2, retry_delay="1ms", alternatives={"book_car": ["book_taxi"]})
    asyncio.run(trip.run())
    assert outcome() == (["car Slow"], [])
    assert world.requests() == ["car Slow"]


@pytest.mark.core
def test_an_outcome_that_stays_unknown_is_neither_retried_nor_replaced(driver, backend, world, outcome):
    def book_taxi(company: str) -> dict:
        """Book a taxi."""
        world.receive(f"taxi {company}")
        raise TimeoutError

    recovery = {"retries": 2, "retry_delay": "1ms", "alternatives": {"book_taxi": ["book_car"]}}
    waits = {"resolve_within": "1s", "report_within": "1s"}
    trip = Trip(driver, flight(), call("book_taxi", company="Cab"), "Sorry.", tools=[book_taxi], **recovery, **waits)
    rolled_back(trip.run())
    assert outcome() == ([], ["flight Rome"])
    assert world.requests() == ["flight Rome", "taxi Cab"]
    assert len(backend.incidents()) == 1


# Repeats and tools without a decorator


@pytest.mark.parametrize("booking", [flight, hotel])
def test_a_call_that_the_model_repeats_is_made_once(driver, world, outcome, booking):
    asyncio.run(Trip(driver, booking(), booking(), "Booked.").run())
    assert len(world.requests()) == 1
    assert outcome() == (world.requests(), [])


@pytest.mark.core
def test_an_equal_call_of_a_tool_without_a_contract_is_no_repeat(driver, outcome):
    asyncio.run(Trip(driver, call("send_postcard", city="Rome"), call("send_postcard", city="Rome"), "Sent.").run())
    assert outcome() == (["postcard Rome"] * 2, [])


def test_a_file_written_by_an_undecorated_tool_is_restored(driver, backend, world):
    trip = Trip(driver, call("write_itinerary", text="Rome"), car("Full"), "Sorry.")
    rolled_back(trip.run())
    assert backend.undone(trip.workflow_id) == ["write_itinerary"]
    assert world.itinerary.read_text() == "empty"


def test_a_tool_without_a_contract_is_named_at_start_and_needs_an_operator(driver, backend, outcome, caplog):
    trip = Trip(driver, call("send_postcard", city="Rome"), flight(), car("Full"), "Sorry.", report_within="1s")
    rolled_back(trip.run())
    assert "send_postcard" in caplog.text
    assert outcome() == (["postcard Rome"], ["flight Rome"])
    assert backend.phase(trip.workflow_id) != "COMPENSATED"
    assert len(backend.incidents(trip.workflow_id)) == 1


def test_a_tool_without_a_contract_can_be_blocked(driver, outcome):
    asyncio.run(Trip(driver, call("send_postcard", city="Rome"), flight(), "Booked.", unclassified="block").run())
    assert outcome() == (["flight Rome"], [])


# Pauses and threads


def paused_before_the_hotel(driver, *later_turns, **options):
    trip = Trip(driver, flight(), hotel(), *later_turns, needs_approval=["book_hotel"], **options)
    return trip, asyncio.run(trip.run())


def test_a_pause_outlasts_the_lease_and_new_calls_are_made_after_it(driver, needs, backend, outcome):
    needs("pauses")
    trip, reply = paused_before_the_hotel(driver, flight("Oslo"), "Booked.")
    backend.advance("10m")
    assert outcome() == (["flight Rome"], [])
    assert backend.phase(trip.workflow_id) == "RUNNING"
    assert asyncio.run(trip.resume(reply)).text == "Booked."
    assert outcome() == (["flight Oslo", *FLIGHT_AND_HOTEL], [])
    assert [backend.phase(workflow) for workflow in backend.workflows()] == ["SUCCEEDED"]


def test_a_failure_after_a_pause_undoes_the_calls_before_it(driver, needs, outcome):
    needs("pauses")
    trip, reply = paused_before_the_hotel(driver, car("Full"), "Sorry.")
    rolled_back(trip.resume(reply))
    assert outcome() == ([], FLIGHT_AND_HOTEL)


def test_a_failure_before_a_pause_still_counts_after_it(driver, needs, outcome):
    needs("pauses")
    trip = Trip(driver, car("Full"), hotel(), "Sorry.", needs_approval=["book_hotel"])
    rolled_back(trip.resume(asyncio.run(trip.run())))
    assert outcome() == ([], ["hotel Rome"])


@pytest.mark.core
def test_a_required_call_before_a_pause_still_counts_after_it(driver, needs, outcome):
    needs("pauses")
    trip, reply = paused_before_the_hotel(driver, "Booked.", requires=["book_flight"])
    asyncio.run(trip.resume(reply))
    assert outcome() == (FLIGHT_AND_HOTEL, [])


def test_a_rejected_approval_is_no_failure(driver, needs, outcome):
    needs("pauses")
    trip, reply = paused_before_the_hotel(driver, "Only the flight.")
    asyncio.run(trip.resume(reply, approve=False))
    assert outcome() == (["flight Rome"], [])


def test_an_expired_pause_rolls_back_and_cannot_be_resumed(driver, needs, backend, outcome):
    needs("pauses")
    trip, reply = paused_before_the_hotel(driver, "Booked.", pause="10m")
    backend.advance("30m")
    assert outcome() == ([], ["flight Rome"])
    rolled_back(trip.resume(reply))
    assert outcome() == ([], ["flight Rome"])


def test_the_next_task_of_a_thread_is_told_what_was_undone(driver, needs, backend, outcome):
    needs("threads")
    trip = Trip(driver, flight(), car("Full"), "Sorry.", flight(), "Booked.")
    rolled_back(trip.run())
    trip.rebuild()
    asyncio.run(trip.run("Then only the flight."))
    assert outcome() == (["flight Rome"], ["flight Rome"])
    assert len(backend.workflows()) == 2
    assert "undone" not in trip.script.requests[0]
    assert "undone" in trip.script.requests[3]


@pytest.mark.core
def test_a_failed_task_leaves_the_earlier_tasks_of_its_thread_alone(driver, outcome):
    trip = Trip(driver, flight(), "Booked.", hotel(), car("Full"), "Sorry.")
    asyncio.run(trip.run())
    rolled_back(trip.run("Now a hotel and a car."))
    assert outcome() == (["flight Rome"], ["hotel Rome"])


# Concurrency


def test_parallel_calls_overlap_and_are_all_undone(driver, needs, world, outcome):
    needs("parallel_calls")
    arrived = []

    async def book_tour(city: str) -> dict:
        """Book a guided tour."""
        arrived.append(city)
        async with asyncio.timeout(20):
            while len(arrived) < 2:  # noqa: ASYNC110 - a framework may give each call its own event loop
                await asyncio.sleep(0.01)
        return world.book(f"tour {city}")

    together = call("book_tour", city="Rome") + call("book_tour", city="Oslo") + flight() + hotel() + car("Full")
    rolled_back(Trip(driver, together, "Sorry.", tools=[book_tour]).run())
    assert outcome() == ([], [*FLIGHT_AND_HOTEL, "tour Oslo", "tour Rome"])


def test_concurrent_runs_have_separate_workflows(driver, outcome):
    failing = Trip(driver, flight(), hotel(), car("Full"), "Sorry.")
    succeeding = Trip(driver, flight("Oslo"), hotel("Oslo"), "Booked.", thread="other")

    async def both():
        return await asyncio.gather(failing.run(), succeeding.run(), return_exceptions=True)

    rollback, reply = asyncio.run(both())
    assert isinstance(rollback, RolledBack)
    assert reply.text == "Booked."
    assert outcome() == (["flight Oslo", "hotel Oslo"], FLIGHT_AND_HOTEL)


def test_a_run_cancelled_inside_a_call_is_rolled_back(driver, needs, backend, world, outcome):
    needs("cancellation")

    async def book_tour(city: str) -> dict:
        """Book a guided tour."""
        booking = world.book(f"tour {city}")
        await asyncio.sleep(60)
        return booking

    async def cancel_inside_the_call():
        trip = Trip(driver, flight(), call("book_tour", city="Rome"), "Booked.", tools=[book_tour])
        task = asyncio.create_task(trip.run())
        while not task.done() and not world.find("tour Rome"):  # noqa: ASYNC110
            await asyncio.sleep(0.01)
        task.cancel()
        with pytest.raises(asyncio.CancelledError):
            await task

    asyncio.run(cancel_inside_the_call())
    backend.advance("2m")
    assert outcome() == ([], ["flight Rome", "tour Rome"])


# Streams


async def read_until(stream, enough):
    async with aclosing(stream):
        async for text in stream:
            if enough(text):
                return text
    return None


def test_a_reader_that_stops_at_the_final_message_keeps_the_work(driver, needs, backend, outcome):
    needs("streams")
    trip = Trip(driver, flight(), hotel(), "Booked.")
    assert asyncio.run(read_until(trip.stream(), lambda text: text is not None)) == "Booked."
    backend.advance("2m")
    assert outcome() == (FLIGHT_AND_HOTEL, [])
    assert backend.phase(trip.workflow_id) == "SUCCEEDED"


def test_a_stream_that_is_closed_early_is_rolled_back(driver, needs, backend, world, outcome):
    needs("streams")

    async def search(city: str) -> str:
        """Describe a city."""
        await asyncio.sleep(5)  # Some frameworks run ahead of their reader.
        return "sunny"

    trip = Trip(driver, flight(), call("search", city="Rome"), "Booked.", tools=[search])
    asyncio.run(read_until(trip.stream(), lambda text: len(trip.script.requests) > 1))
    backend.advance("2m")
    assert outcome() == ([], ["flight Rome"])


def test_a_stream_with_an_unrecovered_failure_raises(driver, needs, outcome):
    needs("streams")
    rolled_back(read_until(Trip(driver, flight(), car("Full"), "Sorry.").stream(), lambda text: False))
    assert outcome() == ([], ["flight Rome"])


def test_streams_read_in_turns_keep_their_own_workflows(driver, needs, outcome):
    needs("streams")
    failing = Trip(driver, hotel(), flight(), car("Full"), "Sorry.", on_rollback="return")
    succeeding = Trip(driver, hotel("Oslo"), flight("Oslo"), "Booked.", thread="other")

    async def read_in_turns():
        streams, end = [failing.stream(), succeeding.stream()], object()
        while streams:
            streams = [stream for stream in streams if await anext(stream, end) is not end]

    asyncio.run(read_in_turns())
    assert outcome() == (["flight Oslo", "hotel Oslo"], FLIGHT_AND_HOTEL)


# Sub-agents


def delegating_to(child):
    driver, agent = child.driver, child.agent

    async def delegate(task: str) -> str:
        """Hand a task to another agent."""
        return (await driver.run(agent, task, "hotels")).text

    return delegate


def test_a_sub_agent_is_rolled_back_with_its_parent(driver, backend, outcome):
    child = Trip(driver, hotel(), "Booked.", name="hotels")
    turns = flight(), call("delegate", task="A hotel."), car("Full"), "Sorry."
    contracts = [*travel.CONTRACTS, {"tools": {"delegate": {"effect": "none"}}}]
    rolled_back(Trip(driver, *turns, tools=[delegating_to(child)], contracts=contracts).run())
    assert outcome() == ([], FLIGHT_AND_HOTEL)
    assert len(backend.workflows()) == 2
    assert backend.incidents() == []


def test_a_parent_can_succeed_after_its_sub_agent_was_rolled_back(driver, outcome):
    child = Trip(driver, hotel(), car("Full"), "Sorry.", name="hotels")
    turns = flight(), call("delegate", task="A hotel and a car."), "Only the flight."
    asyncio.run(Trip(driver, *turns, tools=[delegating_to(child)]).run())
    assert outcome() == (["flight Rome"], ["hotel Rome"])


# Never unprotected


@pytest.mark.parametrize("booking", [flight, hotel])
def test_no_tool_runs_and_the_run_stops_when_the_ledger_is_unreachable(driver, backend, world, outcome, booking):
    with ExitStack() as outage:

        def search(city: str) -> str:
            """Describe a city."""
            outage.enter_context(backend.ledger_down())
            return "sunny"

        trip = Trip(driver, car("Avis"), call("search", city="Rome"), booking(), "Booked.", tools=[search])
        with pytest.raises((LedgerUnavailable, LedgerUncertain)):
            asyncio.run(trip.run())
    assert world.requests() == ["car Avis"]
    assert trip.script.turns == ["Booked."], "the model was called again"
    backend.advance("2m")
    assert outcome() == ([], ["car Avis"])


def test_a_hook_that_is_never_called_is_an_error(driver, needs, backend, monkeypatch):
    needs("hooks")
    trip = Trip(driver, flight(), "Booked.")
    driver.bypass_hook(trip.agent, monkeypatch)
    with pytest.raises(NotProtected):
        asyncio.run(trip.run())
    backend.settle()
    assert "SUCCEEDED" not in [backend.phase(workflow) for workflow in backend.workflows()]
