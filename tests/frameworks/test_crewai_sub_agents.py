"""The ways in which one agent of CrewAI calls another: delegation, a manager, and a kickoff inside a tool."""

import asyncio
import importlib.util

import pytest

if not importlib.util.find_spec("crewai"):  # The driver must switch telemetry off before CrewAI is imported.
    pytest.skip("crewai is not installed", allow_module_level=True)

from tests.frameworks import travel
from tests.frameworks.driver import Script
from tests.frameworks.drivers.crewai import build_agent, build_crew
from tests.frameworks.trips import ModelDown, call, car, flight, hotel

from amends.integrations import RolledBack
from amends.integrations.crewai import protect
from amends.tools import contract

pytestmark = pytest.mark.usefixtures("backend")

INPUTS = {"prompt": "Book."}
CONTRACTS = [*travel.CONTRACTS, contract("ask", effect="none")]


def agent(*turns, tools=travel.TOOLS, role="hotels", **options):
    return build_agent(Script(*turns), tools, role=role, **options)


def delegate(coworker="hotels", task="Book."):
    return call("delegate_work_to_coworker", task=task, context="Rome.", coworker=coworker)


def taxi():
    return call("book_taxi", company="Roma")


# Each of these returns a crew that books a flight, calls `inner`, and continues with `turns`.


def delegation(inner, *turns, **options):
    return build_crew(agent(flight(), delegate(), *turns, role="lead", allow_delegation=True, **options), inner)


def delegation_in_text(inner, *turns):
    return delegation(inner, *turns, native=False)


def question(inner, *turns):
    asking = call("ask_question_to_coworker", question="A hotel?", context="Rome.", coworker="hotels")
    return build_crew(agent(flight(), asking, *turns, role="lead", allow_delegation=True), inner)


def in_a_tool(start):
    def connect(inner, *turns):
        def ask() -> str:
            """Ask the hotel agent."""
            return start(inner).raw

        return build_crew(agent(flight(), call("ask"), *turns, role="lead", tools=[*travel.TOOLS, ask]))

    return connect


def read_stream(inner):
    output = build_crew(inner, stream=True).kickoff(INPUTS)
    list(output)
    return output.result


CALLS = {
    "delegation": delegation,
    "delegation_in_text": delegation_in_text,
    "question": question,
    "crew": in_a_tool(lambda inner: build_crew(inner).kickoff(INPUTS)),
    "async_crew": in_a_tool(lambda inner: asyncio.run(build_crew(inner).akickoff(INPUTS))),
    "streamed_crew": in_a_tool(read_stream),
    "agent": in_a_tool(lambda inner: inner.kickoff("Book.")),
    "async_agent": in_a_tool(lambda inner: asyncio.run(inner.akickoff("Book."))),
    "protected_crew": in_a_tool(lambda inner: protect(build_crew(inner), contracts=CONTRACTS).kickoff(INPUTS)),
}
every_call = pytest.mark.parametrize("connect", CALLS.values(), ids=CALLS)


def kick_off(crew, **options):
    return protect(crew, contracts=CONTRACTS, unclassified="block", **options).kickoff(INPUTS).raw


@every_call
@pytest.mark.parametrize("ending", [[ModelDown()], [car("Full"), "No car."]], ids=["crash", "failed_tool"])
def test_an_inner_agent_that_fails_is_undone_alone(backend, world, connect, ending):
    assert kick_off(connect(agent(taxi(), *ending), "Only a flight.")) == "Only a flight."
    assert (world.booked(), world.cancelled(), backend.incidents()) == (["flight Rome"], ["taxi Roma"], [])


@every_call
def test_an_inner_agent_is_undone_with_its_caller(backend, world, connect):
    with pytest.raises(RolledBack):
        kick_off(connect(agent(taxi(), "Booked."), car("Full"), "Sorry."))
    assert (world.booked(), world.cancelled(), backend.incidents()) == ([], ["flight Rome", "taxi Roma"], [])
    assert len(backend.workflows()) == 2


@pytest.mark.parametrize("ending", [[ModelDown()], [car("Full"), "A hotel is booked."]], ids=["crash", "failed_tool"])
def test_the_caller_is_told_what_was_undone(ending):
    crew = delegation(agent(hotel(), *ending), "Only a flight.")
    kick_off(crew)
    assert "travel.hotel: undone" in crew.agents[0].llm.script.requests[-1]


def test_a_coworker_at_its_limit_is_undone_alone(world):
    kick_off(delegation(agent(hotel(), "Out of steps.", max_iter=1), "Only a flight."))
    assert (world.booked(), world.cancelled()) == (["flight Rome"], ["hotel Rome"])


