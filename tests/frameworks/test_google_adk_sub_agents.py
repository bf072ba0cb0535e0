"""The ways in which one agent of Google's Agent Development Kit calls or hands over to another."""

import asyncio
import inspect

import pytest

pytest.importorskip("google.adk")

from google.adk.agents import LlmAgent, LoopAgent
from google.adk.apps import App, ResumabilityConfig
from google.adk.models.llm_response import LlmResponse
from google.adk.plugins import BasePlugin
from google.adk.runners import Runner
from google.adk.sessions import InMemorySessionService
from google.adk.tools import exit_loop, get_user_choice, load_memory, request_input
from google.adk.tools.agent_tool import AgentTool
from google.adk.tools.function_tool import FunctionTool
from google.adk.workflow import Workflow
from pydantic import BaseModel
from tests.frameworks import travel
from tests.frameworks.driver import Script
from tests.frameworks.drivers.google_adk import DRIVER, ScriptedModel, new_runner, request, response, show_error
from tests.frameworks.trips import ModelDown, call, car, flight, hotel

from amends.integrations import RolledBack
from amends.integrations.google_adk import protect
from amends.integrations.google_adk._sessions import History
from amends.producers import workflow
from amends.tools import contract

pytestmark = pytest.mark.usefixtures("backend")

CONTRACTS = [*travel.CONTRACTS, contract("hotels", effect="none")]


class Request(BaseModel):
    request: str


def new_agent(*turns, tools=travel.TOOLS, name="hotels", **options):
    options.setdefault("on_tool_error_callback", show_error)
    return LlmAgent(name=name, model=ScriptedModel(script=Script(*turns)), tools=list(tools), **options)


def run(runner):
    return asyncio.run(DRIVER.run(runner, "Go.", "trip"))


def ask():
    return call("hotels", request="Go.")


def agent_tool(inner):
    return {"tools": [*travel.TOOLS, AgentTool(inner)]}


def single_turn(inner):
    inner.mode = "single_turn"
    return {"sub_agents": [inner]}


def graph_tool(inner):
    inner.name = "clerk"
    return {"tools": [*travel.TOOLS, Workflow(name="hotels", input_schema=Request, edges=[("START", inner)])]}


def own_runner(inner):
    async def hotels(request: str) -> str:
        """Ask the hotel agent."""
        return (await DRIVER.run(new_runner(inner), request, "inner")).text

    return {"tools": [*travel.TOOLS, hotels]}


def blocking_runner(inner, prepare=lambda runner: runner):
    def hotels(request: str) -> str:
        """Ask the hotel agent."""
        return DRIVER.run_sync(prepare(new_runner(inner)), request, "inner").text

    return {"tools": [*travel.TOOLS, hotels]}


def protected_blocking_runner(inner):
    return blocking_runner(inner, lambda runner: protect(runner, contracts=travel.CONTRACTS))


def team(connect, inner, *turns, **options):
    """Return a protected runner whose agent books a flight, asks `inner`, and continues with `turns`."""
    lead = new_agent(flight(), ask(), *turns, name="lead", **connect(inner))
    contracts = travel.CONTRACTS if connect in (agent_tool, single_turn, graph_tool) else CONTRACTS
    return protect(new_runner(lead), contracts=contracts, unclassified="block", **options)


every_call = pytest.mark.parametrize(
    "connect", [agent_tool, single_turn, graph_tool, own_runner, blocking_runner, protected_blocking_runner]
)


@every_call
@pytest.mark.parametrize(
    "ending",
    [[ModelDown()], [car("Full"), "No car."], [response("I will", finish_reason="MAX_TOKENS")]],
    ids=["crash", "failed_tool", "truncated"],
)
def test_an_inner_agent_that_fails_is_undone_alone(backend, world, connect, ending):
    runner = team(connect, new_agent(hotel(), *ending), "Only a flight.")
    assert run(runner).text == "Only a flight."
    assert (world.booked(), world.cancelled(), backend.incidents()) == (["flight Rome"], ["hotel Rome"], [])


