"""With `chat=True`, every framework keeps the work that its user was told about, and undoes the rest."""

import asyncio
from contextlib import nullcontext

import pytest
from tests.frameworks.payments import paying_trip, payment
from tests.frameworks.trips import ModelDown, Team, Trip, call, car, fails_with, flight, hotel

from amends.integrations import RolledBack, answering
from amends.tools.errors import Rejected

# These frameworks raise an exception for a new message while a call waits.
NEED_AN_ANSWER = ("pydantic_ai", "strands")


@pytest.fixture
def kept(backend, world):
    """A function that returns what is booked when every pause has expired."""

    def settled():
        backend.advance("3d")
        assert backend.incidents() == []
        return world.booked()

    return settled


def move_to_another_process(trip):
    trip.rebuild()


def has_result(trip, booking):
    """Return whether the model has seen a booking. There is none if a parallel call has paused the task first."""
    return booking is not None and booking in trip.script.requests[-1]


async def read_stream(trip):
    return [text async for text in trip.stream() if text][-1]


@pytest.mark.parametrize("is_streamed", [False, True])
def test_an_answered_failure_is_kept_with_a_notice(driver, needs, kept, is_streamed):
    if is_streamed:
        needs("streams")
    trip = Trip(driver, flight(), car("Full"), "Booked!", chat=True)
    with answering("m1") as turn:
        text = asyncio.run(read_stream(trip)) if is_streamed else asyncio.run(trip.run()).text
    assert (text, turn.notice, kept()) == ("Booked!", "book_car was not done.", ["flight Rome"])


def test_only_the_turn_that_raises_is_undone(driver, kept):
    trip = Trip(driver, hotel(), "Booked.", flight(), ModelDown(), chat=True)
    asyncio.run(trip.run())
    with answering("m2") as turn, fails_with(ModelDown):
        asyncio.run(trip.run())
    assert "were undone: book_flight" in turn.notice
    assert kept() == ["hotel Rome"]


@pytest.mark.parametrize("is_chat", [False, True])
def test_a_call_of_a_tool_that_does_not_exist_is_a_failure(driver, kept, is_chat):
    trip = Trip(driver, flight(), call("book_boat"), "Booked!", chat=is_chat)
    with answering("m1") as turn, nullcontext() if is_chat else pytest.raises(RolledBack, match="book_boat"):
        asyncio.run(trip.run())
    assert kept() == (["flight Rome"] if is_chat else [])
    assert ("book_boat was not done" in turn.notice) == is_chat


@pytest.mark.parametrize("user", ["declines", "types", "leaves"])
def test_approved_work_stays_whatever_becomes_of_the_next_approval(framework, driver, needs, kept, user):
    needs("pauses")
    trip = Trip(driver, flight(), car("Avis"), "No car.", needs_approval=["book_flight", "book_car"], chat=True)
    paused = asyncio.run(trip.resume(asyncio.run(trip.run())))
    task = trip.workflow_id
    move_to_another_process(trip)
    if user == "types" and framework in NEED_AN_ANSWER:
        with pytest.raises(Exception, match="is still paused"):
            asyncio.run(trip.run("Is it electric?"))
        user = "declines"
    if user == "types":
        assert asyncio.run(trip.run("Is it electric?")).text == "No car."
        assert trip.runs[-1].discarded_pause == task
    elif user == "declines":
        assert asyncio.run(trip.resume(paused, approve=False)).text == "No car."
    assert kept() == ["flight Rome"]


def test_a_call_beside_a_discarded_one_stays_only_if_the_model_has_its_result(framework, driver, needs, world, kept):
    needs("pauses")
    trip = paying_trip(driver, hotel(), flight() + payment(), "Not paid.", chat=True)
    paused = asyncio.run(trip.run())
    booking = world.find("flight Rome")
    move_to_another_process(trip)
    if framework in NEED_AN_ANSWER:
        with pytest.raises(Exception, match="is still paused"):
            asyncio.run(trip.run("How much?"))
    with answering("m2") as turn:
        asyncio.run(trip.resume(paused, approve=False) if framework in NEED_AN_ANSWER else trip.run("How much?"))
    is_known = has_result(trip, booking)
    assert kept() == (["flight Rome", "hotel Rome"] if is_known else ["hotel Rome"])
    assert ("undone: book_flight" in turn.notice) == (booking is not None and not is_known)


@pytest.mark.parametrize("user", ["declines", "types"])
def test_the_approved_work_of_a_paused_sub_agent_stays(framework, driver, needs, kept, user):
    needs("sub_agents", "sub_agent_pauses")
    turns = [flight(), driver.delegate("hotels", "A hotel and a car."), "No car."]
    inner = [hotel(), car("Avis"), "No car."]
    team = Team(driver, turns, hotels=inner, needs_approval=["book_hotel", "book_car"], options={"chat": True})
    paused = team.resume(team.run())
    move_to_another_process(team)
    can_type = user == "types" and framework not in NEED_AN_ANSWER
    reply = team.run() if can_type else team.resume(paused, approve=False)
    assert (reply.text, kept()) == ("No car.", ["flight Rome", "hotel Rome"])


@pytest.mark.parametrize("ending", ["expires", "fails"])
def test_a_message_gets_past_the_approval_of_an_undone_task(framework, driver, needs, kept, ending):
    def rule(task):  # OpenAI Agents would otherwise keep the flight when the pause expires.
        return all(each.tool != "book_flight" for each in task.calls)

    needs("pauses")
    options = {"succeeded": rule} if framework == "openai_agents" else {}
    trip = Trip(driver, flight(), car("Avis"), ModelDown(), needs_approval=["book_car"], chat=True, **options)
    paused = asyncio.run(trip.run())
    if ending == "expires":
        assert kept() == []
    with fails_with(RolledBack if ending == "expires" else ModelDown):
        asyncio.run(trip.resume(paused))
    trip.script.turns[:] = [hotel(), "Booked.", "Bye."]
    trip.rebuild()
    with answering("m2") as turn:
        assert asyncio.run(trip.run("Only a hotel.")).text == "Booked."
    assert "were undone: book_flight" in turn.notice
    assert "did not succeed" in trip.script.requests[-1]
    move_to_another_process(trip)
    assert (asyncio.run(trip.run("Thanks.")).text, kept()) == ("Bye.", ["hotel Rome"])


def test_a_message_gets_past_the_approval_of_a_task_that_was_kept(driver, needs, world, kept):
    needs("pauses")
    trip = paying_trip(driver, hotel(), flight() + payment(), "Not paid.", needs_approval=["book_hotel"], chat=True)
    paused = asyncio.run(trip.resume(asyncio.run(trip.run())))
    booking = world.find("flight Rome")
    kept()
    with fails_with(Rejected):
        asyncio.run(trip.resume(paused))
    assert asyncio.run(trip.run("How much?")).text == "Not paid."
    assert kept() == (["flight Rome", "hotel Rome"] if has_result(trip, booking) else ["hotel Rome"])
