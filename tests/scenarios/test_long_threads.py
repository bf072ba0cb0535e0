"""Undo reaches the turns that have left a thread's index. The agency's own books are the judge."""

from contextlib import suppress
from unittest.mock import patch

import pytest

from amends.integrations import answering, read_outcome
from amends.integrations.tool_loop import protect
from amends.producers import receipt, undo
from amends.schemas.rules.threads import CLOSED_TASKS_MAX, Access, UsersThread, name_user
from amends.testing import Sandbox
from amends.tools import compensable

LONG = CLOSED_TASKS_MAX + 5


class Agency:
    def __init__(self, sandbox):
        self.sandbox = sandbox
        self.books = []

        @compensable("trips.book", resources=["input.city"], label="a trip to {city}")
        def book(city: str) -> None:
            self.books.append(city)

        book.undo(arguments={"city": "input.city"})(lambda city: self.books.remove(city))
        self.book = book

    def say(self, id, *cities, error=None, undo_for="24h"):
        tools = protect([self.book], chat="keep", undo_for=undo_for)
        with suppress(error or ()), answering(id), tools.task(thread="ada") as task:
            task.call_tools([("book", {"city": city}, city) for city in cities])
            if error:
                raise error
            task.finish("Done.")

    def book_many(self, count=LONG):
        cities = [f"city{number}" for number in range(count)]
        for city in cities:
            self.say(city, city)
        return cities


@pytest.fixture
def agency():
    with Sandbox() as sandbox:
        yield Agency(sandbox)
        assert sandbox.incidents() == []


def test_an_edit_of_the_first_turn_undoes_all_and_their_cards_say_so(agency):
    cities = agency.book_many()
    agency.sandbox.advance("23h")
    assert (undo("city0", thread="ada").refusal, agency.books) == ("later", cities)
    assert (undo("city0", thread="ada", later=True).is_undone, agency.books) == (True, [])
    assert {read_outcome(city, thread="ada").state for city in cities} == {"undone"}


def test_a_later_turn_is_in_the_way_although_it_has_left_the_index_and_expired(agency):
    agency.say("first", "Rome")
    agency.say("second", "Rome", undo_for="1m")
    agency.sandbox.advance("2m")
    cities = agency.book_many()
    agency.sandbox.advance("12h")  # the processor evicts the second turn
    refusals = [undo("first", thread="ada", **{option: True}).refusal for option in ("later", "keep_later")]
    assert (refusals, agency.books) == (["later"] * 2, ["Rome", "Rome", *cities])


def test_a_failed_turn_that_has_expired_does_not_hide_an_earlier_booking(agency):
    agency.say("first", "Rome")
    agency.say("second", error=ConnectionError, undo_for="1m")
    agency.sandbox.advance("5m")
    for number in range(LONG):
        agency.say(f"small talk {number}")
    assert (undo("first", thread="ada").is_undone, agency.books) == (True, [])


def test_the_older_turns_of_another_user_of_the_same_thread_id_are_not_in_the_way(agency, monkeypatch):
    def act_as(user):
        access = Access(name_user(user), name_user(user))
        monkeypatch.setattr("amends.integrations.agents.state.context.RunContext.access", access)
        return UsersThread("ada", access)

    thread = act_as("ada")
    agency.say("first", "Rome")
    act_as("bob")
    cities = agency.book_many()
    assert (undo("first", thread=thread).refusal, agency.books) == ("", cities)


def test_undo_of_an_old_retry_takes_back_its_interrupted_try(agency):
    agency.say("first", "Rome", error=ConnectionError)
    agency.say("first", "Rome", "Oslo")
    cities = agency.book_many()
    assert (undo("first", thread="ada", keep_later=True).is_undone, agency.books) == (True, cities)


@pytest.mark.parametrize("keep_later", [False, True])
def test_a_page_of_cards_reads_each_turn_a_few_times(agency, keep_later):
    cities = agency.book_many(2 * CLOSED_TASKS_MAX)
    ledger = agency.sandbox.runtime.ledger
    with (
        patch.object(ledger, "ask", wraps=ledger.ask) as ask,
        patch.object(ledger, "history", wraps=ledger.history) as history,
    ):
        offered = [city for city in cities if read_outcome(city, thread="ada", keep_later=keep_later).receipt.can_undo]
    assert offered == (cities if keep_later else cities[-1:])
    assert history.call_count + sum(len(each.args[0]) for each in ask.call_args_list) < 7 * len(cities)


def test_a_later_turn_no_longer_blocks_a_card_once_it_is_undone(agency):
    agency.say("first", "Rome")
    agency.say("second", "Rome")
    agency.book_many()
    assert receipt("first", thread="ada", keep_later=True).refusal == "later"
    assert undo("second", thread="ada", keep_later=True).is_undone
    assert receipt("first", thread="ada", keep_later=True).can_undo


def test_a_turn_beyond_the_limit_is_refused_as_a_whole(agency, monkeypatch):
    monkeypatch.setattr("amends.processors.store.thread_history.OLDER_TURNS_MAX", 3)
    monkeypatch.setattr("amends.producers.undoing.turns.OLDER_TURNS_MAX", 3)
    agency.say("first", "Rome", error=ConnectionError)
    first_try = receipt("first", thread="ada").id
    agency.say("first", "Rome", "Oslo")
    cities = agency.book_many(CLOSED_TASKS_MAX + 2)
    assert undo("first", thread="ada", keep_later=True).refusal == "too_large"  # only the Retry is still listed
    agency.say("last", "Bern")
    refusals = [undo(id, thread="ada", later=True).refusal for id in ("first", first_try)]
    assert (refusals, agency.books) == (["too_large"] * 2, ["Rome", "Oslo", *cities, "Bern"])
    assert (undo("city0", thread="ada", later=True).is_undone, agency.books) == (True, ["Rome", "Oslo"])