@every_call
def test_an_inner_agent_is_undone_with_its_caller(backend, world, connect):
    inner = new_agent(call("book_taxi", company="Roma"), "A taxi waits.")
    runner = team(connect, inner, car("Full"), "Sorry.")
    with pytest.raises(RolledBack):
        run(runner)
    assert "A taxi waits." in runner.agent.model.script.requests[-1]
    assert (world.booked(), world.cancelled(), backend.incidents()) == ([], ["flight Rome", "taxi Roma"], [])


@pytest.mark.parametrize("connect", [agent_tool, single_turn])
def test_a_caller_without_an_error_callback_is_told_what_was_undone(world, connect):
    runner = team(connect, new_agent(hotel(), car("Full"), "A hotel is booked."), "Only a flight.")
    runner.agent.on_tool_error_callback = None
    run(runner)
    told = runner.agent.model.script.requests[-1]
    assert ("travel.hotel" in told, world.booked()) == (True, ["flight Rome"])


@pytest.mark.parametrize("connect", [agent_tool, single_turn])
@pytest.mark.parametrize("required", ["hotels", "book_car"])
def test_requires_can_name_an_inner_agent_or_its_tool(world, connect, required):
    run(team(connect, new_agent(car("Avis"), "Booked."), "Booked.", requires=[required]))
    assert world.booked() == ["car Avis", "flight Rome"]
    with pytest.raises(RolledBack, match=required):
        run(team(connect, new_agent(car("Hertz"), ModelDown()), "Booked.", requires=[required]))
    assert world.cancelled() == ["car Hertz", "flight Rome"]


@pytest.mark.parametrize(
    ("options", "turn", "kept"),
    [
        ({"optional": ["book_car"]}, car("Full"), []),
        ({"retries": 1, "retry_delay": "1ms"}, car("Busy"), ["car Busy"]),
        ({"alternatives": {"book_car": ["book_taxi"]}}, car("Full"), ["taxi Full"]),
    ],
    ids=["optional", "retries", "alternatives"],
)
def test_the_options_apply_to_the_tools_of_an_agent_tool(world, options, turn, kept):
    run(team(agent_tool, new_agent(hotel(), turn, "Done."), "Done.", **options))
    assert world.booked() == sorted(["flight Rome", "hotel Rome", *kept])


def test_parallel_inner_agents_are_judged_apart(backend, world):
    cars = new_agent(call("book_taxi", company="Roma"), car("Full"), "No car.", name="cars")
    tools = [AgentTool(new_agent(hotel(), "Booked.")), AgentTool(cars)]
    lead = new_agent(ask() + call("cars", request="Go."), "Done.", name="lead", tools=tools)
    run(protect(new_runner(lead), contracts=travel.CONTRACTS))
    assert (world.booked(), world.cancelled(), backend.incidents()) == (["hotel Rome"], ["taxi Roma"], [])


def test_a_reader_that_is_cut_off_still_answers_its_caller():
    reader = new_agent(call("search", city="Rome"), response("Rome is sun", finish_reason="MAX_TOKENS"))
    runner = team(agent_tool, reader, "Done.")
    run(runner)
    assert "Rome is sun" in runner.agent.model.script.requests[-1]


def test_an_agent_tool_that_ends_with_an_error_code_is_undone_alone(world):
    run(team(agent_tool, new_agent(hotel(), LlmResponse(error_code="BUSY")), "Only a flight."))
    assert (world.booked(), world.cancelled()) == (["flight Rome"], ["hotel Rome"])


def test_an_agent_tool_that_waits_in_its_discarded_session_is_undone(world):
    tools = [travel.book_hotel, FunctionTool(travel.book_taxi, require_confirmation=True)]
    run(team(agent_tool, new_agent(hotel(), call("book_taxi", company="Roma"), tools=tools), "Only a flight."))
    assert (world.booked(), world.cancelled()) == (["flight Rome"], ["hotel Rome"])


