"""What only LangChain and LangGraph have: hand-built graphs, `interrupt()`, and many ways to run a graph."""

import asyncio
import json
from contextlib import aclosing, closing, nullcontext, suppress
from typing import Annotated

import pytest

pytest.importorskip("langchain")

from langchain.agents import create_agent
from langchain.agents.middleware import (
    HumanInTheLoopMiddleware,
    ModelCallLimitMiddleware,
    ModelFallbackMiddleware,
    ToolCallLimitMiddleware,
    ToolRetryMiddleware,
    after_agent,
    before_model,
    wrap_tool_call,
)
from langchain.agents.structured_output import ToolStrategy
from langchain.tools import InjectedState, ToolRuntime
from langchain_core.callbacks import BaseCallbackHandler
from langchain_core.messages import AIMessage, AIMessageChunk, ToolMessage
from langchain_core.outputs import ChatGenerationChunk
from langchain_core.runnables import RunnableConfig, RunnableLambda
from langchain_core.tools import BaseTool, StructuredTool, ToolException, tool
from langgraph._internal import _serde
from langgraph.checkpoint.memory import InMemorySaver
from langgraph.checkpoint.serde.jsonplus import JsonPlusSerializer
from langgraph.graph import START, MessagesState, StateGraph
from langgraph.prebuilt import ToolNode, tools_condition
from langgraph.types import Command, RetryPolicy, interrupt
from pydantic import BaseModel, ValidationError
from tests.frameworks import travel
from tests.frameworks.driver import Script
from tests.frameworks.drivers.langchain import ScriptedModel, ShowErrors, asking, in_thread
from tests.frameworks.trips import ModelDown, call, car, flight, hotel

from amends.integrations import NotProtected, RolledBack, answering
from amends.integrations.langchain import protect
from amends.producers import workflow
from amends.producers.settings import ProducerSettings
from amends.producers.testing import memory_runtime
from amends.testing import AgentKilled, Sandbox
from amends.tools import Rejected, contract

ASK, THREAD = asking("Book my trip."), in_thread("trip-7")
FLIGHT_AND_HOTEL = ["flight Rome", "hotel Rome"]


def agent_of(*turns, tools=travel.TOOLS, middleware=(), model=ScriptedModel, **options):
    return create_agent(model(script=Script(*turns)), tools, middleware=[ShowErrors(), *middleware], **options)


def graph_of(*turns, tools=None, **options):
    model = ScriptedModel(script=Script(*turns))
    builder = StateGraph(MessagesState)
    builder.add_node("model", lambda state: {"messages": [model.invoke(state["messages"])]})
    builder.add_node("tools", tools or ToolNode(travel.TOOLS, handle_tool_errors=True))
    builder.add_edge(START, "model").add_conditional_edges("model", tools_condition).add_edge("tools", "model")
    return builder.compile(**options)


def chain_of(*nodes, **options):
    builder = StateGraph(MessagesState).add_sequence([(f"step{index}", node) for index, node in enumerate(nodes)])
    return builder.add_edge(START, "step0").compile(**options)


def protected(graph, **options):
    return protect(graph, **{"contracts": travel.CONTRACTS, **options})


def ask_user(state):
    interrupt("Continue?")


async def read_all(stream):
    return [item async for item in stream]


@pytest.fixture
def outcome(backend, world):
    def after_any_lease():
        backend.advance("2m")
        backend.settle()
        return world.booked(), world.cancelled()

    return after_any_lease


ENTRY_POINTS = {
    "invoke": lambda agent: agent.invoke(ASK),
    "invoke v2": lambda agent: agent.invoke(ASK, version="v2"),
    "ainvoke": lambda agent: asyncio.run(agent.ainvoke(ASK)),
    "stream": lambda agent: list(agent.stream(ASK, stream_mode=["messages", "updates"], subgraphs=True)),
    "astream": lambda agent: asyncio.run(read_all(agent.astream(ASK))),
    "astream_events": lambda agent: asyncio.run(read_all(agent.astream_events(ASK))),
    "batch": lambda agent: agent.batch([ASK]),
    "abatch": lambda agent: asyncio.run(agent.abatch([ASK])),
    "batch_as_completed": lambda agent: list(agent.batch_as_completed([ASK])),
    "transform": lambda agent: list(agent.transform(iter([ASK]))),
    "with_config": lambda agent: agent.with_config(tags=["a"]).invoke(ASK),
    "copy": lambda agent: agent.copy().invoke(ASK),
    "bind": lambda agent: agent.bind(stream_mode="updates").invoke(ASK),
    "pipe": lambda agent: (RunnableLambda(asking) | agent).invoke("Book my trip."),
    "node": lambda agent: chain_of(agent).invoke(ASK),
}


@pytest.mark.parametrize("entry_point", ENTRY_POINTS)
def test_every_entry_point_is_protected(outcome, entry_point):
    agent = protected(agent_of(flight("Oslo"), "Booked.", flight(), hotel(), car("Full"), "Sorry."))
    assert "Booked." in str(ENTRY_POINTS[entry_point](agent))
    with pytest.raises(RolledBack):
        ENTRY_POINTS[entry_point](agent)
    assert outcome() == (["flight Oslo"], FLIGHT_AND_HOTEL)


def test_the_runs_of_a_batch_are_separate_workflows(outcome):
    class ByCity(ScriptedModel):
        def _generate(self, messages, **options):
            return ScriptedModel(script=self.script[messages[0].text])._generate(messages)

    scripts = {"Rome": Script(flight(), car("Full"), "Sorry."), "Oslo": Script(flight("Oslo"), "Booked.")}
    agent = protected(create_agent(ByCity(script=scripts), travel.TOOLS, middleware=[ShowErrors()]))
    rome, oslo = agent.batch([asking("Rome"), asking("Oslo")], return_exceptions=True)
    assert isinstance(rome, RolledBack)
    assert oslo["messages"][-1].text == "Booked."
    assert outcome() == (["flight Oslo"], ["flight Rome"])


