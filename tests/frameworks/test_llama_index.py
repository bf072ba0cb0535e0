"""The features of LlamaIndex that the shared suite does not cover."""

import asyncio

import pytest

pytest.importorskip("llama_index.core")

from llama_index.core.agent.workflow import AgentWorkflow, FunctionAgent, ReActAgent
from llama_index.core.memory import ChatMemoryBuffer, Memory
from llama_index.core.tools import FunctionTool
from llama_index.core.workflow import Context, HumanResponseEvent, InputRequiredEvent
from tests.frameworks import travel
from tests.frameworks.driver import Blueprint, Script
from tests.frameworks.drivers.llama_index import end_with_chunks, scripted_model, with_approval
from tests.frameworks.guide_pages import check_example
from tests.frameworks.trips import ModelDown, call, car, flight, hotel

from amends.integrations import NotProtected, RolledBack
from amends.integrations.llama_index import protect
from amends.testing import AgentKilled
from amends.tools import ContractError, contract

pytestmark = pytest.mark.usefixtures("backend")


def new_agent(*turns, tools=travel.TOOLS, name="travel", kind=FunctionAgent, **kwargs):
    return kind(name=name, description=name, llm=scripted_model(Script(*turns)), tools=list(tools), **kwargs)


def protected(agent):
    return protect(agent, contracts=travel.CONTRACTS)


async def run(agent):
    return await agent.run("Go.")


def test_the_example_in_the_guide(world, monkeypatch):
    check_example("llama_index", scripted_model, world, monkeypatch)


def test_what_cannot_be_protected_is_refused(world):
    with pytest.raises(TypeError, match="not str"):
        protect("agent")
    with pytest.raises(NotProtected, match="Protect the AgentWorkflow"):
        asyncio.run(run(AgentWorkflow([protected(new_agent(flight(), "Booked."))])))
    assert world.requests() == []


def test_a_handoff_stays_in_the_workflow(backend, world):
    first = new_agent(flight(), call("handoff", to_agent="hotels", reason="A hotel."))
    team = AgentWorkflow([first, new_agent(hotel(), car("Full"), "Sorry.", name="hotels")], root_agent="travel")
    with pytest.raises(RolledBack):
        asyncio.run(run(protected(team)))
    assert (world.booked(), world.cancelled()) == ([], ["flight Rome", "hotel Rome"])
    assert backend.incidents() == []


def test_a_react_agent_is_protected(world):
    turns = (
        'Thought: Fly.\nAction: book_flight\nAction Input: {"city": "Rome"}',
        'Thought: Drive.\nAction: book_car\nAction Input: {"company": "Full"}',
        "Thought: No car.\nAnswer: Sorry.",
    )
    with pytest.raises(RolledBack):
        asyncio.run(run(protected(new_agent(*turns, kind=ReActAgent))))
    assert world.cancelled() == ["flight Rome"]


def test_an_unknown_tool_is_no_bypass(world):
    asyncio.run(run(protected(new_agent(call("book_boat"), flight(), "Booked."))))
    assert world.booked() == ["flight Rome"]


def test_a_handler_that_stays_alive_pauses_and_resumes_its_workflow(backend, world):
    tools = [travel.book_flight, with_approval(travel.book_taxi), travel.book_car]
    agent = protected(new_agent(flight(), call("book_taxi", company="Roma"), car("Full"), "Sorry.", tools=tools))

    async def approve_later():
        handler = agent.run("Go.")
        async for event in handler.stream_events():
            if isinstance(event, InputRequiredEvent):
                await asyncio.to_thread(backend.advance, "10m")
                assert world.booked() == ["flight Rome"]
                handler.ctx.send_event(HumanResponseEvent(response="yes"))

    with pytest.raises(RolledBack):
        asyncio.run(approve_later())
    assert (world.booked(), world.cancelled()) == ([], ["flight Rome", "taxi Roma"])
    assert len(backend.workflows()) == 1


def test_a_timeout_rolls_back(backend, world):
    async def search(city: str) -> str:
        """Describe a city."""
        await asyncio.sleep(60)

    agent = new_agent(flight(), call("search", city="Rome"), tools=[travel.book_flight, search], timeout=2)
    with pytest.raises(Exception, match="timed out"):
        asyncio.run(run(protected(agent)))
    backend.settle()
    assert world.booked() == []


def test_a_pause_waits_for_the_other_calls_of_its_turn(backend, world):
    async def approve_later():
        asked = asyncio.Event()

        async def book_tour(city: str) -> dict:
            """Book a guided tour."""
            await asked.wait()
            return await travel.book_tour(city)

        together = call("book_tour", city="Rome") + call("book_taxi", company="Roma")
        agent = protected(new_agent(together, "Booked.", tools=[book_tour, with_approval(travel.book_taxi)]))
        handler = agent.run("Go.")
        async for event in handler.stream_events():
            if isinstance(event, InputRequiredEvent):
                asked.set()
                async with asyncio.timeout(20):
                    while agent.last_run.outcome is None:  # noqa: ASYNC110
                        await asyncio.sleep(0.01)
                await asyncio.to_thread(backend.advance, "10m")
                handler.ctx.send_event(HumanResponseEvent(response="yes"))

    asyncio.run(approve_later())
    assert (world.booked(), world.cancelled()) == (["taxi Roma", "tour Rome"], [])


def test_a_contract_that_names_a_missing_argument_is_refused():
    with pytest.raises(ContractError, match="request_id"):
        protect(new_agent(), contracts=[contract("book_flight", effect="irreversible", key_argument="request_id")])


