"""The same work is tried twice, in each way that amends knows. The office's books must be the same in all of them."""

import uuid
from collections import Counter
from contextlib import suppress
from typing import Annotated, NamedTuple

import pytest
from tests.support.fake_framework import Agent, Ask, FakeAdapter

from amends.integrations import answering
from amends.integrations.tool_loop import protect
from amends.producers import workflow
from amends.testing import AgentKilled, Sandbox
from amends.tools import (
    KEY,
    Absent,
    OutcomeUnknown,
    Present,
    Rejected,
    Secret,
    Step,
    compensable,
    contract,
    irreversible,
    reversible,
)


class Office:
    def __init__(self):
        self.ids = {}  # by key
        self.records = {"R-5550000": "attic"}  # by id
        self.values = {"budget": 100, "sign": "free", "gate": "open"}

        @compensable("reserve", resources=["input.room"])
        def reserve(room: str, hours: int = 1, topic: str = "", key: str = KEY) -> dict:
            return self.add(key, room)

        @compensable("order", resources=["input.dishes"])
        def order(dishes: list[str], key: str = KEY) -> dict:
            return self.add(key, "lunch")

        @compensable("subscribe", resources=["input.paper"])
        def subscribe(paper: str, token: Annotated[str, Secret], key: str = KEY) -> dict:
            return self.add(key, paper)

        @compensable("redeem", resources=["input.basket"])
        def redeem(basket: str, voucher_token: Annotated[str, Secret], cents: int = 0, key: str = KEY) -> dict:
            return self.add(key, basket)

        @irreversible("donate", resources=["input.charity"], destroys_data=False)
        def donate(charity: str, topic: str = "", key: str = KEY) -> dict:
            return self.add(key, charity)

        @irreversible("release", destroys_data=False, pivot=False)
        def release(id: str, key: str = KEY) -> None:
            self.records.pop(id, None)

        @reversible("spend", resources=["input.name"])
        def spend(name: str, amount: int) -> dict:
            self.values[name] -= amount
            return {"left": self.values[name]}

        @reversible("put", resources=["input.name"])
        def put(name: str, value: str) -> None:
            self.values[name] = value

        self.declare_handlers(reserve, (order, subscribe, redeem), donate, spend, put)
        self.redeem = redeem
        gate = [self.declare_gate("close", "closed", "open"), self.declare_gate("reopen", "open", "closed")]
        self.tools = {each.__name__: each for each in (reserve, order, subscribe, donate, release, spend, put, *gate)}

    def declare_handlers(self, reserve, purchases, donate, spend, put):
        def find(step: Step):
            return Present({"id": self.ids[step.key]}, evidence=step.key) if step.key in self.ids else Absent()

        def remove(id: str, key: str = KEY) -> None:
            self.records.pop(id, None)

        def read(name: str):
            return self.values[name]

        def restore(name: str, value) -> None:
            self.values[name] = value

        for tool in (reserve, *purchases, donate):
            tool.probe(find)
        reserve.undo(arguments={"id": "output.id"}, agent_tool="release")(remove)
        for tool in purchases:
            tool.undo(arguments={"id": "output.id"})(remove)
        for tool, writes in ((spend, "output.left"), (put, "input.value")):
            tool.capture(writes=writes)(read)
            tool.restore(arguments={"name": "input.name", "value": "captured"})(restore)

    def declare_gate(self, verb, after, before):
        def move(name: str) -> None:
            self.values[name] = after

        move.__name__ = verb
        tool = compensable(verb, idempotency="natural", resources=["input.name"])(move)

        @tool.undo(arguments={"name": "input.name"}, idempotency="natural", commutes=True)
        def move_back(name: str) -> None:
            self.values[name] = before

        return tool

    def add(self, key, what):
        if key not in self.ids:
            self.ids[key] = f"R-555{len(self.ids) + 1:04}"
            self.records[self.ids[key]] = what
        return {"id": self.ids[key]}

    def read(self, name):
        return self.values.get(name, Counter(self.records.values())[name])

    def run_code(self, calls):
        for name, arguments in calls:
            with suppress(TimeoutError):
                self.tools[name](**arguments)

    def protect(self, *more):
        return protect([*self.tools.values(), *more], contracts=[contract("delegate", effect="none")], chat="keep")