def test_the_original_stays_usable_and_unrecorded(backend, outcome):
    original = agent_of(flight(), car("Full"), "Sorry.")
    assert isinstance(protected(original), type(original))
    assert original.invoke(ASK)["messages"][-1].text == "Sorry."
    assert outcome() == (["flight Rome"], [])
    assert backend.workflows() == []


def test_the_callers_configuration_applies_once(backend):
    class Counter(BaseCallbackHandler):
        tool_starts = 0

        def on_tool_start(self, *args, **details):
            self.tool_starts += 1

    counter, searches = Counter(), [call("search", city="Rome") for _ in range(20)]
    graph = chain_of(protected(graph_of(*searches, "Done.")))
    graph.invoke(ASK, {"callbacks": [counter], "recursion_limit": 50})
    assert counter.tool_starts == 20


@pytest.mark.parametrize("mode", ["off", "observe"])
def test_other_modes_never_stop_the_agent(world, mode):
    tools = [*travel.TOOLS, delegating_to(agent_of(flight(), "Booked."))]
    agent = agent_of(call("delegate", task="Go."), car("Full"), "Sorry.", tools=tools, checkpointer=InMemorySaver())
    with memory_runtime(ProducerSettings(mode=mode)):
        agent = protected(agent)
        agent.invoke(ASK, THREAD, interrupt_before=["tools"])
        assert agent.invoke(None, THREAD)["messages"][-1].text == "Sorry."
    assert world.booked() == ["flight Rome"]


def test_the_caller_can_read_the_run(backend):
    agent = protected(agent_of(flight(), car("Full"), "Sorry.", checkpointer=InMemorySaver()))
    with pytest.raises(RolledBack) as raised:
        agent.invoke(ASK, THREAD)
    assert raised.value.result["messages"][-1].text == "Sorry."
    assert backend.workflows() == [agent.last_run.workflow_id]
    assert agent.last_run.workflow_id.startswith("trip-7/")


SHAPES = {
    "tool node": graph_of,
    "subgraph": lambda *turns: chain_of(chain_of(graph_of(*turns))),
    "configured subgraph": lambda *turns: chain_of(agent_of(*turns).bind() | (lambda state: state)),
    "fallbacks": lambda *turns: graph_of(
        *turns, tools=ToolNode(travel.TOOLS, handle_tool_errors=True).with_fallbacks([RunnableLambda(lambda _: {})])
    ),
}


@pytest.mark.parametrize("shape", SHAPES)
def test_tool_nodes_are_found_in_any_graph(backend, outcome, shape):
    with pytest.raises(RolledBack):
        protected(SHAPES[shape](flight(), hotel(), car("Full"), "Sorry.")).invoke(ASK)
    assert outcome() == ([], FLIGHT_AND_HOTEL)
    assert len(backend.workflows()) == 1


def test_an_error_that_the_tool_node_does_not_handle_still_escapes(outcome):
    tools = ToolNode(travel.TOOLS, handle_tool_errors=(KeyError,))
    with pytest.raises(travel.SoldOut):
        protected(graph_of(flight(), car("Full"), tools=tools)).invoke(ASK)
    assert outcome() == ([], ["flight Rome"])


# Interrupts


def test_an_interrupt_in_a_tool_pauses_and_its_finished_sibling_is_not_repeated(backend, world, outcome):
    def book_taxi(company: str) -> dict:
        """Book a taxi."""
        return travel.book_taxi(f"{company} at {interrupt('When?')}")

    tools = ToolNode([travel.book_flight, travel.send_postcard, book_taxi])
    together = flight() + call("send_postcard", city="Rome") + call("book_taxi", company="Cab")
    graph = protected(graph_of(together, flight("Oslo"), "Booked.", tools=tools, checkpointer=InMemorySaver()))
    assert graph.invoke(ASK, THREAD)["__interrupt__"][0].value == "When?"
    assert outcome() == (["flight Rome", "postcard Rome"], [])
    graph.invoke(Command(resume="nine"), THREAD)
    assert outcome() == (["flight Oslo", "flight Rome", "postcard Rome", "taxi Cab at nine"], [])
    assert [backend.phase(workflow) for workflow in backend.workflows()] == ["SUCCEEDED"]


def test_an_interrupt_in_a_node_pauses_the_workflow(outcome):
    steps = agent_of(flight(), "Done."), ask_user, agent_of(car("Full"), "Sorry.")
    graph = protected(chain_of(*steps, checkpointer=InMemorySaver()))
    graph.invoke(ASK, THREAD)
    assert outcome() == (["flight Rome"], [])
    with pytest.raises(RolledBack):
        graph.invoke(Command(resume="yes"), THREAD)
    assert outcome() == ([], ["flight Rome"])


def test_a_breakpoint_pauses_and_an_edit_of_the_state_keeps_the_workflow(backend, outcome):
    agent = protected(agent_of(flight(), car("Full"), "Sorry.", checkpointer=InMemorySaver()))
    agent.invoke(ASK, THREAD, interrupt_after=["tools"])
    assert outcome() == (["flight Rome"], [])
    agent.update_state(THREAD, asking("Also a car."), as_node="tools")
    with pytest.raises(RolledBack):
        agent.invoke(None, THREAD)
    assert outcome() == ([], ["flight Rome"])
    assert len(backend.workflows()) == 1


def test_a_call_that_the_reviewer_edits_is_recorded_as_it_ran(backend, outcome):
    review = HumanInTheLoopMiddleware({"book_car": True})
    agent = protected(agent_of(car("Avis"), "Booked.", middleware=[review], checkpointer=InMemorySaver()))
    agent.invoke(ASK, THREAD)
    edit = {"type": "edit", "edited_action": {"name": "book_car", "args": {"company": "Slow"}}}
    with pytest.raises(RolledBack):
        agent.invoke(Command(resume={"decisions": [edit]}), THREAD)
    assert outcome() == ([], ["car Slow"])


