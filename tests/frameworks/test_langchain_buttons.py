"""A chat's buttons work, and a restart resumes. `BUTTON_SEEDS=100-399` generates other chats."""

import asyncio
import os
import threading
from contextlib import closing, suppress

import pytest

pytest.importorskip("langchain")

from langchain.agents import create_agent
from langchain.agents.middleware import HumanInTheLoopMiddleware
from langchain_core.messages import AIMessageChunk
from langchain_core.outputs import ChatGenerationChunk
from langgraph.checkpoint.memory import InMemorySaver
from langgraph.graph import START, MessagesState, StateGraph
from langgraph.prebuilt import ToolNode
from langgraph.types import Command, Send
from tests.frameworks import travel
from tests.frameworks.driver import Script
from tests.frameworks.drivers.langchain import ScriptedModel, asking, in_thread
from tests.frameworks.trips import ModelDown, begin_during_outage, flight, hotel

from amends.integrations import EarlierTaskOpen, NotProtected, RolledBack, answering
from amends.integrations.langchain import protect
from amends.tools import Rejected

pytestmark = pytest.mark.sampled

FIRST, _, LAST = os.environ.get("BUTTON_SEEDS", "0-11").partition("-")
ASK, THREAD = asking("Book my trip."), in_thread("trip-7")
APPROVE = Command(resume={"decisions": [{"type": "approve"}]})


def check_chat(*arguments, **options):
    pytest.importorskip("langgraph.checkpoint.sqlite")
    from tests.frameworks.differential.buttons import Chat

    chat = Chat(*arguments, **options)
    if problems := chat.play():
        pytest.fail("\n".join([*chat.story, *problems]), pytrace=False)


@pytest.mark.parametrize("seed", range(int(FIRST), int(LAST or FIRST) + 1))
def test_every_button_works_and_the_model_always_knows_what_is_in_effect(seed, tmp_path):
    check_chat(seed, tmp_path)


@pytest.mark.parametrize("seed", range(2))
def test_the_same_buttons_work_without_amends(seed, tmp_path):
    check_chat(seed, tmp_path, is_protected=False)


def graph_of(script, model=ScriptedModel, **options):
    return create_agent(model(script=script), travel.TOOLS, **{"checkpointer": InMemorySaver(), **options})


def protected(graph, **options):
    return protect(graph, contracts=travel.CONTRACTS, **options)


def fail(agent, input=ASK, config=THREAD, **options):
    with pytest.raises(ModelDown):
        agent.invoke(input, config, **options)


def start_of_turn(agent):
    return next(it.config for it in agent.get_state_history(THREAD) if it.metadata["step"] == 0)


@pytest.mark.parametrize(("books_a_hotel", "greetings"), [(False, 1), (True, 2)])
def test_a_retry_redoes_the_work_of_earlier_agents(backend, world, books_a_hotel, greetings):
    """The parent never got the hotel's call, so the retry cannot tell which nodes came before it."""
    flights, hotels = Script(flight(), "Flight."), Script(*[hotel()] * books_a_hotel, ModelDown())
    greeted = []
    agents = [(name, graph_of(it, checkpointer=None)) for name, it in (("flights", flights), ("hotels", hotels))]
    builder = StateGraph(MessagesState).add_sequence([("greet", lambda state: greeted.append(1)), *agents])
    agent = protected(builder.add_edge(START, "greet").compile(checkpointer=InMemorySaver()))
    fail(agent)
    flights.turns[:], hotels.turns[:] = [flight(), "Flight."], [hotel(), "Hotel."]
    agent.invoke(None, THREAD)
    assert (world.booked(), len(greeted)) == (["flight Rome", "hotel Rome"], greetings)