def ask(task, calls):
    for name, arguments in calls:
        task.call_tools([(name, arguments, uuid.uuid4().hex)])


# --- the ways ---------------------------------------------------------------------------------------------------------


def one_task(office, sandbox, first, second):
    with office.protect().task(thread="chat") as task:
        ask(task, first + second)
        task.finish("Done.")


def resumed_task(office, sandbox, first, second):
    tools = office.protect()
    with tools.task(thread="chat") as task:
        ask(task, first)
        task.pause()
    with tools.task(thread="chat", resume=task.state) as task:
        ask(task, second)
        task.finish("Done.")


def sub_agents(office, sandbox, first, second):
    def delegate(number: int) -> None:
        agent = Agent()
        agent.tools = office.tools
        agent.protection = tools.protection.for_child()
        agent.protection._adapter = FakeAdapter()
        agent.invoke(*(Ask(name, arguments, id=uuid.uuid4().hex) for name, arguments in (first, second)[number]))

    tools = office.protect(delegate)
    with tools.task(thread="chat") as task:
        ask(task, [("delegate", {"number": 0}), ("delegate", {"number": 1})])
        task.finish("Done.")
    return task


def chat_retry(office, sandbox, first, second, message="first"):
    tools = office.protect()
    with suppress(ConnectionError), answering("first"), tools.task(thread="chat") as task:
        ask(task, first)
        raise ConnectionError
    with answering(message), tools.task(thread="chat") as task:
        ask(task, second)
        task.finish("Done.")


def chat_retyped(office, sandbox, first, second):
    chat_retry(office, sandbox, first, second, "second")


def job(office, sandbox, first, second):
    with suppress(ConnectionError), workflow("job", retry_within="30m"):
        office.run_code(first)
        raise ConnectionError
    with suppress(Rejected), workflow("job", retry_within="30m"):
        return office.run_code(second)
    sandbox.advance("2m")
    with workflow("job", retry_within="30m"):
        return office.run_code(second)


def resumed_workflow(office, sandbox, first, second):
    with workflow("flow") as opened:
        office.run_code(first)
        opened.pause("30m")
    with workflow("flow", on_existing="resume_only"):
        office.run_code(second)


WAYS = (one_task, resumed_task, sub_agents, chat_retry, chat_retyped, job, resumed_workflow)

# --- the situations ---------------------------------------------------------------------------------------------------


class Situation(NamedTuple):
    first: list
    second: list
    name: str
    expected: object
    exceptions: tuple = ()  # each has ways, what they leave in the books, and their incidents
    is_answer_lost: bool = False


def call(name, /, **arguments):
    return name, arguments


HALL = call("reserve", room="hall")
REWORDED = call("reserve", room="hall", topic="party")
LOFT = call("reserve", room="loft")
SPEND = call("spend", name="budget", amount=10)
BUSY = call("put", name="sign", value="busy")
CLOSE = call("close", name="gate")
GIFT = call("donate", charity="zoo")
OTHER_RELEASE = call("release", id="R-5550000")

MEANT = (one_task, resumed_task), 2, []  # the model has seen the first result
REPORTED = (resumed_workflow,), 2, ["duplicate_effect"]  # it may continue from a checkpoint, so it questions nothing
ABANDONED = (sub_agents, chat_retry, chat_retyped), 1, ["abandoned_call"]  # an interrupted call cannot be undone