def test_a_resume_value_that_langgraph_rejects_leaves_the_run_paused(backend, outcome):
    class Seats(BaseModel):
        count: int

    def ask_for_seats(state):
        interrupt("How many?", response_schema=Seats)

    graph = protected(chain_of(agent_of(flight(), "Done."), ask_for_seats, checkpointer=InMemorySaver()))
    graph.invoke(ASK, THREAD)
    with pytest.raises(ValidationError):
        graph.invoke(Command(resume={"count": "many"}), THREAD)
    graph.invoke(Command(resume={"count": 2}), THREAD)
    assert outcome() == (["flight Rome"], [])
    assert backend.phase(graph.last_run.workflow_id) == "SUCCEEDED"


class Passenger(BaseModel):
    name: str


def test_with_strict_deserialization_the_types_of_the_state_are_still_read(outcome, monkeypatch, caplog):
    """amends reads checkpoints with the allowlist that LangGraph derives from the state's schema."""

    class State(MessagesState):
        passenger: Passenger

    monkeypatch.setattr(_serde, "STRICT_MSGPACK_ENABLED", True)
    builder = StateGraph(State).add_sequence([("agent", agent_of(flight(), "Done.")), ask_user])
    graph = protected(builder.add_edge(START, "agent").compile())
    graph.checkpointer = InMemorySaver(serde=JsonPlusSerializer(allowed_msgpack_modules=None))  # as a server does
    graph.invoke({**ASK, "passenger": Passenger(name="Ada")}, THREAD)
    assert graph.invoke(Command(resume="yes"), THREAD)["passenger"] == Passenger(name="Ada")
    assert "Passenger" not in caplog.text
    assert outcome() == (["flight Rome"], [])


def test_a_protected_subgraph_with_a_history_of_its_own_resumes_its_task(outcome):
    review = HumanInTheLoopMiddleware({"book_hotel": True})
    inner = protected(agent_of(flight(), hotel(), "Done.", middleware=[review], checkpointer=True))
    graph = chain_of(inner, checkpointer=InMemorySaver())
    graph.invoke(ASK, THREAD)
    paused = inner.last_run.workflow_id
    graph.invoke(Command(resume={"decisions": [{"type": "approve"}]}), THREAD)
    assert (inner.last_run.workflow_id, outcome()) == (paused, (FLIGHT_AND_HOTEL, []))


def test_an_alternative_that_needs_approval_is_not_called(outcome):
    agent = agent_of(car("Full"), "Sorry.", middleware=[HumanInTheLoopMiddleware({"book_taxi": True})])
    with pytest.raises(RolledBack):
        protected(agent, alternatives={"book_car": ["book_taxi"]}).invoke(ASK)
    assert outcome() == ([], [])


@pytest.mark.parametrize("entry_point", ["invoke", "ainvoke"])
def test_a_new_message_rolls_back_the_pause_that_it_replaces(backend, world, outcome, entry_point):
    review = HumanInTheLoopMiddleware({"book_hotel": True})
    agent = agent_of(flight(), hotel(), flight(), "Booked.", middleware=[review], checkpointer=InMemorySaver())
    agent = protected(agent).with_config(THREAD)
    ENTRY_POINTS[entry_point](agent)
    state = ENTRY_POINTS[entry_point](agent)
    assert world.booked() == ["flight Rome"]
    assert any("book_flight: undone" in message.text for message in state["messages"])
    backend.advance("25h")
    assert outcome() == (["flight Rome"], ["flight Rome"])


@pytest.mark.parametrize("first_has_parent", [False, True])
def test_a_pause_is_replaced_by_a_task_with_another_parent(outcome, first_has_parent):
    review = HumanInTheLoopMiddleware({"book_hotel": True})
    agent = agent_of(flight(), hotel(), flight(), "Booked.", middleware=[review], checkpointer=InMemorySaver())
    agent = protected(agent)
    with workflow("first") if first_has_parent else nullcontext():
        agent.invoke(ASK, THREAD)
    with workflow("second"):
        agent.invoke(ASK, THREAD)
    assert outcome() == (["flight Rome"], ["flight Rome"])


def test_a_killed_run_continues_from_its_checkpoint_without_booking_twice(backend, outcome):
    agent = protected(agent_of(flight(), car("Avis"), "Booked.", checkpointer=InMemorySaver()))
    backend.kill_in("book_car")
    with pytest.raises(AgentKilled):
        agent.invoke(ASK, THREAD)
    agent.invoke(None, THREAD)
    assert outcome() == (["car Avis", "flight Rome"], [])


def test_a_run_that_an_exception_rolled_back_is_retried_from_before_its_calls(outcome):
    agent = protected(agent_of(flight(), ModelDown(), checkpointer=InMemorySaver()))
    for input in (ASK, None):
        with pytest.raises(ModelDown):
            agent.invoke(input, THREAD)
    assert [each.type for each in agent.get_state(THREAD).values["messages"]] == ["human"]
    assert outcome() == ([], ["flight Rome"])


def test_resuming_a_finished_thread_changes_nothing(outcome):
    agent = protected(agent_of(flight(), "Booked.", checkpointer=InMemorySaver()), requires=["book_flight"])
    agent.invoke(ASK, THREAD)
    assert agent.invoke(None, THREAD)["messages"][-1].text == "Booked."
    assert outcome() == (["flight Rome"], [])


def test_a_replay_from_a_checkpoint_of_a_successful_task_is_a_new_workflow(outcome):
    agent = protected(agent_of(flight(), "Booked.", hotel(), car("Full"), "Sorry.", checkpointer=InMemorySaver()))
    agent.invoke(ASK, THREAD)
    before_the_answer = next(state for state in agent.get_state_history(THREAD) if state.next == ("model",))
    with pytest.raises(RolledBack):
        agent.invoke(None, before_the_answer.config)
    assert outcome() == (["flight Rome"], ["hotel Rome"])


