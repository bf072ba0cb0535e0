"""A provider that gives every tool call the same id, on every framework."""

import asyncio
import copy
from contextlib import nullcontext

import pytest
from tests.frameworks.driver import Call
from tests.frameworks.trips import Trip, car, hotel

from amends.integrations import RolledBack
from amends.integrations.agents.conversation.call_ids import CallIds
from amends.tools import Rejected


def same(tool, **arguments):
    return [Call(tool, arguments, "call_0")]


@pytest.fixture(autouse=True)
def _ids_can_be_reused(request, needs):
    if "resumed_twice" not in request.node.name:
        needs("reused_call_ids")


def postcard():
    return same("send_postcard", city="Rome")


def test_a_read_without_a_contract_sees_the_write_in_between(driver, backend, world):
    def my_bookings(guest: str) -> str:
        """List the bookings."""
        return f"you have <{', '.join(world.booked())}>"

    read = same("my_bookings", guest="Ada")
    trip = Trip(driver, read, same("book_flight", city="Rome"), read, "Booked.", tools=[my_bookings])
    asyncio.run(trip.run())
    assert "you have <flight Rome>" in trip.script.requests[-1]


def test_equal_calls_in_two_responses_both_run_unless_they_are_repeats(driver, backend, world):
    booking = same("book_flight", city="Rome")
    asyncio.run(Trip(driver, postcard(), postcard(), booking, booking, "Sent.").run())
    assert world.booked() == ["flight Rome", "postcard Rome", "postcard Rome"]


def test_the_third_write_is_not_taken_for_the_first(driver, backend, world):
    writes = [same("write_itinerary", text=text) for text in ("Rome", "Oslo", "Rome")]
    asyncio.run(Trip(driver, *writes, "Written.").run())
    assert world.itinerary.read_text() == "Rome"


def test_each_delegation_is_a_child_of_its_own(driver, backend, world):
    child = Trip(driver, hotel(), "Booked.", hotel("Oslo"), "Booked.", name="hotels")
    agent = child.agent

    async def delegate(task: str) -> str:
        """Hand a task to another agent."""
        return (await driver.run(agent, task, f"hotels-{len(child.runs)}")).text

    turns = same("delegate", task="A hotel."), same("delegate", task="A hotel."), same("book_car", company="Full")
    with pytest.raises(RolledBack):
        asyncio.run(Trip(driver, *turns, "Sorry.", tools=[delegate]).run())
    backend.settle()
    assert (world.booked(), world.cancelled()) == ([], ["hotel Oslo", "hotel Rome"])


def test_responses_before_and_after_a_pause_are_told_apart(driver, needs, backend, world):
    needs("pauses")
    trip = Trip(driver, postcard(), same("book_car", company="Avis"), postcard(), "Sent.", needs_approval=["book_car"])
    asyncio.run(trip.resume(asyncio.run(trip.run())))
    assert world.booked() == ["car Avis", "postcard Rome", "postcard Rome"]


def test_a_response_after_a_pause_is_new_even_if_its_id_was_not_reused_before(driver, needs, backend, world):
    needs("pauses")
    approved = [Call("book_car", {"company": "Avis"}, "call_1")]
    trip = Trip(driver, postcard(), approved, postcard(), "Sent.", needs_approval=["book_car"])
    asyncio.run(trip.resume(asyncio.run(trip.run())))
    assert world.booked() == ["car Avis", "postcard Rome", "postcard Rome"]


@pytest.mark.parametrize("is_saved", [True, False], ids=["this release", "0.3.0"])
def test_a_resumed_response_repeats_none_of_its_calls(driver, needs, backend, world, monkeypatch, is_saved):
    needs("pauses")
    both = [*postcard(), Call("book_car", {"company": "Avis"}, "call_1")]
    trip = Trip(driver, both, postcard(), "Sent.", needs_approval=["book_car"])
    with monkeypatch.context() as older:
        if not is_saved:  # 0.3.0 recorded the same steps, and nothing about responses
            older.setattr(CallIds, "take_unsaved", lambda self: [])
        paused = asyncio.run(trip.run())
    asyncio.run(trip.resume(paused))
    assert world.booked() == ["car Avis", "postcard Rome", "postcard Rome"]


def test_equal_calls_that_are_approved_one_after_the_other_both_run(driver, needs, backend, world):
    needs("pauses")
    trip = Trip(driver, postcard(), postcard(), "Sent.", needs_approval=["send_postcard"])
    first = asyncio.run(trip.run())
    asyncio.run(trip.resume(asyncio.run(trip.resume(first))))
    assert world.booked() == ["postcard Rome", "postcard Rome"]


def test_a_pause_that_is_resumed_twice_makes_its_call_once(framework, driver, needs, backend, world):
    needs("pauses")
    if framework in ("langchain", "google_adk", "strands"):
        pytest.skip(f"{framework} lacks a pause that the application stores, and can send again")
    trip = Trip(driver, postcard(), car("Avis"), car("Avis"), needs_approval=["send_postcard", "book_car"])
    paused = asyncio.run(trip.run())
    stored = {} if framework == "llama_index" else copy.deepcopy(trip.blueprint.storage)
    asyncio.run(trip.resume(copy.deepcopy(paused)))
    trip.blueprint.storage.update(stored)
    with nullcontext() if framework == "llama_index" else pytest.raises(Rejected, match="dealt with this pause"):
        asyncio.run(trip.resume(paused))
    assert world.booked() == ["postcard Rome"]