SITUATIONS = {
    "equal": Situation([HALL], [HALL], "hall", 1),
    "in another order": Situation([HALL, LOFT], [LOFT, HALL], "hall", 1),
    "with a default spelt out": Situation([HALL], [call("reserve", room="hall", hours=1)], "hall", 1),
    "reworded": Situation([HALL], [REWORDED], "hall", 1, (MEANT, REPORTED)),
    "with a reordered list": Situation(
        [call("order", dishes=["soup", "pie"])], [call("order", dishes=["pie", "soup"])], "lunch", 1, (MEANT, REPORTED)
    ),
    "with an overlapping list": Situation(
        [call("order", dishes=["soup", "pie"])], [call("order", dishes=["soup", "tea"])], "lunch", 2
    ),
    "with a renewed token": Situation(
        [call("subscribe", paper="daily", token="old")],
        [call("subscribe", paper="daily", token="new")],
        "daily",
        1,
        (MEANT,),
    ),
    "rebooking": Situation([OTHER_RELEASE, HALL], [OTHER_RELEASE, HALL], "hall", 1),
    "after cancelling another": Situation([HALL, OTHER_RELEASE], [HALL], "hall", 1),
    # In these three, a resumed workflow is still replaying its first try.
    "after cancelling it": Situation(
        [HALL, call("release", id="R-5550001")], [HALL], "hall", 1, (((resumed_workflow,), 0, []),)
    ),
    "after an overwrite": Situation(
        [BUSY, call("put", name="sign", value="away")], [BUSY], "sign", "busy", (((resumed_workflow,), "away", []),)
    ),
    "after its opposite": Situation(
        [CLOSE, call("reopen", name="gate")], [CLOSE], "gate", "closed", (((resumed_workflow,), "open", []),)
    ),
    "debit": Situation([SPEND], [SPEND], "budget", 90),
    "debit before another write": Situation([SPEND, BUSY], [SPEND], "budget", 90),
    "unanswered": Situation([HALL], [HALL], "hall", 1, is_answer_lost=True),
    "unanswered and reworded": Situation([HALL], [REWORDED], "hall", 1, (REPORTED,), is_answer_lost=True),
    "irreversible and unanswered": Situation([GIFT], [GIFT], "zoo", 1, (ABANDONED,), is_answer_lost=True),
}


@pytest.fixture
def sandbox():
    with Sandbox() as opened:
        yield opened


@pytest.mark.parametrize("way", WAYS)
@pytest.mark.parametrize("situation", SITUATIONS.values(), ids=SITUATIONS)
def test_a_second_try(sandbox, situation, way):
    office = Office()
    if situation.is_answer_lost:
        sandbox.lose_answer(office.tools[situation.first[0][0]])
    way(office, sandbox, situation.first, situation.second)
    sandbox.advance("15m")
    expected = next((rest for ways, *rest in situation.exceptions if way in ways), [situation.expected, []])
    assert [office.read(situation.name), sorted({each.kind for each in sandbox.incidents()})] == expected


@pytest.mark.parametrize("has_ids", [False, True])
@pytest.mark.parametrize("lease", [None, "30s", "31s"])
def test_a_resumed_workflows_similar_call_is_reported_unless_it_has_its_own_id(sandbox, lease, has_ids):
    office = Office()
    with workflow("flow") as opened:
        office.redeem.options(call_id="deposit" if has_ids else None)("basket", "gift", 10)
        opened.leave_open(lease) if lease else opened.pause("approval")
    with workflow("flow", on_existing="resume_only"):
        office.redeem.options(call_id="rest" if has_ids else None)("basket", "gift", 90)
    reports = [(each.kind, "one call_id" in each.detail) for each in sandbox.incidents()]
    assert (office.read("basket"), reports) == (2, [] if has_ids else [("duplicate_effect", True)])


@pytest.mark.parametrize(
    ("before", "after", "with_resources", "without"),
    [
        ([(7, "2027-01-09 12:03")], [(7, "2027-01-09 12:10")], 1, 1),
        ([(7, "09.01.2027 12:03")], [(7, "09.01.2027 12:10")], 1, 1),
        ([(7, "Monday")], [(7, "Monday"), (7, "Tuesday")], 0, 0),
        ([(7, "Monday")], [(8, "Monday"), (9, "Monday")], 0, 1),
        ([(7, "Monday"), (8, "Monday")], [(7, "Tuesday"), (8, "Tuesday")], 2, 1),
        ([(7, "Monday")], [(7, "full")], 0, 0),
        ([(7, "full")], [(7, "Monday")], 0, 0),
        ([(7, "Monday")], [(7, "full"), (7, "Tuesday")], 1, 1),
    ],
)
@pytest.mark.parametrize("resources", [("input.order",), ()])
def test_which_calls_after_a_pause_are_reported(sandbox, resources, before, after, with_resources, without):
    @compensable("book", resources=resources, refused_by=(ValueError,))
    def book(order: int, slot: str) -> None:
        if slot == "full":
            raise ValueError(slot)

    book.undo(idempotency="natural", commutes=True)(lambda: None)
    for calls in (before, after):
        with workflow("flow", on_existing="resume") as opened:
            for arguments in calls:
                with suppress(ValueError):
                    book(*arguments)
            if calls is before:
                opened.pause("approval")
    expected = with_resources if resources else without
    assert [each.kind for each in sandbox.incidents()] == ["duplicate_effect"] * expected