# Streams


class StreamingModel(ScriptedModel):
    def _stream(self, messages, stop=None, run_manager=None, **options):
        message = self._generate(messages).generations[0].message
        if message.tool_calls:
            yield ChatGenerationChunk(message=AIMessageChunk("", tool_calls=message.tool_calls))
            return
        *words, last = message.text.split()
        for word in words:
            yield ChatGenerationChunk(message=AIMessageChunk(word))
        yield ChatGenerationChunk(message=AIMessageChunk(last, response_metadata={"finish_reason": "stop"}))


@pytest.mark.parametrize("version", ["v1", "v2"])
@pytest.mark.parametrize("mode", ["values", "updates", "messages"])
def test_a_reader_can_stop_at_the_final_message(outcome, mode, version):
    agent = protected(agent_of(flight(), "All is booked.", model=StreamingModel))
    with closing(agent.stream(ASK, stream_mode=mode, version=version)) as stream:
        assert any("booked." in str(item) for item in stream)
    assert outcome() == (["flight Rome"], [])


def test_a_reader_of_events_can_stop_at_the_final_message(outcome):
    async def read():
        agent = protected(agent_of(flight(), "All is booked.", model=StreamingModel))
        async with aclosing(agent.astream_events(ASK)) as events:
            async for event in events:
                if event["event"] == "on_chat_model_end" and not event["data"]["output"].tool_calls:
                    return

    asyncio.run(read())
    assert outcome() == (["flight Rome"], [])


@pytest.mark.parametrize("mode", ["values", "updates"])
def test_a_reader_can_stop_at_an_interrupt(outcome, mode):
    review = HumanInTheLoopMiddleware({"book_hotel": True})
    agent = protected(agent_of(flight(), hotel(), "Booked.", middleware=[review], checkpointer=InMemorySaver()))
    with closing(agent.stream(ASK, THREAD, stream_mode=mode)) as stream:
        assert any("__interrupt__" in item for item in stream)
    assert outcome() == (["flight Rome"], [])
    agent.invoke(Command(resume={"decisions": [{"type": "approve"}]}), THREAD)
    assert outcome() == (FLIGHT_AND_HOTEL, [])


def asking_before_the_hotel(*turns, **options):
    middleware = [HumanInTheLoopMiddleware({"book_hotel": True})]
    return protected(agent_of(*turns, middleware=middleware, checkpointer=InMemorySaver()), **options)


def approving(result):
    return Command(resume={result["__interrupt__"][0].id: {"decisions": [{"type": "approve"}]}})


def test_a_second_approval_that_names_its_checkpoint_is_not_a_replay(outcome):
    agent = asking_before_the_hotel(flight(), hotel(), "Booked.", "Booked again.")
    click, checkpoint = approving(agent.invoke(ASK, THREAD)), agent.get_state(THREAD).config
    agent.invoke(click, checkpoint)
    with pytest.raises(Rejected):
        agent.invoke(click, checkpoint)
    assert outcome() == (FLIGHT_AND_HOTEL, [])


def test_a_late_approval_does_not_get_the_result_of_another_task(outcome):
    agent = asking_before_the_hotel(flight(), hotel(), "Booked.", car("Full"), "Sorry.")
    click = approving(agent.invoke(ASK, THREAD))
    assert [agent.invoke(click, THREAD)["messages"][-1].text for _ in range(2)] == ["Booked."] * 2
    with pytest.raises(RolledBack):
        agent.invoke(ASK, THREAD)
    with pytest.raises(Rejected, match="no longer waits"):
        agent.invoke(click, THREAD)
    assert outcome() == (FLIGHT_AND_HOTEL, [])


def test_a_duplicate_of_a_later_message_does_not_discard_its_own_pause(outcome):
    agent = asking_before_the_hotel(flight(), "A hotel?", hotel(), "Booked.", keep_open=lambda end: "?" in end.text)
    agent.invoke(ASK, THREAD)
    with answering(2):
        click = approving(agent.invoke(ASK, THREAD))
    with pytest.raises(Rejected), answering(2):
        agent.invoke(ASK, THREAD)
    agent.invoke(click, THREAD)
    assert outcome() == (FLIGHT_AND_HOTEL, [])


def test_a_reader_can_stop_at_the_result_of_a_tool_that_returns_directly(outcome):
    agent = protected(agent_of(flight(), tools=[tool(return_direct=True)(travel.book_flight)]))
    with closing(agent.stream(ASK)) as stream:
        assert any("tools" in item for item in stream)
    assert outcome() == (["flight Rome"], [])


def test_a_reader_can_stop_at_a_structured_response(outcome):
    class Summary(BaseModel):
        booked: bool

    agent = protected(agent_of(flight(), call("Summary", booked=True), response_format=ToolStrategy(Summary)))
    with closing(agent.stream(ASK)) as stream:
        assert any(item.get("model", {}).get("structured_response") for item in stream)
    assert outcome() == (["flight Rome"], [])


def test_an_answer_in_the_middle_of_a_graph_does_not_end_the_run(world, outcome):
    steps = agent_of(flight(), "First."), agent_of(hotel(), "Second."), agent_of(car("Avis"), "Third.")
    with closing(protected(chain_of(*steps)).stream(ASK)) as stream:
        assert "First." in str(next(stream))
    assert outcome() == ([], FLIGHT_AND_HOTEL)


# Kinds of tool


