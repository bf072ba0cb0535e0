"""The features of Google's Agent Development Kit that the shared suite does not cover."""

import asyncio

import pytest

pytest.importorskip("google.adk")

from google.adk.agents import LlmAgent, LoopAgent
from google.adk.apps import App
from google.adk.models.llm_response import LlmResponse
from google.adk.plugins import ReflectAndRetryModelPlugin
from google.adk.runners import InMemoryRunner
from google.adk.tools.agent_tool import AgentTool
from google.adk.tools.base_toolset import BaseToolset
from google.adk.tools.function_tool import FunctionTool
from google.adk.tools.long_running_tool import LongRunningFunctionTool
from google.adk.workflow import FunctionNode, RetryConfig, Workflow
from google.genai import types
from tests.frameworks import travel
from tests.frameworks.driver import Script
from tests.frameworks.drivers.google_adk import (
    Calculator,
    ScriptedModel,
    code,
    new_runner,
    request,
    response,
    show_error,
)
from tests.frameworks.guide_pages import check_example
from tests.frameworks.trips import ModelDown, call, car, flight, hotel

from amends.integrations import NotProtected, RolledBack
from amends.integrations.google_adk import protect
from amends.tools import ContractError, contract

pytestmark = pytest.mark.usefixtures("backend")


def new_agent(*turns, tools=travel.TOOLS, name="travel", **kwargs):
    model = ScriptedModel(script=Script(*turns))
    return LlmAgent(name=name, model=model, tools=list(tools), on_tool_error_callback=show_error, **kwargs)


def protected(agent):
    return protect(new_runner(agent), contracts=travel.CONTRACTS)


def run(runner, prompt="Go."):
    return list(runner.run(**request(prompt, "trip")))


def test_the_example_in_the_guide(world, monkeypatch):
    check_example("google_adk", lambda script: ScriptedModel(script=script), world, monkeypatch)


def test_what_cannot_be_protected_is_refused():
    with pytest.raises(TypeError, match="Runner"):
        protect(new_agent())
    with pytest.raises(NotProtected, match="include_plugins"):
        protected(new_agent(tools=[AgentTool(new_agent(name="hotels"), include_plugins=False)]))
    with pytest.raises(NotProtected, match="live"):
        protected(new_agent()).run_live(user_id="ada", session_id="trip")


def by_transfer(hotels):
    return new_agent(flight(), call("transfer_to_agent", agent_name="hotels"), sub_agents=[hotels])


def as_a_tool(hotels):
    return new_agent(flight(), call("hotels", request="Go."), "Done.", tools=[travel.book_flight, AgentTool(hotels)])


def in_a_graph(hotels):
    return Workflow(name="trip", edges=[("START", new_agent(flight(), "Booked."), hotels)])


@pytest.mark.parametrize("combine", [by_transfer, in_a_graph])
def test_agents_that_follow_each_other_share_a_workflow(backend, world, combine):
    with pytest.raises(RolledBack):
        run(protected(combine(new_agent(hotel(), car("Full"), "Sorry.", name="hotels"))))
    assert (world.booked(), world.cancelled()) == ([], ["flight Rome", "hotel Rome"])
    assert backend.incidents() == []


def test_an_error_that_a_tool_returns_is_a_failure(world):
    def book_car(company: str) -> dict:
        """Book a rental car."""
        return {"status": "error", "error_message": "no cars"}

    agent = new_agent(flight(), car("Avis"), "Sorry.", tools=[travel.book_flight, book_car])
    with pytest.raises(RolledBack):
        run(protected(agent))
    assert world.cancelled() == ["flight Rome"]


def test_calls_that_a_callback_or_the_framework_answer_are_no_bypass(world):
    def no_cars(tool, args, tool_context):
        return {"result": "Cars are not allowed."} if tool.name == "book_car" else None

    run(protected(new_agent(call("book_boat"), flight(), car("Avis"), "Booked.", before_tool_callback=no_cars)))
    assert world.booked() == ["flight Rome"]


def test_a_tool_still_works_in_an_unprotected_runner(backend, world):
    shared = [FunctionTool(travel.book_flight)]
    run(protected(new_agent(flight(), "Booked.", tools=shared)))
    run(new_runner(new_agent(flight("Oslo"), "Booked.", tools=shared)))
    assert (world.booked(), len(backend.workflows())) == (["flight Oslo", "flight Rome"], 1)


def test_a_long_running_tool_pauses_the_workflow_until_it_is_answered(backend, world):
    asking = call("search", city="Rome")
    tools = [travel.book_flight, travel.book_car, LongRunningFunctionTool(travel.search)]
    runner = protected(new_agent(flight(), asking, "Waiting.", "Still waiting.", car("Full"), "Sorry.", tools=tools))
    run(runner)
    progress = types.FunctionResponse(id=asking[0].id, name="search", response={"done": 1}, will_continue=True)
    run(runner, [types.Part(function_response=progress)])
    backend.advance("10m")
    assert world.booked() == ["flight Rome"]
    answer = types.FunctionResponse(id=asking[0].id, name="search", response={"result": "sunny"})
    with pytest.raises(RolledBack):
        run(runner, [types.Part(function_response=answer)])
    assert world.cancelled() == ["flight Rome"]


@pytest.mark.parametrize("keep_open", [None, lambda ending: True])
def test_an_aborted_run_is_rolled_back(world, keep_open):
    signal = asyncio.Event()

    async def search(city: str) -> str:
        """Describe a city."""
        signal.set()
        return "sunny"

    agent = new_agent(flight(), call("search", city="Rome"), "Booked.", tools=[travel.book_flight, search])
    runner = protect(new_runner(agent), contracts=travel.CONTRACTS, keep_open=keep_open)

    async def read():
        return [event async for event in runner.run_async(**request("Go.", "trip"), abort_signal=signal)]

    with pytest.raises(RuntimeError, match="aborted"):
        asyncio.run(read())
    assert world.cancelled() == ["flight Rome"]


