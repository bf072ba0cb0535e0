"""`amends.chat` finds each framework, and needs no option."""

import asyncio
import sys

import pytest
from tests.frameworks.driver import FRAMEWORKS
from tests.frameworks.trips import ModelDown, Trip, fails_with, flight

import amends

pytestmark = pytest.mark.only_for(*FRAMEWORKS)


@pytest.fixture
def trip_with(driver, monkeypatch):
    def build(entry_point, *turns):
        monkeypatch.setattr(sys.modules[type(driver).__module__], "protect", entry_point)
        return Trip(driver, *turns)

    return build


def test_a_chats_turn_stays_and_can_be_undone_the_next_morning(trip_with, needs, backend, world):
    needs("threads")
    trip = trip_with(amends.chat, flight(), "Booked.")
    with amends.answering("m1"):
        asyncio.run(trip.run())
    backend.advance("20h")
    assert world.booked() == ["flight Rome"]
    assert amends.undo(trip.workflow_id).is_undone
    assert world.booked() == []


@pytest.mark.parametrize(("entry_point", "booked"), [("chat", ["flight Rome"]), ("protect", [])])
def test_only_a_chat_keeps_its_calls_when_the_model_fails(trip_with, backend, world, entry_point, booked):
    trip = trip_with(getattr(amends, entry_point), flight(), ModelDown())
    with amends.answering("m1"), fails_with(ModelDown):
        asyncio.run(trip.run())
    backend.advance("3d")
    assert world.booked() == booked