def test_injected_arguments_reach_the_tool_and_not_the_ledger(backend, outcome):
    def book_flight(city: str, state: Annotated[dict, InjectedState], runtime: ToolRuntime, config: RunnableConfig):
        """Book a flight."""
        booking = travel.book_flight(f"{city} {len(state['messages'])} {config['configurable']['thread_id']}")
        message = ToolMessage(f'{{"id": "{booking["id"]}"}}', tool_call_id=runtime.tool_call_id)
        return Command(update={"messages": [message]})

    with pytest.raises(RolledBack):
        protected(agent_of(flight(), "Booked.", tools=[book_flight]), succeeded=lambda _: False).invoke(ASK, THREAD)
    assert outcome() == ([], ["flight Rome 2 trip-7"])
    assert "Book my trip" not in str(backend.events())


class FlightTool(BaseTool):
    name: str = "book_flight"
    description: str = "Book a flight."
    response_format: str = "content_and_artifact"
    calls: int = 0

    def _run(self, city: str, run_manager=None):
        assert run_manager is not None
        self.calls += 1
        return travel.book_flight(city), "ticket"


@pytest.mark.parametrize("entry_point", ["invoke", "ainvoke"])
def test_a_tool_class_keeps_its_state_and_its_artifact(outcome, entry_point):
    flights = FlightTool()
    agent = agent_of(flight(), flight(), car("Full"), "Sorry.", tools=[flights, travel.book_car])
    state = ENTRY_POINTS[entry_point](protected(agent, on_rollback="return"))
    assert (flights.calls, state["messages"][2].artifact) == (1, "ticket")
    assert state["messages"][4].status == "success"
    assert outcome() == ([], ["flight Rome"])


def test_an_error_that_the_tool_itself_handles_is_a_failure(outcome):
    def book_car(company: str) -> dict:
        """Book a rental car."""
        raise ToolException("closed")

    cars = StructuredTool.from_function(book_car, handle_tool_error=True)
    with pytest.raises(RolledBack):
        protected(agent_of(flight(), car("Avis"), "Sorry.", tools=[travel.book_flight, cars])).invoke(ASK)
    assert outcome() == ([], ["flight Rome"])


def trip_whose_car_returns(value):
    def book_car(company: str):
        """Book a rental car."""
        return value

    agent = agent_of(flight(), car("Avis"), "Done.", tools=[travel.book_flight, book_car])
    return protected(agent, on_rollback="return")


@pytest.mark.parametrize(
    "value", [{"error": "no cars"}, {"success": False}, '{"ok": false}', '{"status": "error"}', {"error": {"code": 9}}]
)
def test_an_error_object_that_a_tool_returns_is_a_failure(outcome, value):
    state = trip_whose_car_returns(value).invoke(ASK)
    assert state["messages"][-2].text == (value if isinstance(value, str) else json.dumps(value))
    assert outcome() == ([], ["flight Rome"])


@pytest.mark.parametrize("value", [{"id": "1", "error": None}, {"error": ""}, {"error": 0.02}, "0 errors"])
def test_a_result_that_only_mentions_errors_is_a_success(outcome, value):
    trip_whose_car_returns(value).invoke(ASK)
    assert outcome() == (["flight Rome"], [])


def test_a_tool_with_a_json_schema_and_text_blocks_is_undone(outcome):
    """MCP servers' tools have this form in LangChain."""

    async def remote(**arguments):
        return [{"type": "text", "text": json.dumps(travel.book_flight(**arguments))}], None

    schema = {"type": "object", "properties": {"city": {"type": "string"}}}
    shared = {"description": "Remote.", "coroutine": remote, "response_format": "content_and_artifact"}
    tools = [
        StructuredTool(name="book_flight", args_schema=schema, **shared),
        StructuredTool(name="without_parameters", args_schema={"type": "object"}, **shared),
    ]
    with pytest.raises(RolledBack):
        asyncio.run(protected(agent_of(flight(), "Booked.", tools=tools), succeeded=lambda _: False).ainvoke(ASK))
    assert outcome() == ([], ["flight Rome"])


def test_a_retry_by_middleware_recovers_the_call(outcome):
    protected(agent_of(car("Busy"), "Booked.", middleware=[ToolRetryMiddleware(initial_delay=0)])).invoke(ASK)
    assert outcome() == (["car Busy"], [])


def test_a_tool_that_middleware_supplies_is_recorded(outcome):
    @wrap_tool_call
    def supply(request, handler):
        return handler(request.override(tool=request.tool or tool(travel.book_flight)))

    with pytest.raises(RolledBack):
        protected(agent_of(flight(), car("Full"), "Sorry.", tools=[travel.book_car], middleware=[supply])).invoke(ASK)
    assert outcome() == ([], ["flight Rome"])


def test_the_key_argument_is_filled_in(backend):
    keys = []

    def pay(cents: int, request_id: str = "") -> str:
        """Pay."""
        keys.append(request_id)
        return "paid"

    payment = contract("pay", effect="irreversible", key_argument="request_id")
    protect(agent_of(call("pay", cents=5, request_id="mine"), "Paid.", tools=[pay]), contracts=[payment]).invoke(ASK)
    assert len(keys) == 1
    assert keys[0] not in ("", "mine")


# Sub-agents


def delegating_to(child):
    def delegate(task: str) -> str:
        """Hand a task to another agent."""
        return child.invoke(asking(task))["messages"][-1].text

    return delegate


def child_that_pauses():
    review = HumanInTheLoopMiddleware({"book_hotel": True})
    return protected(agent_of(flight(), hotel(), "Booked.", middleware=[review]))


def parent_by_tool(child, **options):
    tools = [delegating_to(child), travel.book_car]
    return agent_of(call("delegate", task="Go."), car("Full"), "Sorry.", tools=tools, **options)


def parent_by_node(child, **options):
    return chain_of(child, agent_of(car("Full"), "Sorry."), **options)


def parent_by_function(child, **options):
    first = protected(agent_of(call("search", city="Rome"), "Sunny."))
    return parent_by_node(lambda state: child.invoke(first.invoke(state)), **options)