def test_a_second_retry_can_pause_in_its_first_node(backend, world):
    script = Script(ModelDown())
    inner = graph_of(script, checkpointer=None, middleware=[HumanInTheLoopMiddleware({"book_flight": True})])
    builder = StateGraph(MessagesState).add_node("inner", inner).add_edge(START, "inner")
    agent = protected(builder.compile(checkpointer=InMemorySaver()))
    fail(agent)
    fail(agent, None)
    script.turns[:] = [flight(), "Booked."]
    agent.invoke(None, THREAD)
    agent.invoke(APPROVE, THREAD)
    assert world.booked() == ["flight Rome"]


def test_a_retry_can_pause_where_an_earlier_retry_began_and_got_further(backend, world):
    def check(state):
        if state["messages"][-1].text == "Too early.":
            raise ModelDown

    script = Script(ModelDown())
    inner = graph_of(script, checkpointer=None, middleware=[HumanInTheLoopMiddleware({"book_flight": True})])
    builder = StateGraph(MessagesState).add_sequence([("inner", inner), check]).add_edge(START, "inner")
    agent = protected(builder.compile(checkpointer=InMemorySaver()))
    fail(agent)
    script.turns[:] = [hotel(), "Too early."]
    fail(agent, None)
    script.turns[:] = [hotel(), flight(), "Booked."]
    agent.invoke(None, THREAD)
    agent.invoke(APPROVE, THREAD)
    assert world.booked() == ["flight Rome", "hotel Rome"]


def test_a_retry_asks_for_an_approval_again(backend, world):
    script = Script(flight(), ModelDown())
    agent = protected(graph_of(script, middleware=[HumanInTheLoopMiddleware({"book_flight": True})]))
    agent.invoke(ASK, THREAD)
    fail(agent, APPROVE)
    script.turns[:] = [flight(), "Booked."]
    assert ("__interrupt__" in agent.invoke(None, THREAD), world.booked()) == (True, [])
    agent.invoke(APPROVE, THREAD)
    assert world.booked() == ["flight Rome"]


@pytest.mark.parametrize("has_moved_on", [False, True])
def test_a_late_approval_at_a_breakpoint_is_no_retry(backend, world, has_moved_on):
    agent = protected(graph_of(Script(flight(), "Hello."), interrupt_before=["tools"]))
    agent.invoke(ASK, THREAD)
    waiting = agent.get_state(THREAD).config
    backend.advance("25h")
    if has_moved_on:
        agent.invoke(asking("Hello."), THREAD)
    with pytest.raises(RolledBack):
        agent.invoke(None, waiting)
    assert world.requests() == []


def test_a_retry_is_refused_if_the_state_before_the_calls_was_not_stored(backend, world):
    script = Script("Hello.", flight(), ModelDown())
    agent = protected(graph_of(script))
    agent.invoke(asking("Hello."), THREAD)
    fail(agent, durability="exit")
    script.turns[:] = ["Booked."]
    with pytest.raises(RolledBack):
        agent.invoke(None, THREAD)


@pytest.mark.parametrize("has_booked", [False, True])
def test_a_task_that_was_never_recorded_is_retried_unless_it_shows_an_effect(backend, world, has_booked):
    script = Script(*[flight()] * has_booked, ModelDown())
    graph = graph_of(script)
    fail(graph, ASK, {**THREAD, "metadata": {"amends_task": "unknown"}})
    script.turns[:] = [hotel(), "Booked."]
    with suppress(Rejected, RolledBack):
        protected(graph).invoke(None, THREAD)
    assert world.booked() == ["flight Rome" if has_booked else "hotel Rome"]


def test_a_retry_tells_a_model_what_it_missed_before_its_call_runs(backend, world):
    script = Script(flight(), ModelDown())
    agent = protected(graph_of(script), chat=True)
    fail(agent)
    backend.advance("5s")
    script.turns[:] = [hotel(), "The flight is gone."]
    begin_during_outage(backend, script)
    with pytest.raises(EarlierTaskOpen):
        agent.invoke(asking("And a hotel."), THREAD)
    backend.advance("5s")
    agent.invoke(None, THREAD)
    assert (script.requests[-1].count("[Note from amends"), world.booked()) == (1, [])


