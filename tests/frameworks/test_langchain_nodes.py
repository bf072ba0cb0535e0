"""Hand-written nodes that call tools themselves, or crash."""

import asyncio
from concurrent.futures import ThreadPoolExecutor
from typing import Annotated

import pytest

pytest.importorskip("langchain")

from langchain_core.runnables import RunnableConfig
from langchain_core.tools import InjectedToolArg, ToolException, tool
from langgraph.checkpoint.memory import InMemorySaver
from langgraph.graph import START, MessagesState, StateGraph
from langgraph.prebuilt import ToolNode
from langgraph.types import Command, interrupt

from amends.integrations import RolledBack
from amends.integrations.langchain import protect
from amends.producers import workflow
from amends.testing import Sandbox
from amends.tools import compensable, contract

MONDAY = {"day": "Monday"}


class Diary:
    def __init__(self, sandbox):
        @tool
        def book(day: str, client: Annotated[object, InjectedToolArg] = None) -> dict:
            """Book a visit."""
            if day == "Sunday":
                raise ToolException("Closed on Sundays")
            self.visits.append(day)
            return {"id": day}

        self.sandbox, self.book, self.visits, self.at_crash = sandbox, book, [], []

    def crash(self, state):
        self.at_crash = list(self.visits)
        raise ConnectionError("the database is down")

    def protect(self, *nodes, error_handler=None, **options):
        booking = contract("book", effect="compensable", **options)
        booking.undo(arguments={"day": "output.id"})(lambda day: self.visits.remove(day))
        graph = StateGraph(MessagesState).add_node("tools", ToolNode([]))
        graph.set_node_defaults(error_handler=error_handler)
        graph.add_sequence([(f"n{number}", node) for number, node in enumerate(nodes)]).add_edge(START, "n0")
        return protect(graph.compile(), contracts=[booking])

    def fail_after(self, node, **options):
        agent = self.protect(node, self.crash, **options)
        with pytest.raises(ConnectionError):
            agent.invoke({"messages": "Come."})
        self.sandbox.settle()
        return agent.last_run.report


@pytest.fixture
def diary():
    with Sandbox() as sandbox:
        yield Diary(sandbox)


def node_of(function):
    def node(state):
        function()

    return node


@pytest.mark.parametrize(
    "given",
    [
        MONDAY,
        "Monday",
        {**MONDAY, "client": object()},
        {"type": "tool_call", "name": "book", "args": MONDAY, "id": "1"},
    ],
    ids=["arguments", "text", "injected", "tool call"],
)
def test_a_nodes_own_call_is_undone_and_returns_what_it_would_without_amends(diary, given):
    results = [diary.book.invoke(given)]
    diary.visits.clear()
    diary.fail_after(node_of(lambda: results.append(diary.book.invoke(given))))
    assert (diary.at_crash, diary.visits, diary.sandbox.incidents()) == (["Monday"], [], [])
    assert results[0] == results[1]


def test_an_async_nodes_own_call_is_undone(diary):
    async def node(state):
        await diary.book.ainvoke(MONDAY)

    with pytest.raises(ConnectionError):
        asyncio.run(diary.protect(node, diary.crash).ainvoke({"messages": "Come."}))
    diary.sandbox.settle()
    assert (diary.at_crash, diary.visits) == (["Monday"], [])


def test_a_node_that_asks_twice_gets_two_effects(diary):
    diary.fail_after(node_of(lambda: [diary.book.invoke(MONDAY) for _ in range(2)]))
    assert (diary.at_crash, diary.visits) == (["Monday"] * 2, [])


def test_a_node_that_runs_again_after_its_interrupt_gets_the_recorded_value(diary):
    results = []
    agent = diary.protect(node_of(lambda: (results.append(diary.book.invoke(MONDAY)), interrupt("Anything else?"))))
    agent = agent.copy({"checkpointer": InMemorySaver()})
    config = {"configurable": {"thread_id": "ann"}}
    agent.invoke({"messages": "Come."}, config)
    agent.invoke(Command(resume="No."), config)
    assert (results, diary.visits) == ([{"id": "Monday"}] * 2, ["Monday"])


def test_a_call_inside_a_decorated_function_is_undone_only_by_that_function(diary):
    @compensable("plan")
    def plan() -> None:
        diary.book.invoke(MONDAY)

    plan.undo(arguments={})(lambda: diary.visits.remove("Monday"))
    report = diary.fail_after(node_of(plan))
    assert ([step.tool_name for step in report.steps], diary.visits) == (["plan"], [])


def test_a_call_in_a_thread_without_the_context_is_left_to_an_operator(diary):
    def node(state, config: RunnableConfig):
        with ThreadPoolExecutor() as pool:
            pool.submit(diary.book.invoke, MONDAY, config).result()

    report = diary.fail_after(node)
    assert [step.tool_name for step in report.open] == ["book.unrecorded"]
    assert (diary.visits, len(diary.sandbox.incidents())) == (["Monday"], 1)


@pytest.mark.parametrize("option", [{"refused_when": "starts_with(output, 'Closed')"}, {"refusal_text": "Closed"}])
def test_a_refusal_is_recognised_in_the_exception_that_carries_an_mcp_error(diary, option):
    diary.book.handle_tool_error = True
    agent = diary.protect(node_of(lambda: diary.book.invoke({"day": "Sunday"})), **option)
    with pytest.raises(RolledBack, match="Closed on Sundays"):
        agent.invoke({"messages": "Come."})
    diary.sandbox.settle()
    assert not diary.sandbox.incidents()


@pytest.mark.parametrize("crashes", [True, False])
def test_a_crash_that_an_error_handler_hides_is_named_in_a_warning(diary, caplog, crashes):
    nodes = [node_of(lambda: diary.book.invoke(MONDAY)), *[diary.crash] * crashes]
    diary.protect(*nodes, error_handler=lambda state: {"messages": [("ai", "Sorry.")]}).invoke({"messages": "Come."})
    assert (diary.visits, "its error_handler" in caplog.text) == (["Monday"], crashes)


def test_the_checkpoints_of_a_job_that_is_given_up_are_no_progress_table():
    savers = pytest.importorskip("langgraph.checkpoint.sqlite")
    statement = []

    @compensable("charge")
    def charge() -> None:
        statement.append("charge")

    charge.undo(idempotency="natural", commutes=True)(lambda: statement.append("refund"))
    graph = StateGraph(MessagesState).add_node("pay", lambda _: charge()).add_edge(START, "pay")
    with Sandbox() as sandbox, savers.SqliteSaver.from_conn_string(":memory:") as saver:
        with workflow("job", retry_within="30m") as job:
            graph.compile(checkpointer=saver).invoke({"messages": []}, {"configurable": {"thread_id": "job"}})
            job.fail("no longer wanted")
        assert (statement, sandbox.incidents()) == (["charge", "refund"], [])