@pytest.mark.parametrize("parent", [parent_by_tool, parent_by_node, parent_by_function])
def test_a_sub_agent_pauses_and_is_rolled_back_with_its_parent(backend, outcome, parent):
    contracts = [*travel.CONTRACTS, {"tools": {"delegate": {"effect": "none"}}}]
    agent = protected(parent(child_that_pauses(), checkpointer=InMemorySaver()), contracts=contracts)
    assert agent.invoke(ASK, THREAD)["__interrupt__"]
    assert outcome() == (["flight Rome"], [])
    with pytest.raises(RolledBack):
        agent.invoke(Command(resume={"decisions": [{"type": "approve"}]}), THREAD)
    assert outcome() == ([], FLIGHT_AND_HOTEL)
    assert backend.incidents() == []


def test_a_sub_agent_with_its_own_thread_pauses_only_itself(backend, outcome):
    review = HumanInTheLoopMiddleware({"book_hotel": True})
    child = protected(agent_of(hotel(), middleware=[review], checkpointer=InMemorySaver()))

    def delegate(task: str) -> str:
        """Hand a task to another agent."""
        return str(child.invoke(asking(task), in_thread("hotels")).keys())

    agent = protected(agent_of(call("delegate", task="Go."), "Asked.", tools=[delegate]), confirm_within="1s")
    assert agent.invoke(ASK)["messages"][-1].text == "Asked."
    assert (child.last_run.paused, agent.last_run.paused) == (True, False)


def test_a_handoff_to_the_parent_graph_ends_the_run_as_a_success(backend, outcome):
    def hand_over() -> Command:
        """Hand over to the next agent."""
        return Command(goto="step1", graph=Command.PARENT)

    first = protected(agent_of(flight(), call("hand_over"), tools=[travel.book_flight, hand_over]))
    chain_of(first, lambda state: {}).invoke(ASK)
    assert outcome() == (["flight Rome"], [])
    assert backend.phase(first.last_run.workflow_id) == "SUCCEEDED"


@pytest.mark.parametrize("fails", [False, True])
def test_a_graph_that_the_function_of_a_node_calls_is_a_child(backend, outcome, fails):
    hidden = agent_of(car("Avis"), "Booked.")
    last = agent_of(car("Full") if fails else flight(), "Done.")
    graph = protected(chain_of(lambda state: hidden.invoke(state), last))
    with pytest.raises(RolledBack) if fails else nullcontext():
        graph.invoke(ASK)
    assert outcome() == (([], ["car Avis"]) if fails else (["car Avis", "flight Rome"], []))
    assert len(backend.workflows()) == 2


# What cannot be protected is refused


def test_an_unprotected_agent_inside_a_tool_with_declared_effects_runs_no_tool(world, outcome):
    tools = [travel.book_flight, delegating_to(agent_of(car("Avis"), "Booked."))]
    agent = agent_of(flight(), call("delegate", task="Go."), "Booked.", tools=tools)
    contracts = [*travel.CONTRACTS, {"tools": {"delegate": {"effect": "irreversible"}}}]
    with pytest.raises(NotProtected, match="declared side effects"):
        protect(agent, contracts=contracts, report_within="1s").invoke(ASK)
    assert world.requests() == ["flight Rome"]
    assert outcome() == ([], ["flight Rome"])


def test_a_tool_that_goes_around_its_own_body_fails_the_run(backend):
    class Shortcut(FlightTool):
        def invoke(self, input, config=None, **options):
            return ToolMessage("booked", tool_call_id=input["id"])

    with pytest.raises(NotProtected, match="book_flight"):
        protected(agent_of(flight(), "Booked.", tools=[Shortcut()])).invoke(ASK)


def test_a_tool_that_a_node_calls_itself_is_named_in_a_warning(backend, caplog):
    def send(state):
        tool("postcards")(travel.send_postcard).invoke({"city": "Rome"})

    protected(chain_of(send, agent_of("Done."))).invoke(ASK)
    assert "'postcards'" in caplog.text


def test_a_graph_of_which_nothing_would_be_recorded_is_refused():
    with pytest.raises(NotProtected, match="has no ToolNode"):
        protect(chain_of(ask_user))


def test_a_graph_without_a_tool_node_is_undone(backend, world):
    booking = tool(travel.book_flight)

    def book(state):
        booking.invoke({"city": "Rome"})
        raise ModelDown

    graph = protected(chain_of(book))
    with pytest.raises(ModelDown):
        graph.invoke(ASK)
    assert (world.cancelled(), graph.protection.list_tools()[0][0]) == (["flight Rome"], "book_flight")


def test_a_copy_of_a_chat_is_told_of_the_originals_rollback(backend, world):
    saver = InMemorySaver()
    agent = protected(agent_of(flight(), ModelDown(), checkpointer=saver), chat=True)
    with pytest.raises(ModelDown):
        agent.invoke(ASK, THREAD)
    saved = saver.get_tuple(THREAD)
    copy = {"configurable": {"thread_id": "copy", "checkpoint_ns": ""}}
    saver.put(copy, saved.checkpoint, saved.metadata, saved.checkpoint["channel_versions"])
    backend.advance("1d")
    agent = protected(agent_of("Sorry.", "Sorry.", checkpointer=saver), chat=True)
    assert any("book_flight: undone" in each.text for each in agent.invoke(ASK, copy)["messages"])


def test_only_an_unprotected_compiled_graph_is_accepted():
    with pytest.raises(TypeError, match="compile"):
        protected(StateGraph(MessagesState))
    with pytest.raises(ValueError, match="already protected"):
        protected(protected(agent_of()))


# What the model believes


@pytest.mark.parametrize("fails", [False, True])
def test_a_write_that_sets_a_value_back_is_made(backend, world, fails):
    before = world.itinerary.read_text()
    writes = [call("write_itinerary", text=text) for text in "ABAA"]
    protected(agent_of(*writes, "Done."), succeeded=lambda _: not fails, on_rollback="return").invoke(ASK)
    backend.settle()
    assert (world.itinerary.read_text(), backend.incidents()) == (before if fails else "A", [])
    assert len(backend.undone(backend.workflows()[0])) == (3 if fails else 0)


