"""A turn pays and is interrupted, its checkpoint shows that payment, and the next message's model pays again."""

from contextlib import suppress
from uuid import uuid4

import pytest

pytest.importorskip("langchain")

from langchain.agents import create_agent
from langchain.agents.middleware import HumanInTheLoopMiddleware
from langchain_core.language_models import GenericFakeChatModel
from langchain_core.messages import AIMessage
from langgraph.checkpoint.memory import InMemorySaver
from langgraph.graph import START, MessagesState, StateGraph
from langgraph.prebuilt import ToolNode, tools_condition
from langgraph.types import Command, interrupt

from amends.integrations import answering
from amends.integrations.langchain import protect
from amends.producers import undo
from amends.testing import Sandbox
from amends.tools import KEY, StillThere, Undone, compensable, contract

APPROVE = Command(resume={"decisions": [{"type": "approve"}]})


class Model(GenericFakeChatModel):
    def bind_tools(self, tools, **options):
        return self


class Shop:
    def __init__(self, *middleware):
        self.records = {}
        self.model = Model(messages=iter(()))
        pay, ship = self.declare("pay"), self.declare("ship")

        def order() -> None:
            """Pay, ask and ship."""
            pay()
            interrupt("Ship it?")
            ship()

        agent = create_agent(self.model, [pay, ship, order], checkpointer=InMemorySaver(), middleware=middleware)
        self.agent = protect(agent, contracts=[contract("order", effect="none")], chat="keep", undo_for="1h")

    def declare(self, name):
        def store(key: str = KEY) -> str:
            """Store a record."""
            self.records[key] = name
            return key

        store.__name__ = name
        tool = compensable(name)(store)
        tool.undo(arguments={"id": "output"}, idempotency="natural")(lambda id: self.records.pop(id, None))
        tool.verify(lambda id: StillThere() if id in self.records else Undone())
        return tool

    def send(self, message, *calls, input=None, fails=False):
        def reply():
            for names in calls:
                yield AIMessage("", tool_calls=[{"name": it, "args": {}, "id": uuid4().hex} for it in names.split()])
            if fails:
                raise ConnectionError
            yield AIMessage("Done.")

        self.model.messages = reply()
        with suppress(ConnectionError), answering(message) as turn:
            self.agent.invoke(input or {"messages": message}, {"configurable": {"thread_id": "ada"}}, durability="sync")
        return turn

    @property
    def books(self):
        return sorted(self.records.values())


@pytest.fixture(autouse=True)
def sandbox():
    with Sandbox() as opened:
        yield opened
        opened.advance("2h")
        assert opened.incidents() == []


@pytest.fixture
def shop():
    shop = Shop()
    shop.send("first", "pay", fails=True)
    return shop


def test_undo_of_a_retyped_message_takes_back_only_its_own_calls_and_says_so(shop):
    shop.send("again", "ship")
    undone = undo("again", thread="ada")
    assert (undone.text(), shop.books) == ("Undone: ship.", ["pay"])
    assert (undo("first", thread="ada").text(), shop.books) == ("Undone: pay.", [])


def test_a_retry_gets_the_result_of_a_call_that_the_checkpoint_shows(shop):
    shop.send("first", "pay", "ship")
    assert shop.books == ["pay", "ship"]
    assert (undo("first", thread="ada").is_undone, shop.books) == (True, [])


def test_a_late_retry_is_questioned_about_a_later_turns_call_that_the_checkpoint_shows(shop):
    shop.send("Go on.", "ship")
    assert ("was not repeated" in shop.send("first", "ship").notice, shop.books) == (True, ["pay", "ship"])


def test_a_new_message_makes_a_payment_of_its_own(shop):
    assert (shop.send("another", "pay").notice, shop.books) == ("", ["pay", "pay"])
    assert (undo("another", thread="ada").is_undone, shop.books) == (True, ["pay"])


def test_a_second_interruption_does_not_deny_the_payment(shop):
    assert [each.kind for each in shop.send("first", "pay", fails=True).notice_items] == ["not_repeated"]


def test_a_second_order_makes_each_of_its_calls():
    shop = Shop()
    shop.send("first", "pay", "ship", fails=True)
    shop.send("another", "pay", "ship")
    assert shop.books == ["pay", "pay", "ship", "ship"]


def test_so_does_a_retry_of_the_new_message(shop):
    shop.send("another", fails=True)
    shop.send("another", "pay")
    assert shop.books == ["pay", "pay"]


def test_a_new_message_runs_the_whole_of_a_tool_that_pauses():
    shop = Shop()
    for message in ("first", "another"):
        shop.send(message, "order")
        shop.send(f"yes to {message}", input=Command(resume="yes"), fails=message == "first")
    assert shop.books == ["pay", "pay", "ship", "ship"]


def test_a_new_message_pays_if_the_first_payment_has_been_refunded(shop):
    shop.records.clear()
    assert (shop.send("again", "pay").notice, shop.books) == ("", ["pay"])


def test_an_equal_call_is_new_work_once_the_user_has_had_an_answer(shop):
    shop.send("Hello?")
    assert (shop.send("another", "pay").notice, shop.books) == ("", ["pay", "pay"])


def test_a_second_payment_needs_only_one_approval():
    shop = Shop(HumanInTheLoopMiddleware({"pay": True}))
    shop.send("first", "pay")
    shop.send("yes 1", input=APPROVE, fails=True)
    shop.send("another", "pay")
    shop.send("yes 2", input=APPROVE)
    assert shop.books == ["pay", "pay"]


def test_a_node_that_runs_again_after_its_pause_makes_its_call_once():
    shop = Shop()

    def ask() -> str:
        """Ask the user."""
        return interrupt("Are you sure?")

    graph = StateGraph(MessagesState).add_node("tools", ToolNode([shop.declare("wire"), ask]))
    graph.add_node("model", lambda state: {"messages": next(shop.model.messages)})
    graph.add_edge(START, "model").add_conditional_edges("model", tools_condition).add_edge("tools", "model")
    shop.agent = protect(graph.compile(InMemorySaver()), contracts=[contract("ask", effect="none")], chat="keep")
    shop.send("first", "wire", fails=True)
    shop.send("again", "wire ask")
    shop.send("yes", input=Command(resume="yes"))
    assert shop.books == ["wire", "wire"]