@pytest.mark.parametrize(
    "raw",
    [{"choices": [{"finish_reason": "stop"}]}, {"delta": {"stop_reason": "end_turn"}}, {"response": "length"}, None],
)
def test_a_response_that_ends_normally_finishes_the_task(world, raw):
    asyncio.run(end_with_chunks([raw], True, Blueprint(Script(flight()), travel.TOOLS), protected))
    assert world.booked() == ["flight Rome"]


def test_a_direct_result_finishes_the_task_whatever_it_holds(world):
    def search(city: str) -> dict:
        """Describe a city."""
        return {"reason": "safety"}

    tools = [travel.book_flight, FunctionTool.from_defaults(search, return_direct=True)]
    asyncio.run(run(protected(new_agent(flight(), call("search", city="Rome"), tools=tools))))
    assert world.booked() == ["flight Rome"]


def test_a_tool_of_the_user_that_is_named_handoff_is_recorded(backend):
    agent = new_agent(call("handoff", city="Rome"), car("Full"), "Sorry.")
    agent.tools.append(FunctionTool.from_defaults(travel.send_postcard, name="handoff"))  # as a retriever can supply it
    with pytest.raises(RolledBack):
        asyncio.run(run(protected(agent)))
    backend.settle()
    assert len(backend.incidents()) == 1


def test_a_killed_first_message_is_found_by_the_session_id_of_its_memory(backend, world):
    async def send():
        agent = protected(new_agent(call("write_itinerary", text="Rome"), hotel(), "Planned."))
        await agent.run("Go.", memory=Memory.from_defaults(session_id="chat-7", tokenizer_fn=str.split))

    async def kill_and_resend():
        backend.kill_in(travel.book_hotel, after_effect=False)
        with pytest.raises(AgentKilled):
            await send()
        await send()

    asyncio.run(kill_and_resend())
    backend.advance("2m")
    assert (world.itinerary.read_text(), world.booked()) == ("Rome", ["hotel Rome"])


@pytest.mark.parametrize("is_named", [False, True])
def test_a_first_message_that_a_resend_could_not_find_is_reported(
    backend, world, count_unnamed_warnings, count_duplicate_warnings, is_named
):
    async def begin():
        agent = protected(new_agent(flight(), call("write_itinerary", text="Rome"), "Planned."))
        await agent.run("Plan.", ctx=Context(agent), memory=Memory.from_defaults(session_id="7") if is_named else None)

    asyncio.run(begin())
    assert count_unnamed_warnings() == count_duplicate_warnings() == (not is_named)


@pytest.mark.parametrize(("as_team", "has_memory"), [(False, True), (True, True), (False, False)])
@pytest.mark.parametrize("kind", [FunctionAgent, ReActAgent])
def test_the_note_follows_the_results_of_an_unfinished_task(world, kind, as_team, has_memory):
    fly = 'Thought: Fly.\nAction: book_flight\nAction Input: {"city": "Rome"}' if kind is ReActAgent else flight()
    script = Script(fly, ModelDown())
    agent = kind(llm=scripted_model(script), tools=list(travel.TOOLS))
    agent = protected(AgentWorkflow([agent]) if as_team else agent)

    async def fail_and_continue():
        context, memory = Context(agent), ChatMemoryBuffer.from_defaults() if has_memory else None
        with pytest.raises(ModelDown):
            await agent.run("Go.", ctx=context, memory=memory)
        script.turns[:] = ["Thought: Done.\nAnswer: Nothing is booked."]
        await agent.run("Carry on.", ctx=context, memory=memory)

    asyncio.run(fail_and_continue())
    before, _, after = script.requests[-1].partition("Carry on.")
    assert "book_flight" in before.partition("Go.")[2] or not has_memory
    assert "did not succeed" in after
    assert "'role': <MessageRole.ASSISTANT" not in after


def test_an_earlier_context_is_told_of_the_calls_that_stand(backend, world):
    script = Script("Hi.", flight("Oslo"), "Booked.", "There is none.", "Bye.")
    agent = protected(FunctionAgent(llm=scripted_model(script), tools=list(travel.TOOLS)))

    async def edit():
        context = Context(agent)
        await agent.run("Hello.", ctx=context, memory=ChatMemoryBuffer.from_defaults())
        saved = context.to_dict()
        backend.advance("1s")
        await agent.run("A flight.", ctx=context, memory=ChatMemoryBuffer.from_defaults())
        context, memory = Context.from_dict(agent, saved), ChatMemoryBuffer.from_defaults()
        for text in ("A train.", "Thanks."):
            backend.advance("1s")
            await agent.run(text, ctx=context, memory=memory)

    asyncio.run(edit())
    assert (script.requests[-1].count("were not undone"), "Oslo" in script.requests[-1]) == (1, True)
    assert world.booked() == ["flight Oslo"]


def test_a_call_that_was_cancelled_is_not_left_without_a_result(world):
    script, has_begun = Script(flight(), call("wait"), "Nothing is booked."), asyncio.Event()

    async def wait() -> None:
        """Wait."""
        has_begun.set()
        await asyncio.Event().wait()

    agent = protected(FunctionAgent(llm=scripted_model(script), tools=[*travel.TOOLS, wait]))

    async def cancel_and_continue():
        context, memory = Context(agent), ChatMemoryBuffer.from_defaults()
        handler = agent.run("Go.", ctx=context, memory=memory)
        await has_begun.wait()
        await handler.cancel_run()
        await asyncio.gather(handler, return_exceptions=True)
        await agent.run("Carry on.", ctx=context, memory=memory)
        return [message.role.value for message in await memory.aget_all()]

    assert asyncio.run(cancel_and_continue()) == ["user", "assistant", "tool", "user", "user", "assistant"]
