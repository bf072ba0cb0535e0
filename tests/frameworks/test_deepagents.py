"""A deep agent needs one `protect`, and no contracts for the tools of deepagents that stay in the graph's state."""

import asyncio

import pytest

pytest.importorskip("deepagents", reason="`make test-frameworks` runs these tests in the environment of LangChain")

from deepagents import create_deep_agent
from deepagents.backends import CompositeBackend, FilesystemBackend, LocalShellBackend, StateBackend, StoreBackend
from deepagents.middleware import FilesystemMiddleware
from deepagents.middleware.summarization import create_summarization_tool_middleware
from langchain.agents.middleware import TodoListMiddleware
from langchain_core.messages import AIMessage
from langchain_core.runnables import RunnableLambda
from langgraph.checkpoint.memory import InMemorySaver
from langgraph.store.memory import InMemoryStore
from langgraph.types import Command
from tests.frameworks import travel
from tests.frameworks.driver import Script
from tests.frameworks.drivers.langchain import ScriptedModel, ShowErrors, asking, in_thread
from tests.frameworks.trips import ModelDown, call, car, flight, hotel

from amends.integrations import RolledBack
from amends.integrations.langchain import protect
from amends.tools import contract

TOOLS = [travel.book_flight, travel.book_hotel, travel.book_car]
ASK, THREAD = asking("Book my trip."), in_thread("trip-7")


def model_of(*turns):
    return ScriptedModel(script=Script(*turns))


def deep_agent(*turns, **options):
    """Return a deep agent whose sub-agents share its model, unless they have their own."""
    return create_deep_agent(model_of(*turns), TOOLS, **{"checkpointer": InMemorySaver(), **options})


def protected(agent, **options):
    return protect(agent, **{"contracts": travel.CONTRACTS, **options})


def sub_agent(name, *turns, **spec):
    own = {"model": model_of(*turns), "tools": TOOLS, "middleware": [ShowErrors()]}
    return {"name": name, "description": "Books.", "system_prompt": "Book.", **own, **spec}


def task(name="hotels"):
    return call("task", description="Book it.", subagent_type=name)


def write_notes(path="/notes.txt"):
    return call("write_file", file_path=path, content="Rome")


@pytest.fixture
def outcome(backend, world):
    """A function that returns what is booked, what was cancelled, and the number of incidents."""

    def settled():
        backend.settle()
        return world.booked(), world.cancelled(), len(backend.incidents())

    return settled


@pytest.mark.parametrize("is_async", [False, True])
@pytest.mark.parametrize("kind", ["hotels", "general-purpose"])
def test_a_rollback_undoes_sub_agents_and_opens_no_incident_for_the_tools_of_deepagents(
    outcome, caplog, kind, is_async
):
    todos = call("write_todos", todos=[{"content": "Book", "status": "pending"}])
    inner = [write_notes("/hotel.txt"), hotel(), "Booked."]
    turns = [todos, write_notes(), call("ls", path="/"), call("compact_conversation"), flight(), task(kind)]
    turns += [*(inner if kind == "general-purpose" else []), call("read_file", file_path="/hotel.txt"), car("Full")]
    middleware = [TodoListMiddleware(), ShowErrors(), create_summarization_tool_middleware(model_of(), StateBackend())]
    agent = deep_agent(*turns, "Sorry.", subagents=[sub_agent("hotels", *inner)], middleware=middleware)
    agent = protected(agent, unclassified="block")
    with pytest.raises(RolledBack, match="book_car") as raised:
        asyncio.run(agent.ainvoke(ASK, THREAD)) if is_async else agent.invoke(ASK, THREAD)
    assert set(raised.value.result["files"]) == {"/notes.txt", "/hotel.txt"}
    assert outcome() == ([], ["flight Rome", "hotel Rome"], 0)
    assert "contract" not in caplog.text


def test_a_sub_agent_whose_tool_fails_is_an_error_for_the_model_and_not_an_exception(outcome):
    hotels = sub_agent("hotels", hotel(), car("Full"), "Booked.")
    state = protected(deep_agent(flight(), task(), "Only the flight.", subagents=[hotels])).invoke(ASK, THREAD)
    assert state["messages"][-2].status == "error"
    assert "book_car failed" in state["messages"][-2].text
    assert outcome() == (["flight Rome"], ["hotel Rome"], 0)


def test_the_exception_of_a_sub_agent_ends_the_run_as_it_does_without_amends(outcome):
    with pytest.raises(ModelDown):
        protected(deep_agent(flight(), task(), subagents=[sub_agent("hotels", hotel(), ModelDown())])).invoke(
            ASK, THREAD
        )
    assert outcome() == ([], ["flight Rome", "hotel Rome"], 0)


def test_one_of_two_parallel_sub_agents_waits_for_an_approval(backend, outcome):
    hotels = sub_agent("hotels", flight("Oslo"), hotel(), "Booked.", interrupt_on={"book_hotel": True})
    agent = deep_agent(task() + task("cars"), "Done.", subagents=[hotels, sub_agent("cars", car("Avis"), "Booked.")])
    assert "__interrupt__" in protected(agent).invoke(ASK, THREAD)
    backend.advance("10m")
    state = protected(agent).invoke(Command(resume={"decisions": [{"type": "approve"}]}), THREAD)
    assert state["messages"][-1].text == "Done."
    assert outcome() == (["car Avis", "flight Oslo", "hotel Rome"], [], 0)
    assert [backend.phase(each) for each in backend.workflows()] == ["SUCCEEDED"] * 3


