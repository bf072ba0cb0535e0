"""With `chat="keep"`, an interrupted turn keeps its finished calls, and whatever follows does not repeat them."""

import asyncio

import pytest
from tests.frameworks.trips import ModelDown, Trip, fails_with, flight, hotel

from amends.integrations import answering


class OutputGuardrailTripwireTriggered(Exception):  # noqa: N818 - as OpenAI Agents names it
    """An application's own class."""


def test_a_redelivery_finishes_the_interrupted_work_and_a_further_one_is_refused(driver, needs, backend, world):
    needs("threads")
    trip = Trip(driver, flight() + hotel(), ModelDown(), chat="keep")
    with answering("m1") as turn, fails_with(ModelDown):
        asyncio.run(trip.run())
    assert {(each.kind, each.tool) for each in turn.notice_items} == {("kept", "book_flight"), ("kept", "travel.hotel")}
    trip.blueprint.storage.clear()  # the framework has stored nothing
    trip.rebuild()
    trip.script.turns[:] = hotel() + flight(), hotel("Oslo"), "Booked."
    with answering("m1") as turn:
        asyncio.run(trip.run())
    assert (turn.notice, "interrupted after these calls" in trip.script.requests[-1]) == ("", True)
    with answering("m1") as turn, fails_with(Exception):
        asyncio.run(trip.run())
    backend.advance("5d")
    assert [each.kind for each in turn.notice_items] == ["duplicate"]
    assert (world.booked(), backend.incidents()) == (["flight Rome", "hotel Oslo", "hotel Rome"], [])


@pytest.mark.parametrize("ending", [ModelDown(), OutputGuardrailTripwireTriggered(), "Rejected."], ids=repr)
def test_only_an_objection_undoes_the_turn(driver, backend, world, ending):
    trip = Trip(driver, flight(), ending, chat="keep", succeeded=lambda _: False)
    with fails_with(Exception):
        asyncio.run(trip.run())
    backend.advance("1h")
    assert world.booked() == ["flight Rome"] * isinstance(ending, Exception)


def test_one_more_flight_after_an_interruption_books_a_second_one(driver, needs, backend, world):
    needs("threads")
    trip = Trip(driver, flight(), ModelDown(), chat="keep")
    with answering("m1"), fails_with(ModelDown):
        asyncio.run(trip.run())
    trip.script.turns[:] = flight(), "Booked."
    respond = trip.script.respond

    def insist_once(request):
        """A model that has its first call only from amends' note is given that result, and asks again."""
        if trip.script.turns == ["Booked."] and "interrupted after these calls" in trip.script.requests[-1]:
            assert "If the user wants a further one, make it again" in str(request)
            trip.script.turns[:] = flight(), "Booked again."
        return respond(request)

    trip.script.respond = insist_once
    trip.rebuild()
    with answering("m2") as turn:
        asyncio.run(trip.run("One more flight to Rome, please."))
    backend.advance("1h")
    assert (world.booked(), backend.incidents()) == (["flight Rome", "flight Rome"], [])
    assert "not repeated" not in turn.notice