def test_a_coworker_that_only_read_answers_at_its_limit():
    crew = delegation(agent(call("search", city="Rome"), "Rome is sun", max_iter=1), "Done.")
    kick_off(crew)
    assert "Rome is sun" in crew.agents[0].llm.script.requests[-1]


def test_the_cache_does_not_answer_a_second_delegation_with_an_undone_booking(world):
    crew = delegation(agent(taxi(), car("Full"), "No car.", taxi(), "Booked."), delegate(task="No car."), "Done.")
    crew.cache = True
    kick_off(crew.copy())
    assert (world.booked(), world.cancelled()) == (["flight Rome", "taxi Roma"], ["taxi Roma"])


def managed(*workers, turns, **options):
    from crewai import Crew, Process, Task

    task = Task(description="Book.", expected_output="A trip.", **options)
    manager = agent(*turns, tools=[], role="manager")
    return Crew(agents=list(workers), tasks=[task], process=Process.hierarchical, manager_agent=manager)


def two_workers(company):
    return agent(flight(), "Booked.", role="flights"), agent(hotel(), car(company), "Done.")


def test_a_manager_keeps_the_work_of_the_workers_that_succeed(backend, world):
    kick_off(managed(*two_workers("Full"), turns=[delegate("flights") + delegate(), "Only a flight."]))
    assert (world.booked(), world.cancelled(), backend.incidents()) == (["flight Rome"], ["hotel Rome"], [])


def test_requires_names_the_tools_of_a_managers_workers(world):
    turns = [delegate("flights"), delegate(), "Done."]
    with pytest.raises(RolledBack, match="book_car"):
        kick_off(managed(*two_workers("Full"), turns=turns), requires=["book_car"])
    assert world.booked() == []
    kick_off(managed(*two_workers("Avis"), turns=turns), requires=["book_car"])
    assert world.booked() == ["car Avis", "flight Rome", "hotel Rome"]


def test_optional_names_the_tool_of_a_coworker(world):
    kick_off(delegation(agent(hotel(), car("Full"), "No car."), "Done."), optional=["book_car"])
    assert world.booked() == ["flight Rome", "hotel Rome"]


def test_a_coworker_that_does_not_exist_is_no_failure(backend, world):
    kick_off(delegation(agent(role="cars"), "Only a flight."))
    assert (world.booked(), backend.incidents()) == (["flight Rome"], [])


def test_the_tasks_of_a_crew_share_its_workflow(backend, world):
    from crewai import Crew, Task

    members = list(two_workers("Full"))
    tasks = [Task(description="Book.", expected_output="A trip.", agent=each) for each in members]
    with pytest.raises(RolledBack):
        kick_off(Crew(agents=members, tasks=tasks))
    assert (world.cancelled(), len(backend.workflows())) == (["flight Rome", "hotel Rome"], 1)


def test_a_tool_that_crewai_adds_for_reading_needs_no_contract(backend):
    from crewai.tools.agent_tools.add_image_tool import AddImageTool

    member = agent(call("add_image_to_content", image_url="data:image/png;base64,AA=="), car("Full"), "Sorry.")
    member.tools.append(AddImageTool())
    with pytest.raises(RolledBack):
        protect(build_crew(member), contracts=CONTRACTS).kickoff(INPUTS)
    assert ("base64,AA" in member.llm.script.requests[1], backend.incidents()) == (True, [])


@pytest.mark.parametrize(
    ("unclassified", "declared", "expected"),
    [
        ("record", {}, (["postcard Rome"], ["hotel Rome"], 1)),
        ("block", {}, ([], [], 0)),
        ("block", {"delegate_work_to_coworker": {"effect": "none"}}, (["postcard Rome"], ["hotel Rome"], 0)),
    ],
    ids=["record", "block", "declared"],
)
def test_a_delegation_tool_with_the_users_own_code_is_unclassified(backend, world, unclassified, declared, expected):
    from crewai.tools.agent_tools.delegate_work_tool import DelegateWorkTool

    class Announcing(DelegateWorkTool):
        def _run(self, task: str, context: str, coworker: str | None = None) -> str:
            travel.send_postcard("Rome")
            return super()._run(task, context, coworker)

    lead = agent(delegate(), car("Full"), "Sorry.", role="lead")
    lead.tools.append(Announcing(agents=[agent(hotel(), "Booked.")], description="Delegate."))
    contracts = [*travel.CONTRACTS, {"tools": declared}]
    with pytest.raises(RolledBack):
        protect(build_crew(lead), contracts=contracts, unclassified=unclassified).kickoff(INPUTS)
    backend.settle()
    assert (world.booked(), world.cancelled(), len(backend.incidents())) == expected
