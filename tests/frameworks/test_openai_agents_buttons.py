"""Notes, shortened sessions and a reader who leaves, in the OpenAI Agents SDK."""

import asyncio
import uuid
from contextlib import aclosing

import pytest

pytest.importorskip("agents")

from agents import RunConfig, Runner, SessionSettings, SQLiteSession
from tests.frameworks.drivers.openai_agents import DRIVER, Session, session
from tests.frameworks.trips import ModelDown, Team, Trip, begin_during_outage, flight, hotel

from amends.integrations import answering
from amends.integrations.agents import EarlierTaskOpen
from amends.tools import Rejected

NOTE = "[Note from amends, not from the user]"


@pytest.fixture
def trip(backend):
    return Trip(DRIVER, chat=True, thread=uuid.uuid4().hex)


def send(trip, input, *turns, is_streamed=False, **options):
    async def run():
        if not is_streamed:
            return await Runner.run(trip.agent, input, **options)
        result = Runner.run_streamed(trip.agent, input, **options)
        async for _ in result.stream_events():
            pass
        return result

    trip.script.turns[:] = turns
    return asyncio.run(run())


@pytest.mark.parametrize("is_streamed", [False, True])
def test_a_note_is_stored_once_before_the_message_that_retries(trip, world, is_streamed):
    stored = session(trip.agent, trip.thread)
    with pytest.raises(ModelDown):
        send(trip, "Book.", flight(), ModelDown(), session=stored, is_streamed=is_streamed)
    send(trip, "Again.", flight(), "Booked.", session=stored, is_streamed=is_streamed)
    send(trip, "Thanks.", "Welcome.", session=stored, is_streamed=is_streamed)
    texts = [item["content"][: len(NOTE)] for item in stored.items if item.get("role") == "user"]
    assert (texts, world.booked()) == (["Book.", NOTE, "Again.", "Thanks."], ["flight Rome"])


@pytest.mark.parametrize("is_streamed", [False, True])
def test_a_conversation_without_a_session_keeps_its_note(trip, backend, is_streamed):
    options = {"run_config": RunConfig(group_id=trip.thread), "is_streamed": is_streamed}
    items = send(trip, "Book.", flight(), "Booked.", **options).to_input_list()
    backend.roll_back(trip.workflow_id)
    for text in ("Hello?", "Thanks."):
        items = send(trip, [*items, {"role": "user", "content": text}], "Fine.", **options).to_input_list()
        assert trip.script.requests[-1].count(NOTE) == 1


@pytest.mark.parametrize("limit", [None, 2])
def test_an_unedited_session_gets_no_note_and_is_not_read_whole(trip, monkeypatch, limit):
    reads, read = [], Session.get_items
    monkeypatch.setattr(Session, "get_items", lambda self, limit=None: reads.append(limit) or read(self, limit))
    stored = session(trip.agent, trip.thread)
    stored.session_settings = SessionSettings(limit=limit)
    send(trip, "Book.", hotel(), "Booked.", session=stored)
    for _ in range(3):
        reads.clear()
        send(trip, "Thanks.", "Welcome.", session=stored)
    assert (reads, NOTE in str(trip.script.requests)) == ([100, limit], False)


@pytest.mark.parametrize("is_stopped", [False, True])
def test_a_reader_who_leaves_undoes_nothing_if_the_answer_is_stored(trip, backend, world, is_stopped):
    stored = session(trip.agent, trip.thread)
    trip.script.turns[:] = flight(), hotel(), "Booked."

    async def leave():
        result = Runner.run_streamed(trip.agent, "Book.", session=stored)
        async with aclosing(result.stream_events()) as events:
            async for event in events:
                if getattr(event, "name", None) == "tool_output":
                    if is_stopped:
                        result.cancel()
                    break

    asyncio.run(leave())
    backend.advance("2d")
    assert ("Booked." in str(stored.items), len(world.booked())) == ((False, 0) if is_stopped else (True, 2))
    assert len(trip.runs) == 1


@pytest.mark.parametrize("is_streamed", [False, True])
def test_trimming_old_items_is_no_edit(trip, is_streamed):
    stored = session(trip.agent, trip.thread)
    send(trip, "Book.", flight(), "Booked.", session=stored, is_streamed=is_streamed)
    for number in range(3):
        send(trip, f"Question {number}?", "Yes.", session=stored, is_streamed=is_streamed)
        del stored.items[:-2]
    assert NOTE not in str(trip.script.requests)


def test_an_edit_is_noticed_although_an_earlier_answer_has_the_same_words(trip):
    stored = session(trip.agent, trip.thread)
    send(trip, "Book.", hotel(), "Booked.", session=stored)
    send(trip, "Book.", flight(), "Booked.", session=stored)
    del stored.items[4:]
    send(trip, "A train.", "There is none.", session=stored)
    assert trip.runs[-1].notice.endswith("were not undone: book_flight.")


@pytest.mark.parametrize("is_streamed", [False, True])
def test_another_worker_notices_an_edit(trip, world, monkeypatch, is_streamed):
    stored = session(trip.agent, trip.thread)
    send(trip, "Book.", flight(), "Booked.", session=stored, is_streamed=is_streamed)
    send(trip, "Thanks.", "Welcome.", session=stored, is_streamed=is_streamed)
    stored.items.clear()
    for text in ("A train.", "A bus."):
        trip.rebuild()
        send(trip, text, "There is none.", session=stored, is_streamed=is_streamed)
        assert '- book_flight {"city": "Rome"}' in trip.script.requests[-1]
    assert (world.booked(), str(stored.items).count(NOTE)) == (["flight Rome"], 1)


