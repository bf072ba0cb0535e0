"""How the OpenAI Agents SDK's sessions carry a task that is kept open."""

import asyncio
from contextlib import closing

import pytest

pytest.importorskip("agents")

from agents import RunConfig, Runner, SQLiteSession
from tests.frameworks.drivers.openai_agents import DRIVER
from tests.frameworks.trips import ModelDown, Trip, flight, hotel


@pytest.fixture
def trip(backend):
    return Trip(DRIVER, flight(), ModelDown(), keep_open=lambda ending: ending.error is not None)


@pytest.fixture
def send(trip, backend, tmp_path, monkeypatch):
    """A function that streams an answer as a new process would, when no status record is recent any more."""
    monkeypatch.setattr("amends.producers.extension.TaskLookup.list_thread", lambda *_: [])

    async def stream():
        with closing(SQLiteSession("chat", tmp_path / "sessions.db")) as session:
            async for _ in Runner.run_streamed(trip.agent, "Go on.", session=session).stream_events():
                pass

    return lambda: asyncio.run(stream())


def test_a_stream_that_raised_is_continued_from_its_session(trip, send, backend, world):
    with pytest.raises(ModelDown):
        send()
    trip.script.turns[:] = hotel(), "Booked."
    send()
    backend.advance("2d")
    assert (len(backend.workflows()), world.booked()) == (1, ["flight Rome", "hotel Rome"])


def test_an_expired_task_gets_one_note_which_later_tasks_still_see(trip, send, backend):
    with pytest.raises(ModelDown):
        send()
    backend.advance("25h")
    trip.script.turns[:] = "Hello.", "Hello again."
    send()
    send()
    assert "did not succeed" in trip.script.requests[-2]
    assert trip.script.requests[-1].count("did not succeed") == 1


def test_a_thread_without_a_session_keeps_nothing_open(trip, world):
    with pytest.raises(ModelDown) as raised:
        asyncio.run(Runner.run(trip.agent, "Go.", run_config=RunConfig(group_id="chat")))
    assert "no session" in " ".join(raised.value.__notes__)
    assert world.cancelled() == ["flight Rome"]
