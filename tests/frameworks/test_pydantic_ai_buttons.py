"""Retry, Regenerate and a reader who leaves, with the histories that Pydantic AI gives an application."""

import asyncio
import uuid

import pytest

pytest.importorskip("pydantic_ai")

from pydantic_ai import Agent, capture_run_messages
from pydantic_ai.messages import UserPromptPart
from tests.frameworks import travel
from tests.frameworks.driver import Script
from tests.frameworks.drivers.pydantic_ai import scripted_model
from tests.frameworks.trips import ModelDown, begin_during_outage, call, flight, hotel

from amends.integrations import EarlierTaskOpen, RolledBack, answering
from amends.integrations.pydantic_ai import protect
from amends.tools import Rejected


class Chat:
    def __init__(self, **options):
        self.script, self.id, self.ended = Script(), uuid.uuid4().hex, []
        agent = Agent(scripted_model(self.script), tools=[travel.search, travel.book_flight, travel.book_hotel])
        self.agent = protect(agent, contracts=travel.CONTRACTS, on_end=self.ended.append, **options)

    def run(self, prompt, history, *turns):
        self.script.turns[:] = turns
        return asyncio.run(self.agent.run(prompt, message_history=history, conversation_id=self.id))

    def fail(self, prompt, history, *turns):
        with capture_run_messages() as captured, pytest.raises(ModelDown):
            self.run(prompt, history, *turns, ModelDown())
        return list(captured)


def list_prompts(messages):
    return [part.content for each in messages for part in each.parts if isinstance(part, UserPromptPart)]


@pytest.mark.parametrize("is_chat", [False, True])
def test_retry_begins_before_the_first_undone_call(backend, world, is_chat):
    chat = Chat(chat=is_chat)
    stored = chat.fail("Book.", [], call("search", city="Rome"), flight("Oslo"))
    stored = chat.fail(None, stored, flight("Oslo"))
    with answering("m1") as turn:
        result = chat.run(None, stored, flight(), "Booked.")
    assert ("Rome is sunny" in chat.script.requests[-1], "Oslo" in chat.script.requests[-1]) == (True, False)
    assert "was undone" in list_prompts(result.new_messages())[0]
    with answering("m1"), pytest.raises(Rejected):
        chat.run(None, stored, flight(), "Booked.")
    backend.advance("2d")
    assert (world.booked(), turn.notice) == (["flight Rome"], "")


def test_retry_does_not_redo_what_an_operator_has_rolled_back(backend, world):
    chat = Chat(chat=True)
    result = chat.run("Book.", [], flight(), "Booked.")
    backend.roll_back(chat.ended[0].workflow_id)
    with pytest.raises(RolledBack):
        chat.run(None, result.all_messages()[:-1], flight(), "Booked.")
    assert world.booked() == []


@pytest.mark.parametrize(("dropped", "standing"), [(1, False), (3, True)])
def test_regenerating_from_a_tool_result_names_only_the_dropped_calls(backend, world, dropped, standing):
    chat = Chat(chat=True)
    history = chat.run("Book.", [], hotel(), flight(), "Booked.").all_messages()
    result = chat.run(None, history[:-dropped], "Done.")
    notes = list_prompts(result.new_messages())
    assert [("flight" in note, "hotel" in note) for note in notes] == [(True, False)] * standing
    backend.advance("2d")
    assert sorted(world.booked()) == ["flight Rome", "hotel Rome"]


@pytest.mark.parametrize("is_read", [False, True])
def test_a_cancelled_reader_undoes_only_an_unfinished_answer(backend, world, is_read):
    chat = Chat(chat=True)
    chat.script.turns[:] = flight(), "Booked."

    async def leave():
        async with chat.agent.run_stream("Book.", conversation_id=chat.id) as stream:
            if is_read:
                await stream.get_output()
            asyncio.current_task().cancel()
            await asyncio.Event().wait()

    with pytest.raises(asyncio.CancelledError):
        asyncio.run(leave())
    backend.advance("2d")
    assert (world.booked(), len(chat.ended)) == (["flight Rome"] * is_read, 1)


def test_retry_tells_a_model_what_it_missed_before_its_call_runs(backend, world):
    chat = Chat(chat=True)
    history = chat.fail("Book.", [], flight())
    backend.advance("5s")
    begin_during_outage(backend, chat.script)
    with capture_run_messages() as captured, pytest.raises(EarlierTaskOpen):
        chat.run("And a hotel.", history, hotel())
    backend.advance("5s")
    chat.run(None, list(captured), "The flight is gone.")
    request = chat.script.requests[-1]
    assert ("did not succeed" in request, "book_hotel" in request, world.booked()) == (True, False, [])


@pytest.mark.parametrize("history", [None, []])
def test_only_a_history_that_is_passed_can_be_an_edit(backend, history):
    chat = Chat(chat=True)
    chat.run("Book.", history, flight(), "Booked.")
    backend.advance("1s")
    chat.run("Hello.", history, "Hi.")
    assert ("were not undone" in chat.ended[-1].notice) == (history is not None)


def test_agents_with_their_own_names_can_share_a_conversation_id(backend):
    desk, booker = Chat(chat=True, agent_name="desk"), Chat(chat=True, agent_name="booker")
    booker.id = desk.id
    history = desk.run("Hello.", [], "Hi.").all_messages()
    backend.advance("1s")
    booker.run("Book.", [], flight(), "Booked.")
    backend.advance("1s")
    desk.run("Thanks.", history, "Welcome.")
    assert desk.ended[-1].notice == ""
