"""One run owns a task, and a request that arrives twice has its effects once, on every framework."""

import asyncio
import copy
import threading
import uuid
from contextlib import suppress

import pytest
from tests.frameworks import travel
from tests.frameworks.trips import ModelDown, Trip, call, car, caused_by, flight, hotel

from amends.integrations import EarlierTaskOpen, answering
from amends.tools import AlreadyRunning, Rejected


class SlowTrip(Trip):
    """A trip whose taxi is booked only when it is `released`."""

    def __init__(self, driver, *turns, **options):
        self.is_booking, self.released = threading.Event(), threading.Event()

        async def book_taxi(company: str) -> dict:
            """Book a taxi."""
            self.is_booking.set()
            await asyncio.to_thread(self.released.wait, 120)
            return travel.book_taxi(company)

        super().__init__(driver, *turns, tools=[book_taxi], thread=uuid.uuid4().hex, **options)

    async def refuse_meanwhile(self, first, second, error):
        """Expect `second()` to raise `error` while `first` is booking the taxi."""
        running = asyncio.create_task(first)
        try:
            assert await asyncio.to_thread(self.is_booking.wait, 120)
            with pytest.raises(error) as raised:
                await second()
        finally:
            self.released.set()
        assert (await running).text == "Booked."
        return raised.value


def taxi():
    return call("book_taxi", company="Roma")


def test_a_second_approval_is_refused_while_the_first_runs(framework, driver, needs, backend, world):
    needs("pauses")
    trip = SlowTrip(driver, flight(), taxi(), "Booked.", needs_approval=["book_taxi"])

    async def approve_twice():
        paused = await trip.run()
        second = copy.copy(trip)  # Another worker has read the same stored conversation.
        if framework not in ("langchain", "google_adk", "llama_index"):
            second.blueprint = copy.copy(trip.blueprint)
            vars(second.blueprint)["storage"] = copy.deepcopy(trip.blueprint.storage)
        again = paused if framework == "llama_index" else copy.deepcopy(paused)
        return await trip.refuse_meanwhile(trip.resume(paused), lambda: second.resume(again), AlreadyRunning)

    error = asyncio.run(approve_twice())
    backend.advance("2d")
    assert (world.booked(), world.cancelled(), backend.incidents()) == (["flight Rome", "taxi Roma"], [], [])
    assert not error.retry_safe
    assert "Don't send the request again" in str(error)


def test_an_approval_that_arrives_after_the_end_does_not_block_the_next_message(driver, needs, backend, world):
    needs("pauses", "threads")
    trip = Trip(driver, car("Avis"), "Booked.", hotel(), "Booked too.", needs_approval=["book_car"])
    paused = asyncio.run(trip.run())
    asyncio.run(trip.resume(paused))
    with suppress(Rejected):
        asyncio.run(trip.resume(paused))
    assert asyncio.run(trip.run()).text == "Booked too."
    backend.advance("2d")
    assert (world.requests(), world.cancelled(), backend.incidents()) == (["car Avis", "hotel Rome"], [], [])


def test_a_message_that_arrives_again_runs_only_after_a_rollback(driver, backend, world):
    trip = Trip(driver, flight("Oslo"), ModelDown())

    def deliver():
        with answering("message-1"):
            return asyncio.run(trip.run())

    with pytest.raises(Exception) as raised:
        deliver()
    assert caused_by(raised.value, ModelDown)
    trip.script.turns[:] = [flight(), "Booked."]
    assert deliver().text == "Booked."
    with pytest.raises(Rejected, match="already dealt with this message"):
        deliver()
    backend.advance("2d")
    assert (world.booked(), world.cancelled(), backend.incidents()) == (["flight Rome"], ["flight Oslo"], [])


@pytest.mark.parametrize(
    ("calls", "options", "is_retry_safe"), [(flight, {}, False), (hotel, {"overlap": "refuse"}, True)]
)
def test_a_second_message_stops_before_it_doubles_an_effect(
    driver, needs, backend, world, calls, options, is_retry_safe
):
    needs("threads", "overlapping_tasks")
    trip = SlowTrip(driver, flight(), taxi(), "Booked.")
    second = Trip(driver, calls(), "Booked.", thread=trip.thread, **options)
    error = asyncio.run(trip.refuse_meanwhile(trip.run(), second.run, EarlierTaskOpen))
    backend.advance("2d")
    assert (world.requests(), world.cancelled(), error.retry_safe) == (["flight Rome", "taxi Roma"], [], is_retry_safe)