def test_a_compiled_sub_agent_can_have_sub_agents_of_its_own(backend, outcome):
    inner = deep_agent(task("cars"), "Booked.", subagents=[sub_agent("cars", car("Avis"), "Ok.")], checkpointer=None)
    hotels = {"name": "hotels", "description": "Books.", "runnable": inner}
    agent = protected(deep_agent(task(), ModelDown(), subagents=[hotels]), requires=["book_car"])
    with pytest.raises(ModelDown):
        agent.invoke(ASK, THREAD)
    assert outcome() == ([], ["car Avis"], 0)
    assert len(backend.workflows()) == 3


def test_a_compiled_sub_agent_keeps_its_own_protect(outcome):
    inner = protected(deep_agent(car("Avis"), "Booked.", checkpointer=None), requires=["book_hotel"])
    hotels = {"name": "hotels", "description": "Books.", "runnable": inner}
    agent = protected(deep_agent(flight(), task(), "Done.", subagents=[hotels], middleware=[ShowErrors()]))
    assert agent.protection.sub_agents == (inner.protection,)
    agent.invoke(ASK, THREAD)
    assert outcome() == (["flight Rome"], ["car Avis"], 0)


def test_the_task_tool_needs_a_contract_if_a_sub_agent_is_not_a_graph(outcome):
    def send(state):
        travel.send_postcard("Rome")
        return {"messages": [AIMessage("Sent.")]}

    postcards = {"name": "postcards", "description": "Sends.", "runnable": RunnableLambda(send)}
    with pytest.raises(ModelDown):
        protected(deep_agent(task("postcards"), ModelDown(), subagents=[postcards])).invoke(ASK, THREAD)
    assert outcome() == (["postcard Rome"], [], 1)


class CopyingBackend(StateBackend):
    """A subclass may write anywhere."""


OUTSIDE_THE_STATE = {
    "filesystem": lambda folder: FilesystemBackend(folder, virtual_mode=True),
    "shell": lambda folder: LocalShellBackend(folder, virtual_mode=True),
    "store": lambda folder: StoreBackend(namespace=lambda _: ("files",)),
    "composite": lambda folder: CompositeBackend(StateBackend(), {"/a/": FilesystemBackend(folder, virtual_mode=True)}),
    "subclass": lambda folder: CopyingBackend(),
}


@pytest.mark.parametrize("kind", OUTSIDE_THE_STATE)
def test_file_tools_stay_unclassified_with_a_backend_outside_the_state(outcome, tmp_path, caplog, kind):
    files = OUTSIDE_THE_STATE[kind](tmp_path)
    agent = protected(deep_agent(write_notes("/a/notes.txt"), ModelDown(), backend=files, store=InMemoryStore()))
    assert "write_file" in caplog.text
    with pytest.raises(ModelDown):
        agent.invoke(ASK, THREAD)
    assert outcome() == ([], [], 1)


def test_a_shell_command_is_blocked_without_a_contract(backend, tmp_path):
    files = LocalShellBackend(tmp_path, virtual_mode=True)
    agent = deep_agent(call("execute", command="touch ran"), "Done.", backend=files)
    assert "is blocked" in protected(agent, unclassified="block").invoke(ASK, THREAD)["messages"][-2].text
    assert not (tmp_path / "ran").exists()


def test_the_real_files_of_a_sub_agent_are_not_taken_for_the_scratch_files_of_its_parent(backend, tmp_path, caplog):
    real = FilesystemMiddleware(backend=FilesystemBackend(tmp_path, virtual_mode=True))
    hotels = sub_agent("hotels", write_notes("/real.txt"), "Done.", middleware=[real])
    agent = protected(deep_agent(write_notes(), task(), "Done.", subagents=[hotels]), unclassified="block")
    assert "write_file" in caplog.text
    assert set(agent.invoke(ASK, THREAD)["files"]) == {"/notes.txt"}
    assert not (tmp_path / "real.txt").exists()


def test_a_tool_of_the_user_is_not_a_control_tool_because_of_its_name(outcome):
    def write_todos(city: str) -> dict:
        """Send the list by post."""
        return travel.send_postcard(city)

    agent = create_deep_agent(model_of(call("write_todos", city="Rome"), ModelDown()), [write_todos])
    with pytest.raises(ModelDown):
        protected(agent).invoke(ASK)
    assert outcome() == (["postcard Rome"], [], 1)


@pytest.mark.parametrize(("name", "incidents"), [("write_*", 0), ("write_file", 1)])
def test_a_contract_applies_to_a_control_tool_only_by_its_exact_name(outcome, name, incidents):
    agent = protected(deep_agent(write_notes(), ModelDown()), contracts=[contract(name, effect="compensable")])
    with pytest.raises(ModelDown):
        agent.invoke(ASK, THREAD)
    assert outcome() == ([], [], incidents)
