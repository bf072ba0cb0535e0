"""Agents of LlamaIndex that run inside the tool of a protected agent."""

import asyncio

import pytest

pytest.importorskip("llama_index.core")

from llama_index.core.agent.workflow import AgentWorkflow, FunctionAgent
from llama_index.core.workflow import Context, HumanResponseEvent, InputRequiredEvent
from tests.frameworks import travel
from tests.frameworks.driver import Script
from tests.frameworks.drivers.llama_index import scripted_model, with_approval
from tests.frameworks.trips import ModelDown, call, car, flight, hotel

from amends.integrations import RolledBack
from amends.integrations.llama_index import protect
from amends.tools import contract

pytestmark = pytest.mark.usefixtures("backend")

CONTRACTS = [*travel.CONTRACTS, contract("ask", effect="none")]


def new_agent(*turns, tools=travel.TOOLS, name="hotels", kind=FunctionAgent):
    return kind(name=name, description=name, llm=scripted_model(Script(*turns)), tools=list(tools))


def run(agent):
    async def answer():
        return str(await agent.run("Go."))

    return asyncio.run(answer())


def lead(ask, *turns, contracts=CONTRACTS):
    """Return a protected agent that books a flight, calls the tool `ask`, and continues with `turns`."""
    agent = new_agent(flight(), call("ask"), *turns, tools=[*travel.TOOLS, ask], name="lead")
    return protect(agent, contracts=contracts)


def awaited(inner):
    async def ask() -> str:
        """Ask the hotel agent."""
        return str(await inner.run("Go."))

    return ask


def in_a_thread(inner):
    def ask() -> str:
        """Ask the hotel agent."""
        return run(inner)

    return ask


def with_a_context(inner):
    async def ask() -> str:
        """Ask the hotel agent."""
        return str(await inner.run("Go.", ctx=Context(inner)))

    return ask


def streamed(inner):
    async def ask() -> str:
        """Ask the hotel agent."""
        handler = inner.run("Go.")
        async for _ in handler.stream_events():
            pass
        return str(await handler)

    return ask


def after_a_handoff(inner):
    async def ask() -> str:
        """Ask a team that is built for this call."""
        desk = new_agent(call("handoff", to_agent="hotels", reason="A hotel."), name="desk")
        return str(await AgentWorkflow([desk, inner], root_agent="desk").run("Go."))

    return ask


every_call = pytest.mark.parametrize("connect", [awaited, in_a_thread, with_a_context, streamed, after_a_handoff])


@every_call
@pytest.mark.parametrize("ending", [[ModelDown()], [car("Full"), "No car."]], ids=["crash", "failed_tool"])
def test_an_inner_agent_that_fails_is_undone_alone(backend, world, connect, ending):
    assert run(lead(connect(new_agent(call("book_taxi", company="Roma"), *ending)), "A flight.")) == "A flight."
    assert (world.booked(), world.cancelled(), backend.incidents()) == (["flight Rome"], ["taxi Roma"], [])


@every_call
def test_an_inner_agent_is_undone_with_its_caller(backend, world, connect):
    with pytest.raises(RolledBack):
        run(lead(connect(new_agent(call("book_taxi", company="Roma"), "Booked.")), car("Full"), "Sorry."))
    assert (world.booked(), world.cancelled(), backend.incidents()) == ([], ["flight Rome", "taxi Roma"], [])


def test_an_agent_in_a_tool_without_a_contract_is_a_child_too(backend, world):
    inner = new_agent(call("book_taxi", company="Roma"), "Booked.")
    with pytest.raises(RolledBack):
        run(lead(awaited(inner), car("Full"), "Sorry.", contracts=travel.CONTRACTS))
    assert world.cancelled() == ["flight Rome", "taxi Roma"]
    assert [incident.kind for incident in backend.incidents()] == ["unclassified"]


def test_an_inner_agent_can_have_its_own_inner_agent(backend, world):
    innermost = new_agent(call("book_taxi", company="Roma"), car("Full"), "No car.")
    inner = new_agent(hotel(), call("ask"), "A hotel.", tools=[travel.book_hotel, awaited(innermost)])
    run(lead(awaited(inner), "Done."))
    assert (world.booked(), world.cancelled()) == (["flight Rome", "hotel Rome"], ["taxi Roma"])
    assert len(backend.workflows()) == 3


def test_an_inner_agent_stays_unprotected_elsewhere(backend, world):
    inner = new_agent(flight("Oslo"), "Booked.", flight("Bern"), car("Full"), "Sorry.")
    run(lead(awaited(inner), "Done."))
    assert run(inner) == "Sorry."
    assert (world.booked(), len(backend.workflows())) == (["flight Bern", "flight Oslo", "flight Rome"], 2)


def test_the_run_method_of_a_subclass_is_called_once(backend, world):
    prompts = []

    class Logged(FunctionAgent):
        def run(self, prompt):
            prompts.append(prompt)
            return super().run(prompt)

    run(lead(awaited(new_agent(hotel(), ModelDown(), kind=Logged)), "Done."))
    assert (prompts, world.cancelled()) == (["Go."], ["hotel Rome"])


def test_a_tool_can_answer_the_question_of_its_inner_agent(backend, world):
    tools = [travel.book_hotel, with_approval(travel.book_taxi)]
    inner = new_agent(hotel(), call("book_taxi", company="Roma"), "Booked.", tools=tools)

    async def ask() -> str:
        """Ask the hotel agent, and approve what it does."""
        handler = inner.run("Go.")
        async for event in handler.stream_events():
            if isinstance(event, InputRequiredEvent):
                handler.ctx.send_event(HumanResponseEvent(response="yes"))
        return str(await handler)

    with pytest.raises(RolledBack):
        run(lead(ask, car("Full"), "Sorry."))
    assert (world.cancelled(), len(backend.workflows())) == (["flight Rome", "hotel Rome", "taxi Roma"], 2)


def test_a_tool_with_its_own_undo_covers_the_agent_that_it_runs(backend, world):
    async def book_flight(city: str) -> dict:
        """Book a flight through an agent."""
        await new_agent(flight(city), "Booked.").run("Go.")
        return {"id": world.find(f"flight {city}")}

    agent = new_agent(flight(), car("Full"), "Sorry.", tools=[book_flight, travel.book_car])
    with pytest.raises(RolledBack):
        run(protect(agent, contracts=travel.CONTRACTS))
    assert (world.cancelled(), len(backend.workflows()), backend.incidents()) == (["flight Rome"], 1, [])