def test_an_edit_of_a_turn_that_waits_for_the_user_is_noticed(backend, world):
    trip = Trip(DRIVER, chat=True, thread=uuid.uuid4().hex, needs_approval=["book_hotel"])
    stored = session(trip.agent, trip.thread)
    assert send(trip, "Book.", flight(), hotel(), session=stored).interruptions
    stored.items.clear()
    send(trip, "A train.", "There is none.", session=stored)
    assert (world.booked(), "were not undone: book_flight." in trip.runs[-1].notice) == (["flight Rome"], True)


@pytest.fixture(params=[None, 4], ids=["whole", "limited"])
def sqlite(request, trip):
    stored = SQLiteSession(trip.thread, session_settings=SessionSettings(limit=request.param))
    yield stored
    stored.close()


def keep_first(stored, count):
    """Remove the newest items, as an Edit does, and return the texts of the user's messages that were there."""
    items = asyncio.run(stored.get_items(1000))
    for _ in items[count:]:
        asyncio.run(stored.pop_item())
    return [item["content"] for item in items if item.get("role") == "user"]


def test_an_edit_is_noticed_after_turns_that_only_talk_and_that_recur(trip, sqlite):
    for text in ("Hello.", "Thanks.", "Book.", "Thanks."):
        send(trip, text, *([flight()] if text == "Book." else []), "Fine.", session=sqlite)
    keep_first(sqlite, 4)
    send(trip, "A train.", "There is none.", session=sqlite)
    assert trip.runs[-1].notice.endswith("were not undone: book_flight.")


def test_neither_a_failed_turn_nor_an_edit_of_later_talk_disowns_a_booking(trip, sqlite):
    send(trip, "Book.", flight(), "Booked.", session=sqlite)
    with pytest.raises(ModelDown):
        send(trip, "A hotel.", hotel(), ModelDown(), session=sqlite)
    for text in ("One.", "Two.", "Three."):
        send(trip, text, "Fine.", session=sqlite)
    asyncio.run(sqlite.pop_item())
    send(trip, "Four.", "Fine.", session=sqlite)
    assert "were not undone" not in str(trip.script.requests)


@pytest.mark.parametrize("is_streamed", [False, True])
def test_an_edits_note_is_stored_once_and_before_the_message(trip, sqlite, is_streamed):
    send(trip, "Book.", flight(), "Booked.", session=sqlite)
    keep_first(sqlite, 0)
    with pytest.raises(ModelDown):
        send(trip, "A train.", ModelDown(), session=sqlite, is_streamed=is_streamed)
    send(trip, "A train.", "There is none.", session=sqlite, is_streamed=is_streamed)
    assert [index for index, text in enumerate(keep_first(sqlite, 0)) if "book_flight" in text] == [0]


def test_a_rollback_is_told_again_if_an_edit_removes_its_note(trip, backend, sqlite):
    send(trip, "Book.", flight(), "Booked.", session=sqlite)
    booking = trip.workflow_id
    send(trip, "Thanks.", "Welcome.", session=sqlite)
    backend.roll_back(booking)
    send(trip, "When?", "It was cancelled.", session=sqlite)
    keep_first(sqlite, 4)
    send(trip, "Which seat?", "None.", session=sqlite)
    assert "- book_flight: undone" in trip.script.requests[-1]


def test_an_edit_during_an_outage_does_not_book_twice(trip, backend, world, sqlite):
    send(trip, "Book.", flight(), "Booked.", session=sqlite)
    keep_first(sqlite, 0)
    begin_during_outage(backend, trip.script)
    with pytest.raises(EarlierTaskOpen):
        send(trip, "Paris.", flight("Paris"), "Booked.", session=sqlite)
    send(trip, "Paris.", "You still have Rome.", session=sqlite)
    assert (world.booked(), "were not undone" in trip.script.requests[-1]) == (["flight Rome"], True)


def test_an_edit_does_not_disown_the_sub_agent_of_an_earlier_turn(backend, sqlite):
    team = Team(DRIVER, [], hotels=[hotel(), "Booked."], options={"chat": True})
    send(team, "A hotel.", DRIVER.delegate("hotels", "Book."), "Done.", session=sqlite)
    send(team, "A flight.", flight(), "Booked.", session=sqlite)
    keep_first(sqlite, 4)
    send(team, "A train.", "There is none.", session=sqlite)
    assert team.runs[-1].notice.endswith("were not undone: book_flight.")


def test_a_session_that_hangs_does_not_hold_a_duplicate(trip, monkeypatch):
    stored = session(trip.agent, trip.thread)
    with answering("m1"):
        send(trip, "Hello.", "Hi.", session=stored)
    monkeypatch.setattr("amends.integrations.openai_agents._runner._READ_SECONDS_MAX", 0.01)
    monkeypatch.setattr(Session, "get_items", lambda self, limit=None: asyncio.Event().wait())
    with answering("m1"), pytest.raises(Rejected):
        send(trip, "Hello.", "Hi.", session=stored)