def test_a_regenerated_turn_has_a_marked_note_before_its_message(backend, world):
    agent = protected(graph_of(Script(flight(), "Booked.", "It is booked.")), chat=True)
    agent.invoke(ASK, THREAD)
    note, message, _ = agent.invoke(None, start_of_turn(agent))["messages"]
    assert (message.text, world.booked()) == ("Book my trip.", ["flight Rome"])
    assert ("were not undone" in note.text, note.id.startswith("do-not-render-"), note.name) == (True, True, None)
    assert "were not undone" in agent.last_run.notice


def list_notes(agent):
    return [it.text for it in agent.get_state(THREAD).values["messages"] if it.additional_kwargs.get("amends_note")]


def lose_checkpoints(saver, *, after):
    stored = saver.storage["trip-7"][""]
    for id in sorted(stored)[after:]:
        del stored[id]
    saver.writes.clear()


@pytest.mark.parametrize("greetings", [0, 1])
def test_a_chat_hears_of_a_finished_turn_that_its_server_has_lost(backend, world, greetings):
    saver = InMemorySaver()
    script = Script(*["Hello."] * greetings, flight(), "Booked.", "It is booked.", "Bye.")
    agent = protected(graph_of(script, checkpointer=saver), chat=True)
    for _ in range(greetings):
        agent.invoke(ASK, THREAD)
    saved = len(saver.storage["trip-7"][""])
    agent.invoke(ASK, THREAD)
    lose_checkpoints(saver, after=saved)
    agent.invoke(ASK, THREAD)
    agent.invoke(ASK, THREAD)
    assert ["were not undone" in note and "Rome" in note for note in list_notes(agent)] == [True]


def test_a_resume_hears_of_a_call_that_was_made_after_its_last_checkpoint(backend, world):
    saver = InMemorySaver()
    agent = protected(graph_of(Script(flight(), hotel(), "Booked."), checkpointer=saver))
    with closing(agent.stream(ASK, THREAD, durability="sync")) as stream:
        next(update for update in stream if "tools" in update)
    lose_checkpoints(saver, after=2)
    agent.invoke(None, THREAD)
    assert ["were not undone" in note and "flight" in note for note in list_notes(agent)] == [True]
    assert world.booked() == ["flight Rome", "hotel Rome"]


@pytest.mark.parametrize(("repeats", "kind"), [(True, "not_repeated"), (False, "earlier_kept")])
def test_a_finished_retry_names_a_call_once_and_is_not_called_interrupted(backend, world, repeats, kind):
    saver = InMemorySaver()
    script = Script(flight(), *[flight()] * repeats, "Booked.")
    agent = protected(graph_of(script, checkpointer=saver), chat="keep", undo_for="1h")
    with closing(agent.stream(ASK, THREAD, durability="sync")) as stream:
        next(update for update in stream if "tools" in update)
    lose_checkpoints(saver, after=2)
    with answering("m1") as turn:
        agent.invoke(None, THREAD)
    assert ([each.kind for each in turn.notice_items], world.booked()) == ([kind], ["flight Rome"])
    assert "interrupted" not in turn.as_json()["beside_receipt"]


def test_a_turn_with_effects_is_not_answered_twice_under_its_id(backend, world):
    agent = protected(graph_of(Script(flight(), "Booked.", flight(), "Booked.")), chat=True)
    with answering("m1"):
        agent.invoke(ASK, THREAD)
    with answering("m1"), pytest.raises(Rejected):
        agent.invoke(None, start_of_turn(agent))
    assert world.requests() == ["flight Rome"]


def test_regenerating_a_paused_turn_tells_of_its_finished_calls(backend, world):
    script = Script(flight(), hotel(), "Only a flight.")
    agent = protected(graph_of(script, middleware=[HumanInTheLoopMiddleware({"book_hotel": True})]), chat=True)
    agent.invoke(ASK, THREAD)
    agent.invoke(None, start_of_turn(agent))
    backend.advance("2d")
    assert ("were not undone" in str(script.requests[-1]), world.booked()) == (True, ["flight Rome"])


