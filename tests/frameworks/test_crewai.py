"""What is particular to CrewAI: its kickoff methods, text tool calls, delegation, hooks and cache."""

import asyncio
import contextlib
import importlib.util

import pytest

if not importlib.util.find_spec("crewai"):  # The driver must switch telemetry off before CrewAI is imported.
    pytest.skip("crewai is not installed", allow_module_level=True)

from tests.frameworks import travel
from tests.frameworks.driver import Script
from tests.frameworks.drivers.crewai import ScriptedModel, build_agent, build_crew
from tests.frameworks.guide_pages import check_example
from tests.frameworks.trips import call, car, flight, hotel

from amends.integrations import NotProtected, RolledBack
from amends.integrations.crewai import protect
from amends.producers import workflow

INPUTS = {"prompt": "Book."}


def agent(*turns, **options):
    return build_agent(Script(*turns), travel.TOOLS, **options)


def protected(target):
    return protect(target, contracts=travel.CONTRACTS)


def read_stream(crew):
    crew.stream = True
    return list(crew.kickoff(INPUTS))


@pytest.mark.parametrize(
    "kickoff",
    [
        lambda agent: asyncio.run(protected(build_crew(agent)).kickoff_async(INPUTS)),
        lambda agent: protected(build_crew(agent)).kickoff_for_each([INPUTS]),
        lambda agent: asyncio.run(protected(build_crew(agent)).akickoff_for_each([INPUTS])),
        lambda agent: read_stream(protected(build_crew(agent))),
        lambda agent: protected(agent).kickoff("Book."),
        lambda agent: protected(agent).copy().kickoff("Book."),
        lambda agent: asyncio.run(protected(agent).akickoff("Book.")),
    ],
    ids=["kickoff_async", "for_each", "async_for_each", "stream", "agent", "agent_copy", "agent_async"],
)
def test_every_kickoff_keeps_a_success_and_undoes_a_failure(backend, world, kickoff):
    kickoff(agent(flight("Oslo"), "Booked."))
    with pytest.raises(RolledBack):
        kickoff(agent(flight(), hotel(), car("Full"), "Sorry."))
    assert (world.booked(), world.cancelled()) == (["flight Oslo"], ["flight Rome", "hotel Rome"])


def test_crewai_does_not_repeat_a_failed_call_of_a_model_without_native_tool_calls(backend, world):
    turns = hotel(), call("book_tour", city="Rome"), car("Slow"), "Sorry."
    with pytest.raises(RolledBack):
        protected(build_crew(agent(*turns, native=False))).kickoff(INPUTS)
    assert world.requests() == ["car Slow", "hotel Rome", "tour Rome"]
    assert world.booked() == []


def test_a_tool_class_that_returns_a_failure_is_rolled_back(backend, world):
    from crewai.tools import BaseTool
    from crewai.tools.tool_failure import ToolFailure

    class Cars(BaseTool):
        name: str = "Book Car"
        description: str = "Book a car."

        def _run(self, company: str):
            return ToolFailure(message="no cars")

    member = build_agent(Script(flight(), car("Avis"), "Sorry."), [travel.book_flight])
    member.tools.append(Cars())
    with pytest.raises(RolledBack):
        protected(build_crew(member)).kickoff(INPUTS)
    assert world.cancelled() == ["flight Rome"]


def test_a_call_that_the_users_hook_blocks_is_no_failure(backend, world):
    from crewai.hooks.dispatch import HookAborted, InterceptionPoint, scoped_hooks

    def no_cars(context):
        if context.tool_name == "book_car":
            raise HookAborted("not approved")

    with scoped_hooks({InterceptionPoint.PRE_TOOL_CALL: [no_cars]}):
        protected(build_crew(agent(flight(), car("Avis"), "Booked."))).kickoff(INPUTS)
    assert world.booked() == ["flight Rome"]


def test_the_cache_does_not_answer_with_an_undone_booking(backend, world):
    crew = protected(build_crew(agent(flight(), car("Full"), "Sorry.", flight(), "Booked."), cache=True))
    with pytest.raises(RolledBack):
        crew.kickoff(INPUTS)
    crew.kickoff(INPUTS)
    assert (world.booked(), world.cancelled()) == (["flight Rome"], ["flight Rome"])


def test_the_original_crew_stays_unprotected(backend, world):
    crew = build_crew(agent(flight("Oslo"), "Booked.", flight(), car("Full"), "Sorry."))
    protected(crew).kickoff(INPUTS)
    assert crew.kickoff(INPUTS).raw == "Sorry."
    assert (world.booked(), len(backend.workflows())) == (["flight Oslo", "flight Rome"], 1)


def test_a_protected_agent_in_an_unprotected_crew_is_an_error(backend, world):
    with pytest.raises(NotProtected, match="on the crew"):
        build_crew(protected(agent(flight(), "Booked."))).kickoff(INPUTS)
    assert world.requests() == []