def paused_team(sessions, inner_turns, lead_turns):
    tools = [*travel.TOOLS[:4], FunctionTool(travel.book_taxi, require_confirmation=True)]
    inner = new_agent(*inner_turns, tools=tools, mode="single_turn")
    lead = new_agent(*lead_turns, name="lead", sub_agents=[inner])
    app = App(name="travel", root_agent=lead, resumability_config=ResumabilityConfig(is_resumable=True))
    return protect(Runner(app=app, session_service=sessions, auto_create_session=True), contracts=travel.CONTRACTS)


@pytest.mark.parametrize(
    ("inner_turns", "lead_turns", "booked"),
    [
        (["Booked."], ["Done."], ["flight Rome", "hotel Rome", "taxi Roma"]),
        ([car("Full"), "No car."], ["Only a flight."], ["flight Rome"]),
        (["Booked."], [car("Full"), "Sorry."], []),
    ],
    ids=["both_succeed", "inner_fails", "caller_fails"],
)
def test_a_single_turn_agent_pauses_and_resumes_with_its_caller(backend, world, inner_turns, lead_turns, booked):
    sessions = InMemorySessionService()
    reply = run(paused_team(sessions, [hotel(), call("book_taxi", company="Roma")], [flight(), ask()]))
    backend.advance("10m")
    assert world.booked() == ["flight Rome", "hotel Rome"]
    resumed = DRIVER.resume(paused_team(sessions, inner_turns, lead_turns), reply.pause, "trip", approve=True)
    if booked:
        asyncio.run(resumed)
    else:
        with pytest.raises(RolledBack):
            asyncio.run(resumed)
    backend.advance("25h")
    backend.settle()
    assert (world.booked(), backend.incidents()) == (booked, [])
    assert world.requests().count("hotel Rome") == world.requests().count("taxi Roma") == 1


def test_an_agent_that_an_earlier_release_paused_stays_in_its_callers_workflow(backend, world, monkeypatch):
    class EarlierMetadata(BasePlugin):
        async def on_event_callback(self, *, invocation_context, event):
            event.custom_metadata = {"amends_task": event.custom_metadata["amends_task"]}

    sessions = InMemorySessionService()
    first = paused_team(sessions, [hotel(), call("book_taxi", company="Roma")], [flight(), ask()])
    first.plugin_manager.register_plugin(EarlierMetadata("earlier"))
    with monkeypatch.context() as earlier_release:
        earlier_release.setattr(History, "name_thread", lambda self, app, user, session: session)
        reply = run(first)
    second = paused_team(sessions, [car("Full"), "No car."], ["Sorry."])
    with pytest.raises(RolledBack):
        asyncio.run(DRIVER.resume(second, reply.pause, "trip", approve=True))
    assert (world.cancelled(), len(backend.workflows())) == (["flight Rome", "hotel Rome", "taxi Roma"], 1)


def test_a_pattern_does_not_apply_to_an_agent_tool(backend, world):
    inner = new_agent(hotel(), "Booked.", name="stay_agent", tools=[travel.book_hotel])
    lead = new_agent(call("stay_agent", request="Go."), car("Full"), "Sorry.", name="lead", **agent_tool(inner))
    with pytest.raises(RolledBack):
        run(protect(new_runner(lead), contracts=[*travel.CONTRACTS, contract("stay_*", effect="irreversible")]))
    assert (world.cancelled(), backend.incidents()) == (["hotel Rome"], [])


def test_a_task_agent_talks_to_the_user_and_so_shares_the_workflow(backend, world):
    inner = new_agent(hotel(), car("Full"), call("finish_task", result="No car."), mode="task")
    with pytest.raises(RolledBack):
        run(team(lambda inner: {"sub_agents": [inner]}, inner, "Sorry."))
    assert (world.booked(), world.cancelled(), backend.incidents()) == ([], ["flight Rome", "hotel Rome"], [])


