"""A contract's `approval=` in the kinds of graph that the shared suite does not build."""

import asyncio

import pytest

pytest.importorskip("langchain")

from langchain.agents import create_agent
from langgraph.checkpoint.memory import InMemorySaver
from langgraph.graph import START, MessagesState, StateGraph
from langgraph.prebuilt import ToolNode, tools_condition
from langgraph.types import Command, interrupt
from tests.frameworks import payments, travel
from tests.frameworks.driver import Script
from tests.frameworks.drivers.langchain import ScriptedModel, asking, in_thread
from tests.frameworks.payments import pay, payment
from tests.frameworks.trips import call, flight, hotel

from amends.integrations import wait_for_approvals
from amends.integrations.langchain import protect
from amends.tools import NotApproved

CONTRACTS = [*travel.CONTRACTS, {"tools": payments.RULES}]
THREAD = in_thread("trip")


def build(*turns, tools=(), checkpointer=None):
    """Return a graph in which one node makes all calls of a response."""
    model, builder = ScriptedModel(script=Script(*turns)), StateGraph(MessagesState)
    builder.add_node("model", lambda state: {"messages": [model.invoke(state["messages"])]})
    builder.add_node("tools", ToolNode([pay, travel.book_flight, travel.book_hotel, *tools]))
    builder.add_edge(START, "model").add_conditional_edges("model", tools_condition).add_edge("tools", "model")
    return protect(builder.compile(checkpointer), contracts=CONTRACTS)


@pytest.fixture(params=["sync", "async"])
def invoke(request):
    if request.param == "sync":
        return lambda graph, input: graph.invoke(input, THREAD)
    return lambda graph, input: asyncio.run(graph.ainvoke(input, THREAD))


def approve_all(backend):
    for incident in backend.incidents():
        backend.decide(incident, "approve")


def test_one_interrupt_lists_the_calls_of_a_node_and_each_gets_its_decision(backend, world, invoke):
    graph = build(payment(5) + flight() + payment(7), "Done.", checkpointer=InMemorySaver())
    (pause,) = invoke(graph, asking("Pay."))["__interrupt__"]
    assert [each["args"] for each in pause.value["action_requests"]] == [{"amount": 5}, {"amount": 7}]
    assert {each["id"] for each in pause.value["approvals"]} == {each.incident_id for each in backend.incidents()}
    decisions = [{"type": "reject"}, {"type": "approve"}]
    (pause,) = invoke(graph, Command(resume={"decisions": decisions}))["__interrupt__"]
    assert [request.arguments for request in wait_for_approvals(pause.value["workflow_id"], within=0)] == [
        {"amount": 7}
    ]
    approve_all(backend)
    state = invoke(graph, Command(resume=True))
    assert "declined" in state["messages"][2].text
    assert (state["messages"][-1].text, world.requests()) == ("Done.", ["flight Rome", "payment 7"])


def test_an_unclear_answer_pauses_again(backend, world, invoke, caplog):
    graph = build(payment(), "Done.", checkpointer=InMemorySaver())
    invoke(graph, asking("Pay."))
    approve_all(backend)
    assert "__interrupt__" in invoke(graph, Command(resume="rather not"))
    assert (world.requests(), "stays paused" in caplog.text) == ([], True)
    invoke(graph, Command(resume="yes"))
    assert world.requests() == ["payment 5"]


def test_none_resumes_an_approved_call(backend, world, invoke):
    graph = build(payment(), "Done.", checkpointer=InMemorySaver())
    invoke(graph, asking("Pay."))
    approve_all(backend)
    assert (invoke(graph, None)["messages"][-1].text, world.requests()) == ("Done.", ["payment 5"])


def test_a_tools_own_interrupt_does_not_get_the_answer_to_an_approval(backend, world, invoke):
    def search(city: str) -> str:
        """Ask the user."""
        return interrupt("Which day?")

    graph = build(call("search", city="Rome") + payment(), "Done.", tools=[search], checkpointer=InMemorySaver())
    invoke(graph, asking("Pay."))
    approve_all(backend)
    assert [each.value for each in invoke(graph, Command(resume="approve"))["__interrupt__"]] == ["Which day?"]
    assert (invoke(graph, Command(resume="Monday"))["messages"][2].text, world.requests()) == ("Monday", ["payment 5"])


def test_a_graph_without_a_checkpointer_waits_and_raises(backend, world, invoke):
    graph = build(flight(), payment())
    with pytest.raises(NotApproved, match="AMENDS_PRODUCER__APPROVAL_WITHIN_MS"):
        invoke(graph, asking("Pay."))
    assert (graph.last_run.paused, world.booked()) == (True, ["flight Rome"])


def test_a_sub_agent_continues_from_its_checkpoint(backend, world, invoke):
    inner = create_agent(ScriptedModel(script=Script(hotel(), payment(), "Paid.")), [travel.book_hotel, pay])

    def delegate(task: str) -> str:
        """Ask the hotel agent."""
        return inner.invoke(asking(task))["messages"][-1].text

    graph = build(call("delegate", task="A hotel."), "Done.", tools=[delegate], checkpointer=InMemorySaver())
    invoke(graph, asking("Pay."))
    (pause,) = invoke(graph, Command(resume=True))["__interrupt__"]
    assert [each["tool"] for each in pause.value["approvals"]] == ["pay"]
    approve_all(backend)
    assert invoke(graph, Command(resume=True))["messages"][2].text == "Paid."
    assert world.requests() == ["hotel Rome", "payment 5"]


@pytest.mark.parametrize("answer", [True, False])
def test_an_early_resume_does_not_run_the_delegating_tool(backend, world, invoke, answer):
    inner, tasks = create_agent(ScriptedModel(script=Script(hotel(), payment(), "Paid.")), [travel.book_hotel, pay]), []

    def delegate(task: str) -> str:
        """Ask the hotel agent."""
        tasks.append(task)
        return inner.invoke(asking(task))["messages"][-1].text

    graph = build(call("delegate", task="A hotel."), "Done.", tools=[delegate], checkpointer=InMemorySaver())
    invoke(graph, asking("Pay."))
    invoke(graph, Command(resume=True))
    assert (len(tasks), [request.tool for request in graph.last_run.approvals]) == (1, ["pay"])
    approve_all(backend)
    invoke(graph, Command(resume=answer))
    backend.settle()
    assert world.booked() == ["hotel Rome", "payment 5"] * answer
    assert backend.phase(graph.last_run.workflow_id) == "SUCCEEDED"


def test_the_requests_of_a_protected_node_are_those_of_its_graph(backend, world, invoke):
    builder = StateGraph(MessagesState).add_node("inner", build(payment(), "Paid.")).add_edge(START, "inner")
    builder.add_node("tools", ToolNode([travel.book_flight]))
    graph = protect(builder.compile(InMemorySaver()), contracts=CONTRACTS)
    invoke(graph, asking("Pay."))
    assert [request.state for request in wait_for_approvals(graph.last_run.workflow_id, within=0)] == ["pending"]
    approve_all(backend)
    assert (invoke(graph, Command(resume=True))["messages"][-1].text, world.booked()) == ("Paid.", ["payment 5"])
    assert backend.phase(graph.last_run.workflow_id) == "SUCCEEDED"
