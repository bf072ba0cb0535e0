"""The sandbox's lost requests and answers behave like a tool's own `TimeoutError`, on every framework."""

import asyncio

import pytest
from tests.frameworks.trips import Trip, car


@pytest.mark.parametrize("fault", ["lose_request", "lose_answer"])
def test_a_lost_call_of_a_tool_with_a_contract_is_retried(driver, backend, world, fault):
    getattr(backend, fault)("book_car")
    trip = Trip(driver, car("Avis"), "Booked.", retries=2, retry_delay="1ms")
    assert asyncio.run(trip.run()).text == "Booked."
    backend.settle()
    assert (world.requests(), world.booked(), backend.incidents()) == (["car Avis"], ["car Avis"], [])
    assert "did not answer" not in trip.script.requests[-1]


def test_the_model_sees_a_lost_answer_and_can_recover(driver, backend, world):
    backend.lose_answer("book_car")
    trip = Trip(driver, car("Avis"), car("Hertz"), "Booked.")
    assert asyncio.run(trip.run()).text == "Booked."
    backend.settle()
    assert (world.booked(), world.cancelled()) == (["car Hertz"], ["car Avis"])