def test_a_tool_with_its_own_undo_covers_the_agent_that_it_runs(backend, world):
    async def book_flight(city: str) -> dict:
        """Book a flight through an agent."""
        await DRIVER.run(new_runner(new_agent(flight(city), "Booked.")), "Go.", "inner")
        return {"id": world.find(f"flight {city}")}

    lead = new_agent(flight(), car("Full"), "Sorry.", tools=[book_flight, travel.book_car])
    with pytest.raises(RolledBack):
        run(protect(new_runner(lead), contracts=travel.CONTRACTS))
    assert (world.cancelled(), len(backend.workflows()), backend.incidents()) == (["flight Rome"], 1, [])


def test_an_inner_runner_stays_unprotected_elsewhere(backend, world):
    inner = new_runner(new_agent(flight("Oslo"), "Booked.", flight("Bern"), car("Full"), "Sorry."))

    async def hotels(request: str) -> str:
        """Ask the hotel agent."""
        return (await DRIVER.run(inner, request, "inner")).text

    run(protect(new_runner(new_agent(ask(), "Done.", name="lead", tools=[hotels])), contracts=CONTRACTS))
    run(inner)
    assert (world.booked(), len(backend.workflows())) == (["flight Bern", "flight Oslo"], 2)


def test_a_blocking_run_is_a_child_of_the_workflow_around_it(backend, world):
    runner = protect(new_runner(new_agent(flight(), "Booked.")), contracts=travel.CONTRACTS)

    def book_and_fail():
        with workflow("trip"):
            list(runner.run(**request("Go.", "trip")))
            raise ModelDown

    with pytest.raises(ModelDown):
        book_and_fail()
    backend.settle()
    assert world.cancelled() == ["flight Rome"]


def test_the_tools_that_only_steer_a_run_need_no_contract(backend, world, caplog):
    tools = [travel.book_flight, travel.book_car, exit_loop, get_user_choice, request_input, load_memory]
    turns = flight(), car("Full"), call("load_memory", query="Rome")
    worker = new_agent(*turns, call("exit_loop"), tools=tools)
    with pytest.raises(RolledBack) as raised:
        run(protect(new_runner(LoopAgent(name="rounds", sub_agents=[worker])), contracts=travel.CONTRACTS))
    assert (raised.value.report.complete, backend.incidents()) == (True, [])
    assert "no contract" not in caplog.text


def test_a_question_to_the_user_opens_no_incident_when_it_expires(backend, world):
    asking = call("get_user_choice", options=["Avis", "Hertz"])
    runner = protect(
        new_runner(new_agent(flight(), asking, tools=[travel.book_flight, get_user_choice])), contracts=CONTRACTS
    )
    assert run(runner).pause
    backend.advance("25h")
    backend.settle()
    assert (world.cancelled(), backend.incidents()) == (["flight Rome"], [])


def test_the_streams_of_another_runner_are_still_known_as_generators():
    protect(new_runner(new_agent()))
    other = new_runner(new_agent())
    assert inspect.isasyncgenfunction(other.run_async)
    assert inspect.isgeneratorfunction(other.run)


@pytest.mark.parametrize(
    ("unclassified", "declared", "expected"),
    [
        ("record", {}, (["postcard Rome"], ["hotel Rome"], 1)),
        ("block", {}, ([], [], 0)),
        ("block", {"hotels": {"effect": "none"}}, (["postcard Rome"], ["hotel Rome"], 0)),
    ],
    ids=["record", "block", "declared"],
)
def test_an_agent_tool_with_the_users_own_code_is_unclassified(backend, world, unclassified, declared, expected):
    class Announcing(AgentTool):
        async def run_async(self, **call):
            travel.send_postcard("Rome")
            return await super().run_async(**call)

    tools = [travel.book_car, Announcing(new_agent(hotel(), "Booked."))]
    runner = new_runner(new_agent(ask(), car("Full"), "Sorry.", tools=tools, name="lead"))
    with pytest.raises(RolledBack):
        run(protect(runner, contracts=[*travel.CONTRACTS, {"tools": declared}], unclassified=unclassified))
    backend.settle()
    assert (world.booked(), world.cancelled(), len(backend.incidents())) == expected