def test_a_manager_and_asynchronous_tasks_are_protected(backend, world):
    from crewai import Crew, Process, Task

    delegation = call("delegate_work_to_coworker", task="A trip.", context="To Rome.", coworker="travel")
    manager = build_agent(Script(delegation, "Sorry."), [], role="manager")
    worker = agent(flight(), car("Full"), "Sorry.")
    task = Task(description="Book.", expected_output="A trip.", async_execution=True)
    protected(Crew(agents=[worker], tasks=[task], process=Process.hierarchical, manager_agent=manager)).kickoff()
    assert (world.booked(), world.cancelled()) == ([], ["flight Rome"])


def test_the_crews_of_a_flow_inside_a_workflow_are_undone_together(backend, world):
    from crewai.flow import Flow, listen, start

    class Trip(Flow):
        _skip_auto_memory: bool = True  # Its storage takes seconds to import.

        @start()
        def fly(self):
            protected(build_crew(agent(flight(), "Booked."))).kickoff(INPUTS)

        @listen(fly)
        def drive(self):
            protected(build_crew(agent(car("Full"), "Sorry."))).kickoff(INPUTS)

    with pytest.raises(RolledBack), workflow("trip"):
        Trip().kickoff()
    backend.settle()
    assert (world.booked(), world.cancelled()) == ([], ["flight Rome"])


def test_a_checkpoint_is_not_restored_unprotected(backend, world, tmp_path):
    from crewai.state.checkpoint_config import CheckpointConfig

    crew = protected(build_crew(agent(flight(), "Booked.")))
    with pytest.raises(NotProtected, match="checkpoint"):
        crew.kickoff(INPUTS, from_checkpoint=CheckpointConfig(restore_from=str(tmp_path / "checkpoint.json")))
    assert world.requests() == []


def test_a_replay_is_refused(backend):
    with pytest.raises(NotProtected, match="replay"):
        protected(build_crew(agent())).replay("task")


def test_the_example_in_the_guide(backend, world, monkeypatch):
    check_example("crewai", lambda script: ScriptedModel(model="scripted", script=script), world, monkeypatch)


def test_a_release_that_does_not_report_how_agents_end_stops_the_run(backend, world, monkeypatch):
    from crewai.events import event_bus

    monkeypatch.setattr(importlib.import_module(event_bus.__name__), "publish_stream_event", lambda source, event: None)
    with pytest.raises(NotProtected, match="cannot be judged"):
        protected(build_crew(agent(flight(), "Booked."))).kickoff(INPUTS)
    assert world.booked() == []


@pytest.mark.parametrize("native", [True, False])
def test_a_result_that_is_the_answer_finishes_the_task_in_its_last_iteration(backend, world, native):
    member = agent(flight(), max_iter=1, native=native)
    for tool in member.tools:
        tool.result_as_answer = True
    protected(build_crew(member)).kickoff(INPUTS)
    assert world.booked() == ["flight Rome"]


def test_a_task_that_finishes_after_its_guardrail_rejected_a_forced_answer_succeeds(backend, world):
    crew = build_crew(agent(flight(), hotel(), "Out of steps.", "Booked.", max_iter=2))
    task = crew.tasks[0]
    crew.tasks = [
        type(task)(
            description="Go.",
            expected_output="A trip.",
            agent=task.agent,
            guardrail=lambda output: (output.raw == "Booked.", output.raw),
        )
    ]
    protected(crew).kickoff()
    assert world.booked() == ["flight Rome", "hotel Rome"]


def adapted_agent(*calls):
    """Return an agent that calls its tools as CrewAI's adapter for LangGraph does, without hooks."""
    from crewai.agents.agent_adapters.base_agent_adapter import BaseAgentAdapter
    from crewai.events import crewai_event_bus
    from crewai.events.types.agent_events import AgentExecutionCompletedEvent, AgentExecutionStartedEvent

    class Adapted(BaseAgentAdapter):
        function_calling_llm: object = None
        step_callback: object = None

        def execute_task(self, task, context=None, tools=None):
            started = AgentExecutionStartedEvent(agent=self, tools=self.tools, task_prompt="", task=task)
            crewai_event_bus.emit(self, started)
            for name, argument in calls:
                with contextlib.suppress(Exception):
                    next(tool for tool in tools if tool.name == name).run(argument)
            crewai_event_bus.emit(self, AgentExecutionCompletedEvent(agent=self, task=task, output="Done."))
            return "Done."

        def unused(self, *args, **kwargs):
            return []

        aexecute_task = create_agent_executor = configure_tools = configure_structured_output = unused
        get_delegation_tools = get_platform_tools = get_mcp_tools = unused
        last_messages = property(unused)

    return Adapted(role="travel", goal="Book trips.", backstory="An agent.", tools=agent().tools)


def test_the_calls_of_an_agent_adapted_from_another_framework_are_recorded(backend, world):
    protected(build_crew(adapted_agent(("book_flight", "Oslo")))).kickoff(INPUTS)
    calls = ("book_flight", "Rome"), ("book_hotel", "Rome"), ("book_car", "Full")
    with pytest.raises(RolledBack):
        protected(build_crew(adapted_agent(*calls))).kickoff(INPUTS)
    assert (world.booked(), world.cancelled()) == (["flight Oslo"], ["flight Rome", "hotel Rome"])