def test_that_call_is_reported_after_a_crash(sandbox):
    office = Office()
    with suppress(AgentKilled), workflow("flow"):
        office.redeem("basket", "gift", 10)
        sandbox.kill_in(office.tools["reserve"])
        office.run_code([HALL])
    with workflow("flow", on_existing="resume_only"):
        office.redeem("basket", "gift", 90)
        office.run_code([HALL])
    sandbox.advance("15m")
    assert (office.read("basket"), [each.kind for each in sandbox.incidents()]) == (2, ["duplicate_effect"])


@pytest.mark.parametrize("is_card", [False, True])
def test_the_service_decides_whether_another_token_after_a_resume_is_the_same_request(sandbox, is_card):
    requests = {}

    @compensable("pay", resources=["input.order"], key_ttl="24h", refused_by=(ValueError,))
    def pay(order: str, token: Annotated[str, Secret], key: str = KEY) -> str:
        if token == "expired":
            raise ValueError("this token has expired")
        body = (order, token) if is_card else order  # An access token is a header.
        if requests.setdefault(key, body) != body:
            raise ValueError("this key was used with other parameters")
        return key

    pay.undo(arguments={"id": "output"}, key_ttl="24h")(lambda id, key=KEY: requests.pop(id) and None)
    with workflow("flow") as opened:
        first = pay("A-1", "morning")
        opened.pause("30m")
    with workflow("flow", on_existing="resume_only"):
        with pytest.raises(ValueError, match="expired"):
            pay("A-1", "expired")
        if is_card:
            with pytest.raises(ValueError, match="other parameters"):
                pay("A-1", "evening")
        else:
            assert pay("A-1", "evening") == first
    sandbox.advance("15m")
    assert (list(requests), sandbox.incidents()) == ([first], [])


def test_that_call_is_reported_once_a_resumed_workflow_has_shown_that_it_runs_from_the_top(sandbox):
    office = Office()
    for cents in (10, 90):
        with workflow("flow", on_existing="resume") as opened:
            office.run_code([LOFT])
            office.redeem("basket", "gift", cents)
            if cents == 10:
                opened.pause("30m")
    assert [each.kind for each in sandbox.incidents()] == ["duplicate_effect"]


def test_another_voucher_after_a_resume_is_refused_until_the_workflow_has_shown_that_it_runs_from_the_top(sandbox):
    office = Office()
    with workflow("flow") as opened:
        office.run_code([HALL])
        first = office.redeem("basket", "old", 10)
        opened.pause("30m")
    with workflow("flow", on_existing="resume_only") as opened:
        with pytest.raises(OutcomeUnknown, match="with another secret"):
            office.redeem("basket", "new", 10)
        opened.pause("30m")
    with workflow("flow", on_existing="resume_only"):
        office.run_code([HALL])
        assert office.redeem("basket", "new", 10) == first


def test_one_question_stands_for_all_similar_calls_and_no_notice_denies_the_call(sandbox):
    office = Office()
    earlier = [call("reserve", room="hall", hours=each) for each in (1, 2, 3)]
    task = sub_agents(office, sandbox, earlier, [REWORDED, REWORDED])
    assert (office.read("hall"), task.run.notice or "") == (4, "")


@pytest.mark.parametrize("way", [sub_agents, chat_retry, chat_retyped])
def test_a_questioned_model_may_insist(sandbox, way):
    office = Office()
    way(office, sandbox, [HALL], [REWORDED, REWORDED])
    assert (office.read("hall"), sandbox.incidents()) == (2, [])


@pytest.mark.parametrize("way", WAYS)
def test_a_call_whose_request_was_lost_is_made_by_the_second_try(sandbox, way):
    office = Office()
    sandbox.lose_request(office.tools["reserve"])
    way(office, sandbox, [HALL], [HALL])
    sandbox.advance("15m")
    assert (office.read("hall"), sandbox.incidents()) == (1, [])