def test_a_new_task_never_goes_on_with_the_state_of_another(backend, world):
    script = Script(flight(), ModelDown())
    agent = protected(graph_of(script))
    config = {**THREAD, "metadata": {"run_id": "r1"}}
    fail(agent, ASK, config)
    script.turns[:] = [hotel(), "Booked."]
    saver, read = agent.checkpointer, agent.checkpointer.get_tuple

    def miss_once(config):  # as if another worker stored the run's checkpoints just after this read
        saver.get_tuple = read

    saver.get_tuple = miss_once
    with pytest.raises(NotProtected, match="resumed a checkpoint"):
        agent.invoke(ASK, config)
    assert world.booked() == []


def test_a_refused_retry_has_its_own_error_in_a_stream_of_events(backend, world):
    agent = protected(graph_of(Script(flight(), "Booked.")), chat=True)
    agent.invoke(ASK, THREAD)
    backend.roll_back(agent.last_run.workflow_id)

    async def read():
        return [event async for event in agent.astream_events(None, start)]

    start = start_of_turn(agent)
    with pytest.raises(RolledBack):
        asyncio.run(read())
    assert world.booked() == []


class TalkingModel(ScriptedModel):
    def _stream(self, messages, *args, **options):
        if messages[-1].type == "tool":
            yield ChatGenerationChunk(message=AIMessageChunk("Booked."))
            yield ChatGenerationChunk(message=AIMessageChunk(" Anything else?"))
        else:
            call = {"name": "book_flight", "args": '{"city": "Rome"}', "id": "call-1", "index": 0}
            yield ChatGenerationChunk(message=AIMessageChunk("", tool_call_chunks=[call]))


@pytest.mark.parametrize("is_async", [False, True])
def test_a_reader_who_leaves_during_the_answer_finds_a_conversation_that_is_true(backend, world, is_async):
    ended = []
    agent = protected(graph_of(Script(), TalkingModel), chat=True, on_end=ended.append)

    async def read():
        stream = agent.astream(ASK, THREAD, stream_mode="messages")
        while (await anext(stream))[0].text != "Booked.":
            pass
        await stream.aclose()
        await asyncio.gather(*asyncio.all_tasks() - {asyncio.current_task()}, return_exceptions=True)

    if is_async:
        asyncio.run(read())
    else:
        with closing(agent.stream(ASK, THREAD, stream_mode="messages")) as stream:
            next(chunk for chunk, _ in stream if chunk.text == "Booked.")
    backend.advance("5m")
    is_stored = agent.get_state(THREAD).values["messages"][-1].text.startswith("Booked.")
    assert (world.booked(), len(ended)) == (["flight Rome"] * is_stored, 1)


@pytest.mark.parametrize("then", ["__end__", "checkout", Send("checkout", {})], ids=["end", "edge", "send"])
def test_a_turn_whose_reader_leaves_is_unfinished_if_a_node_follows_the_answer(backend, world, then):
    model, has_left = TalkingModel(script=Script()), threading.Event()

    def talk(state):
        reply = model.invoke(state["messages"])
        assert reply.tool_calls or has_left.wait(30)
        return {"messages": [reply]}

    builder = StateGraph(MessagesState).add_node(talk).add_node("tools", ToolNode(travel.TOOLS))
    builder.add_node("checkout", lambda state: None).add_edge(START, "talk").add_edge("tools", "talk")
    builder.add_conditional_edges("talk", lambda state: "tools" if state["messages"][-1].tool_calls else then)
    agent = protected(builder.compile(checkpointer=InMemorySaver()), chat=True)
    with closing(agent.stream(ASK, THREAD, stream_mode="messages")) as stream:
        next(chunk for chunk, _ in stream if chunk.text == "Booked.")
        has_left.set()
    backend.advance("5m")
    assert world.booked() == ["flight Rome"] * (then == "__end__")
