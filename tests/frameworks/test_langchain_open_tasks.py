"""The ways to continue an open task that only LangGraph has."""

import asyncio

import pytest

pytest.importorskip("langchain")

from langchain.agents import create_agent
from langchain.agents.middleware import ModelRetryMiddleware
from langgraph.checkpoint.memory import InMemorySaver
from langgraph.types import Command
from tests.frameworks import travel
from tests.frameworks.driver import Script
from tests.frameworks.drivers.langchain import DRIVER, ScriptedModel, asking, in_thread
from tests.frameworks.trips import THREAD, ModelDown, Trip, car, flight, hotel

from amends.integrations import RolledBack
from amends.integrations.langchain import protect
from amends.schemas.commands import Phase

CONFIG = in_thread(THREAD)


def is_unfinished(ending):
    return ending.error is not None or bool(ending.gave_up) or ending.text.endswith("?")


@pytest.fixture(params=["sync", "async"])
def invoke(request):
    if request.param == "sync":
        return lambda agent, input: agent.invoke(input, CONFIG)
    return lambda agent, input: asyncio.run(agent.ainvoke(input, CONFIG))


def test_no_input_resumes_the_task_after_each_error_of_the_provider(invoke, backend, world):
    trip = Trip(DRIVER, flight(), "A hotel too?", hotel(), ModelDown(), keep_open=is_unfinished)
    invoke(trip.agent, asking("Go."))
    for input in (asking("Yes."), None):
        with pytest.raises(ModelDown):
            invoke(trip.agent, input)
        trip.rebuild()
    trip.script.turns[:] = [car("Avis"), "Booked."]
    invoke(trip.agent, None)
    assert (backend.workflows(), backend.phase(trip.workflow_id)) == ([trip.workflow_id], Phase.SUCCEEDED)
    assert world.booked() == world.requests() == ["car Avis", "flight Rome", "hotel Rome"]


def test_no_input_retries_a_failed_task_whose_pause_has_expired(invoke, backend, world):
    trip = Trip(DRIVER, flight(), ModelDown(), keep_open=is_unfinished)
    with pytest.raises(ModelDown):
        invoke(trip.agent, asking("Go."))
    backend.advance("25h")
    trip.script.turns[:] = [hotel(), "Booked."]
    assert [each.name for each in invoke(trip.agent, None)["messages"] if each.type == "tool"] == ["book_hotel"]
    assert (world.booked(), world.cancelled()) == (["hotel Rome"], ["flight Rome"])


def test_a_retry_never_drops_a_later_message_of_its_task(invoke, backend, world):
    trip = Trip(DRIVER, flight(), "A hotel too?", ModelDown(), keep_open=is_unfinished)
    invoke(trip.agent, asking("Go."))
    with pytest.raises(ModelDown):
        invoke(trip.agent, asking("Yes."))
    backend.advance("25h")
    with pytest.raises(RolledBack):
        invoke(trip.agent, None)
    assert world.cancelled() == ["flight Rome"]


def test_no_input_does_not_turn_a_task_that_gave_up_into_a_success(invoke, backend, world):
    model, retries = ScriptedModel(script=Script(flight(), ModelDown())), ModelRetryMiddleware(max_retries=0)
    graph = create_agent(model, [travel.book_flight], middleware=[retries], checkpointer=InMemorySaver())
    agent = protect(graph, contracts=travel.CONTRACTS, keep_open=is_unfinished)
    invoke(agent, asking("Go."))
    invoke(agent, None)
    assert world.booked() == ["flight Rome"]
    backend.advance("25h")
    assert world.cancelled() == ["flight Rome"]


@pytest.mark.parametrize("is_kept_after_a_bad_resume", [False, True])
def test_new_input_discards_an_interrupt_and_with_it_the_task(invoke, backend, world, is_kept_after_a_bad_resume):
    turns = flight(), "A car too?", car("Avis"), hotel(), "Booked."
    trip = Trip(DRIVER, *turns, needs_approval=["book_car"], keep_open=is_unfinished)
    invoke(trip.agent, asking("Go."))
    assert "__interrupt__" in invoke(trip.agent, asking("Yes."))
    if is_kept_after_a_bad_resume:
        with pytest.raises(ValueError, match="decisions"):
            invoke(trip.agent, Command(resume={"decisions": []}))
        assert trip.runs[-1].kept_open
    invoke(trip.agent, asking("Only a hotel."))
    assert "did not succeed" in trip.script.requests[-1]
    assert (world.booked(), world.cancelled()) == (["hotel Rome"], ["flight Rome"])


def test_a_graph_without_a_checkpointer_keeps_nothing_open(invoke, backend, world):
    graph = create_agent(ScriptedModel(script=Script(flight(), ModelDown())), [travel.book_flight])
    with pytest.raises(ModelDown) as raised:
        invoke(protect(graph, contracts=travel.CONTRACTS, keep_open=is_unfinished), asking("Go."))
    assert "no checkpointer" in " ".join(raised.value.__notes__)
    assert world.cancelled() == ["flight Rome"]