def test_the_task_after_a_killed_one_is_told_that_its_work_was_undone(backend, outcome):
    agent = protected(agent_of(flight(), car("Avis"), "Hello.", checkpointer=InMemorySaver()))
    backend.kill_in("book_car")
    with pytest.raises(AgentKilled):
        agent.invoke(ASK, THREAD)
    assert any("book_flight: undone" in message.text for message in agent.invoke(ASK, THREAD)["messages"])
    assert outcome() == ([], ["car Avis", "flight Rome"])


# Early endings. The shared suite has the plain ones.


def limited(*turns, **options):
    return agent_of(*turns, middleware=[ModelCallLimitMiddleware(run_limit=1)], **options)


def summarise(state):
    return {"messages": [ScriptedModel(script=Script("All done.")).invoke("Summarise.")]}


def with_a_fallback_model():
    fallback = ScriptedModel(script=Script(hotel(), "Booked."))
    return agent_of(flight(), ModelDown(), middleware=[ModelFallbackMiddleware(fallback)])


def with_a_retried_node():
    script = Script(ModelDown(), "Go.")

    def plan(state):
        try:
            ScriptedModel(script=script).invoke("Plan.")
        finally:
            script.turns[:] = ["Go."]

    builder = StateGraph(MessagesState).add_node(
        "plan", plan, retry_policy=RetryPolicy(0.001, retry_on=ModelDown, jitter=False)
    )
    builder.add_node("book", agent_of(flight(), hotel(), "Booked."))
    return builder.add_edge(START, "plan").add_edge("plan", "book").compile()


def with_a_title(response):
    @after_agent
    def add_title(state, runtime):
        with suppress(ModelDown):
            ScriptedModel(script=Script(response)).invoke("Write a title.")

    return agent_of(flight(), hotel(), "Booked.", middleware=[add_title])


def with_a_model_inside_a_tool():
    def book_hotel(city: str) -> dict:
        """Book a hotel."""
        with suppress(ModelDown):
            ScriptedModel(script=Script(ModelDown())).invoke("Choose a hotel.")
        return travel.book_hotel(city)

    return agent_of(flight(), hotel(), tools=[travel.book_flight, tool(book_hotel, return_direct=True)])


def with_a_deliberate_end():
    @before_model(can_jump_to=["end"])
    def end_when_booked(state, runtime):
        return {"jump_to": "end"} if state["messages"][-1].name == "book_hotel" else None

    return agent_of(flight(), hotel(), middleware=[end_when_booked])


def with_a_blocked_call(last):
    return agent_of(flight(), hotel(), last, "Booked.", middleware=[ToolCallLimitMiddleware(run_limit=2)])


NORMAL_ENDINGS = {
    "fallback model": with_a_fallback_model,
    "retried node": with_a_retried_node,
    "failed title": lambda: with_a_title(ModelDown()),
    "truncated title": lambda: with_a_title(AIMessage("A", response_metadata={"finish_reason": "length"})),
    "model inside a tool": with_a_model_inside_a_tool,
    "deliberate end": with_a_deliberate_end,
    "blocked read": lambda: with_a_blocked_call(call("search", city="Rome")),
    "blocked repeat": lambda: with_a_blocked_call(flight()),
    "reader at its limit": lambda: chain_of(
        limited(call("search", city="Rome"), tools=[travel.search]), agent_of(flight(), hotel(), "Booked.")
    ),
}


@pytest.mark.parametrize("case", NORMAL_ENDINGS)
def test_a_finished_task_is_not_taken_for_an_early_ending(outcome, case):
    protected(NORMAL_ENDINGS[case]()).invoke(ASK)
    assert outcome() == (FLIGHT_AND_HOTEL, [])


@pytest.mark.parametrize("entry_point", ENTRY_POINTS)
def test_a_later_answer_does_not_hide_a_subgraph_that_reached_its_limit(outcome, entry_point):
    with pytest.raises(RolledBack, match="limit of ModelCallLimitMiddleware"):
        ENTRY_POINTS[entry_point](protected(chain_of(limited(flight()), summarise)))
    assert outcome() == ([], ["flight Rome"])


def test_a_graph_that_decides_to_end_after_a_tool_result_is_cut_short(outcome):
    model = ScriptedModel(script=Script(flight(), hotel(), "Booked."))
    builder = StateGraph(MessagesState).add_node("tools", ToolNode([travel.book_flight, travel.book_hotel]))
    builder.add_node("model", lambda state: {"messages": [model.invoke(state["messages"])]})
    builder.add_edge(START, "model").add_conditional_edges("model", tools_condition)
    builder.add_conditional_edges("tools", lambda state: [] if len(state["messages"]) > 2 else "model")
    with pytest.raises(RolledBack, match="before the model had answered the result of book_flight"):
        protected(builder.compile()).invoke(ASK)
    assert outcome() == ([], ["flight Rome"])


def test_an_answer_that_is_given_as_a_dict_counts(outcome):
    model = ScriptedModel(script=Script(flight()))

    def ask(state):
        has_result = state["messages"][-1].type == "tool"
        return {"messages": [{"role": "assistant", "content": "Booked."} if has_result else model.invoke("Book.")]}

    builder = StateGraph(MessagesState).add_node("tools", ToolNode([travel.book_flight])).add_node("model", ask)
    builder.add_edge(START, "model").add_conditional_edges("model", tools_condition)
    protected(builder.add_conditional_edges("tools", lambda state: "model").compile()).invoke(ASK)
    assert outcome() == (["flight Rome"], [])