def test_the_tools_of_a_toolset_are_recorded(world):
    class Bookings(BaseToolset):
        async def get_tools(self, readonly_context=None):
            return [FunctionTool(travel.book_flight), FunctionTool(travel.book_car)]

    with pytest.raises(RolledBack):
        run(protected(new_agent(flight(), car("Full"), "Sorry.", tools=[Bookings()])))
    assert world.cancelled() == ["flight Rome"]


def test_a_contract_that_names_a_missing_argument_is_refused():
    with pytest.raises(ContractError, match="request_id"):
        protect(
            new_runner(new_agent()),
            contracts=[contract("book_flight", effect="irreversible", key_argument="request_id")],
        )


@pytest.mark.parametrize("combine", [lambda agent: agent, in_a_graph], ids=["alone", "in_a_graph"])
def test_a_last_response_with_only_an_error_code_raises_runtime_error(world, combine):
    with pytest.raises(RuntimeError, match="stopped before it finished its task: BUSY"):
        run(protected(combine(new_agent(hotel(), LlmResponse(error_code="BUSY"), name="hotels"))))
    assert (world.booked(), "hotel Rome" in world.cancelled()) == ([], True)


def with_fixed_rounds():
    worker = new_agent(flight(), response("I will", finish_reason="MAX_TOKENS"), "Booked.")
    return LoopAgent(name="rounds", sub_agents=[worker], max_iterations=2)


def with_a_fallback_model():
    def ask_another_model(callback_context, llm_request, error):
        return response("Booked.", model_version="fallback")

    return new_agent(flight(), ModelDown(), on_model_error_callback=ask_another_model)


def with_a_reader_that_is_cut_off():
    reader = new_agent(call("search", city="Rome"), response("Rome is", finish_reason="MAX_TOKENS"), name="hotels")
    return as_a_tool(reader)


def with_a_node_that_is_retried():
    errors = [ConnectionError()]

    def notify():
        if errors:
            raise errors.pop()

    node = FunctionNode(func=notify, retry_config=RetryConfig(max_attempts=2, initial_delay=0.01))
    return in_a_graph(node)


@pytest.mark.parametrize(
    "build", [with_fixed_rounds, with_a_fallback_model, with_a_reader_that_is_cut_off, with_a_node_that_is_retried]
)
def test_a_run_that_gets_past_an_early_ending_succeeds(world, build):
    run(protected(build()))
    assert world.booked() == ["flight Rome"]


def test_a_malformed_response_that_a_plugin_has_repeated_needs_no_contract(world):
    agent = new_agent(
        flight(), LlmResponse(finish_reason="MALFORMED_FUNCTION_CALL", error_code="MALFORMED_FUNCTION_CALL"), "Booked."
    )
    runner = InMemoryRunner(app=App(name="travel", root_agent=agent, plugins=[ReflectAndRetryModelPlugin()]))
    asyncio.run(protect(runner, contracts=travel.CONTRACTS, unclassified="block").run_debug("Go.", quiet=True))
    assert world.booked() == ["flight Rome"]
    assert "contract" not in agent.model.script.requests[-1]


@pytest.mark.parametrize(
    ("options", "incidents"),
    [
        ({}, 1),
        ({"contracts": [*travel.CONTRACTS, contract("code_executor", effect="none")], "unclassified": "block"}, 0),
    ],
    ids=["record", "declared"],
)
def test_the_code_that_an_executor_runs_is_recorded(backend, world, options, incidents):
    agent = new_agent(code("1200 + 34"), car("Full"), "Sorry.", code_executor=Calculator())
    with pytest.raises(RolledBack) as raised:
        run(protect(new_runner(agent), **{"contracts": travel.CONTRACTS, **options}))
    assert "1234" in agent.model.script.requests[1]
    assert (len(backend.incidents()), len(raised.value.report.open)) == (incidents, incidents)

    other = new_agent(code("1200 + 35"), "Done.", code_executor=agent.code_executor)
    run(new_runner(other))
    assert "1235" in other.model.script.requests[1]


def test_an_executor_without_a_contract_is_blocked(backend, world):
    agent = new_agent(code("1200 + 34"), "Sorry.", code_executor=Calculator())
    run(protect(new_runner(agent), contracts=travel.CONTRACTS, unclassified="block"))
    assert "is blocked" in agent.model.script.requests[1]
    assert "1234" not in agent.model.script.requests[1]


def test_a_call_that_only_waited_for_its_confirmation_needs_no_operator(backend, world):
    tools = [travel.book_flight, FunctionTool(travel.book_taxi, require_confirmation=True)]
    run(protected(new_agent(flight(), call("book_taxi", company="Roma"), tools=tools)))
    backend.advance("25h")
    backend.settle()
    assert (world.cancelled(), backend.incidents()) == (["flight Rome"], [])


@pytest.mark.parametrize("name", [None, "job-1"])
def test_answering_warns_of_a_generated_session(count_duplicate_warnings, name):
    runner = protected(new_agent("Hello."))
    user = request("Go.", name)["user_id"]
    session = asyncio.run(
        runner.session_service.create_session(app_name=runner.app_name, user_id=user, session_id=name)
    )
    list(runner.run(**request("Go.", session.id)))
    assert count_duplicate_warnings() == (name is None)