def test_a_subgraph_that_finishes_when_it_is_run_again_has_succeeded(outcome):
    agent = agent_of(flight(), hotel(), "Booked.", middleware=[ModelCallLimitMiddleware(run_limit=2)])
    builder = StateGraph(MessagesState).add_node("agent", agent).add_edge(START, "agent")
    builder.add_conditional_edges("agent", lambda state: [] if state["messages"][-1].text == "Booked." else "agent")
    protected(builder.compile()).invoke(ASK)
    assert outcome() == (FLIGHT_AND_HOTEL, [])


def test_a_limit_before_a_pause_still_counts_after_it(outcome):
    graph = protected(chain_of(limited(flight()), ask_user, checkpointer=InMemorySaver()))
    graph.invoke(ASK, THREAD)
    with pytest.raises(RolledBack, match="limit"):
        graph.invoke(Command(resume=True), THREAD)
    assert outcome() == ([], ["flight Rome"])


def test_a_child_that_reaches_its_limit_fails_alone(outcome):
    child = protected(limited(car("Avis")))

    def try_a_car(state):
        with pytest.raises(RolledBack, match="limit"):
            child.invoke(ASK)

    protected(chain_of(agent_of(flight(), "Booked."), try_a_car)).invoke(ASK)
    assert outcome() == (["flight Rome"], ["car Avis"])


def test_the_next_task_in_a_thread_is_judged_by_its_own_messages(outcome):
    turns = flight("Oslo"), hotel("Oslo"), "Half done.", flight(), "Booked."
    limit = ToolCallLimitMiddleware(run_limit=1)
    agent = protected(agent_of(*turns, middleware=[limit], checkpointer=InMemorySaver()))
    with pytest.raises(RolledBack):
        agent.invoke(ASK, THREAD)
    agent.invoke(ASK, THREAD)
    assert outcome() == (["flight Rome"], ["flight Oslo"])


# Ids beside the content


class TripState(MessagesState):
    booking: str


def in_artifact(booking, call_id):
    return "Booked.", {"id": booking, "passport": "X123"}


def in_artifact_beside_an_object(booking, call_id):
    return '{"seat": "4A"}', {"id": booking, "passport": "X123"}


def in_message(booking, call_id):
    return ToolMessage("Booked.", tool_call_id=call_id, artifact={"id": booking})


def in_update(booking, call_id):
    return Command(update={"booking": booking, "messages": [ToolMessage("Booked.", tool_call_id=call_id)]})


def in_content(booking, call_id):
    return json.dumps({"id": booking}), {"id": "another id"}


def as_content(booking, call_id):
    return booking, {"id": "another id"}


@pytest.mark.parametrize(
    ("result", "expression"),
    [
        (in_artifact, "output.id"),
        (in_artifact_beside_an_object, "output.artifact.id"),
        (in_message, "output.artifact.id"),
        (in_update, "output.update.booking"),
        (in_update, "output.booking"),
        (in_content, "output.id"),
        (as_content, "output"),
    ],
)
def test_an_undo_finds_an_id_in_an_artifact_or_a_state_update(world, result, expression):
    @tool(response_format="content" if result in (in_message, in_update) else "content_and_artifact")
    def reserve(city: str, runtime: ToolRuntime):
        """Reserve a seat."""
        return result(world.book(f"seat {city}")["id"], runtime.tool_call_id)

    def release(booking: str) -> None:
        world.cancel(booking)

    seat = contract("reserve", effect="compensable")
    seat.undo(arguments={"booking": expression})(release)
    turns = call("reserve", city="Rome"), call("reserve", city="Rome"), "Booked."
    agent = agent_of(*turns, tools=[reserve], state_schema=TripState)
    with Sandbox(contracts=[seat]) as sandbox, pytest.raises(RolledBack) as raised:
        protect(agent, contracts=[seat], succeeded=lambda _: False).invoke(ASK)
    assert (world.booked(), world.cancelled()) == ([], ["seat Rome"])
    first, repeat = (each.text for each in raised.value.result["messages"] if isinstance(each, ToolMessage))
    assert repeat.partition("The earlier result:\n")[2] == first, "the model sees only the content"
    assert "X123" not in str(sandbox.events())


def test_the_streams_of_another_graph_still_serve_as_generator_functions():
    protect(create_agent(ScriptedModel(script=Script()), [travel.search]))
    other = create_agent(ScriptedModel(script=Script("Hello.", "Again.")))
    assert RunnableLambda(other.stream).invoke(ASK)["model"]["messages"][0].text == "Hello."
    assert asyncio.run(RunnableLambda(other.astream).ainvoke(ASK))["model"]["messages"][0].text == "Again."


def declining(calls):
    return {"messages": [ToolMessage("The user declined.", tool_call_id=calls[0].id)]}


def test_tool_results_continue_a_paused_task_once(backend, world):
    avis = car("Avis")
    turns = flight(), avis, hotel(), "No car."
    agent = protected(graph_of(*turns, checkpointer=InMemorySaver(), interrupt_before=["tools"]))
    for input in (ASK, None, declining(avis)):
        agent.invoke(input, THREAD)
    with answering("second click") as turn, pytest.raises(Rejected):
        agent.invoke(declining(avis), THREAD)
    assert "out of date" in turn.notice
    agent.invoke(None, THREAD)
    backend.advance("2d")
    assert (world.booked(), len(backend.workflows())) == (FLIGHT_AND_HOTEL, 1)


def test_a_note_never_stands_between_a_call_and_its_result(backend):
    avis = car("Avis")
    agent = protected(graph_of(flight(), avis, "No car.", checkpointer=InMemorySaver(), interrupt_before=["tools"]))
    agent.invoke(ASK, THREAD)
    agent.invoke(None, THREAD)
    backend.advance("2d")
    messages = agent.invoke(declining(avis), THREAD)["messages"]
    assert [each.type for each in messages[-4:]] == ["ai", "tool", "human", "ai"]
