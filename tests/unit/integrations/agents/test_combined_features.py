"""Where open tasks, approvals, sub-agents, reused call ids and cancellations meet."""

import asyncio
from contextlib import suppress

import pytest
from tests.support.fake_framework import Agent, Ask, FakeAdapter

from amends.integrations import ApprovalPending, EarlierTaskOpen, RolledBack
from amends.integrations.agents import ToolCall
from amends.integrations.agents.state.context import RunContext
from amends.integrations.tool_loop import protect
from amends.producers import ProducerSettings, look_up
from amends.schemas.commands import Phase
from amends.testing import AgentKilled, Sandbox
from amends.tools import AmendsError, contract


class SoldOutError(Exception):
    pass


class Desk:
    """Holds seats and takes payments, which need an approval."""

    def __init__(self, undo=None, **options):
        self.seats, self.paid = [], []
        holds = contract("hold", effect="compensable", refused_by=(SoldOutError,), **options)
        self.contracts = [
            holds,
            contract("pay", effect="irreversible", approval="1h"),
            contract("delegate", effect="none"),
        ]

        @holds.undo(arguments={"seat": "input.seat"}, **undo or {})
        def release(seat: str) -> None:
            self.seats[:] = [each for each in self.seats if each != seat]

    def hold(self, seat: str) -> dict:
        if seat == "taken":
            raise SoldOutError
        self.seats.append(seat)
        return {"ticket": len(self.seats)}

    def give_back(self, seat: str) -> None:
        self.seats.remove(seat)

    def pay(self, cents: int) -> None:
        self.paid.append(cents)

    def protect(self, *more, **options):
        """Return a loop whose `delegate` tool runs a sub-agent, which makes the calls in `job`."""

        def delegate(job: list, fails: bool = False) -> list:
            messages = self.build_sub_agent(tools).invoke(*(Ask(*each) for each in job), *[crash] * fails)
            return [each.content for each in messages[:-1]]

        functions = [self.hold, self.give_back, self.pay, *(more or [delegate])]
        tools = protect(functions, contracts=self.contracts, keep_open=lambda end: end.text.endswith("?"), **options)
        return tools

    def build_sub_agent(self, tools, *more):
        agent = Agent()
        agent.tools = {each.__name__: each for each in (self.hold, self.give_back, self.pay, *more)}
        agent.protection = tools.protection.for_child()
        agent.protection._adapter = FakeAdapter()
        return agent


def crash():
    raise OSError("the provider is down")


@pytest.fixture
def box():
    with Sandbox() as sandbox:
        yield sandbox


@pytest.fixture
def desk(box):
    return Desk()


def hold(seat, id="call_0"):
    return "hold", {"seat": seat}, id


def delegating(*job, **more):
    return "delegate", {"job": list(job), **more}, "call_0"


def answer(tools, text, *responses, after=None, resume=None):
    with tools.task(thread="chat", previous=after and after.state, resume=resume and resume.state) as task:
        task.results = [result for calls in responses or [[]] for result in task.call_tools(calls)]
        task.finish(text)
    return task


def wait_for_operator(tools, calls):
    with pytest.raises(ApprovalPending), tools.task(thread="chat") as task:
        task.call_tools(calls)
    return task


# --- the verdict over several turns -----------------------------------------------------------------------------------


@pytest.mark.parametrize("before", [[], [[hold("1A"), hold("1B", "call_1")]]], ids=["new ids", "reused ids"])
def test_calls_of_one_response_do_not_recover_each_other_in_a_later_turn(desk, before):
    tools = desk.protect()
    first = answer(tools, "Another seat?", *before, [hold("taken"), hold("2A", "call_1")])
    with pytest.raises(RolledBack, match="hold failed"):
        answer(tools, "Goodbye.", after=first)
    assert desk.seats == []


def test_a_later_response_still_recovers_a_failure_in_a_later_turn(desk):
    tools = desk.protect()
    answer(tools, "Goodbye.", after=answer(tools, "More?", [hold("taken")], [hold("2A")]))
    assert desk.seats == ["2A"]


def refuse_first_class(contract, arguments):
    return "first class is not allowed" if arguments.get("seat") == "1A" else None


def test_a_call_that_a_check_has_rejected_is_still_a_failure_in_later_turns(desk):
    tools = desk.protect(preflight=refuse_first_class)
    first = answer(tools, "Another seat?", [hold("2A")], [hold("1A")])
    with pytest.raises(RolledBack, match="hold failed"):
        answer(tools, "Goodbye.", after=answer(tools, "Sure?", after=first))
    assert desk.seats == []


def test_a_later_turn_recovers_a_call_that_a_check_has_rejected(desk):
    tools = desk.protect(preflight=refuse_first_class)
    first = answer(tools, "Another seat?", [hold("1A")])
    answer(tools, "Goodbye.", after=answer(tools, "More?", [hold("2A")], after=first))
    assert desk.seats == ["2A"]


@pytest.mark.parametrize("id", ["call_0", "call_1"])
def test_a_call_that_arrives_after_the_end_of_a_turn_leaves_the_task_paused(desk, box, id):
    first = answer(desk.protect(preflight=refuse_first_class), "More?", [hold("2A")])
    with suppress(AmendsError):
        first.run.call(ToolCall("hold", {"seat": "1A"}, id, turn="late"), lambda arguments: desk.hold(**arguments))
    box.advance("1h")
    assert (desk.seats, bool(look_up(first.run.workflow_id).pause_reason)) == (["2A"], True)


# --- approvals --------------------------------------------------------------------------------------------------------


@pytest.fixture
def checkpoints(monkeypatch):
    """Treat each sub-agent as one that a resume continues, which only LangGraph can do."""
    monkeypatch.setattr(RunContext, "would_restart", False)


def test_the_next_task_is_told_that_a_paused_task_is_in_effect(desk):
    tools = desk.protect()
    paused = wait_for_operator(tools, [hold("1A"), ("pay", {"cents": 5}, "call_1")])
    assert "were not undone, so do not repeat them" in answer(tools, "Not yet.", after=paused).run.note
    assert desk.seats == ["1A"]


def test_a_paused_task_is_mentioned_although_the_conversation_names_an_older_one(desk):
    tools = desk.protect()
    greeting = answer(tools, "Hello.")
    wait_for_operator(tools, [hold("1A"), ("pay", {"cents": 5}, "call_1")])
    assert "were not undone, so do not repeat them" in answer(tools, "Not yet.", after=greeting).run.note


def test_a_sub_agent_cannot_repeat_a_call_of_the_paused_task(desk):
    tools = desk.protect()
    paused = wait_for_operator(tools, [hold("1A"), ("pay", {"cents": 5}, "call_1")])
    with pytest.raises(EarlierTaskOpen, match="would revert both"):
        answer(tools, "Held.", [delegating(hold("1A"))], after=paused)
    assert desk.seats == ["1A"]


def test_a_sub_agent_whose_call_was_approved_is_left_alone_by_the_next_message(desk, box, checkpoints):
    tools, calls = desk.protect(), [delegating(hold("1A"), ("pay", {"cents": 5}, "call_1"))]
    paused = wait_for_operator(tools, calls)
    box.decide(box.incidents()[0], "approve")
    kept = answer(tools, "More?", calls, resume=paused)
    with tools.task(previous=kept.state) as last:
        assert last.run.approvals == ()
        last.finish("Goodbye.")
    box.advance("2d")
    assert (desk.seats, desk.paid, box.phase(last.run.workflow_id)) == (["1A"], [5], Phase.SUCCEEDED)


def test_a_sub_agent_whose_call_was_approved_is_left_alone_after_a_crash(desk, box, checkpoints):
    tools, calls = desk.protect(), [delegating(hold("1A"), ("pay", {"cents": 5}, "call_1"))]
    paused = wait_for_operator(tools, calls)
    box.decide(box.incidents()[0], "approve")
    killed = tools.task(resume=paused.state).__enter__()
    killed.call_tools(calls)
    with suppress(AgentKilled):
        box.runtime._strike(None, "the worker was killed")
    last = answer(tools, "Goodbye.", resume=killed)
    assert (desk.seats, desk.paid, box.phase(last.run.workflow_id)) == (["1A"], [5], Phase.SUCCEEDED)


@pytest.mark.parametrize("id", ["call_0", "call_1"])
def test_another_call_does_not_end_the_wait_for_an_approval(desk, box, id):
    with pytest.raises(ApprovalPending), desk.protect().task() as task:  # noqa: PT012
        with suppress(ApprovalPending):
            task.call_tools([("pay", {"cents": 5}, "call_0")])
        task.call_tools([hold("1A", id)])
        task.finish("Paid.")
    assert (desk.paid, box.phase(task.run.workflow_id)) == ([], Phase.RUNNING)


# --- sub-agents -------------------------------------------------------------------------------------------------------


@pytest.mark.parametrize("is_same_task", [True, False])
def test_the_rollback_of_a_cancelled_sub_agent_does_not_revert_a_later_call(desk, box, is_same_task):
    async def delegate() -> None:
        async def hang() -> None:
            running.cancel()
            await asyncio.Event().wait()

        running = asyncio.create_task(desk.build_sub_agent(tools, hang).ainvoke(Ask(*hold("1A")), Ask("hang")))
        await asyncio.wait([running])

    desk.contracts.append(contract("hang", effect="none"))
    tools = desk.protect(delegate)
    task = answer(tools, "Done.", [("delegate", {}, "call_0")], [hold("1A")] * is_same_task)
    if not is_same_task:
        task = answer(tools, "Done.", [hold("1A")], after=task)
    box.advance("1h")
    assert (desk.seats, box.phase(task.run.workflow_id)) == (["1A"], Phase.SUCCEEDED)


@pytest.mark.parametrize(
    ("first", "second"),
    [(delegating(hold("1A")),) * 2, (delegating(hold("1A")), hold("1A")), (hold("1A"), delegating(hold("1A")))],
    ids=["two sub-agents", "sub-agent first", "parent first"],
)
def test_a_call_that_another_agent_of_the_task_has_made_is_a_repeat(desk, first, second):
    task = answer(desk.protect(), "Done.", [first], [second])
    assert (desk.seats, '"ticket": 1' in task.results[1].text.replace("\\", "")) == (["1A"], True)


def test_a_sub_agents_call_is_a_repeat_in_a_later_turn(desk):
    tools, calls = desk.protect(), [delegating(hold("1A"))]
    last = answer(tools, "Done.", calls, after=answer(tools, "More?", calls))
    assert (desk.seats, "has already succeeded" in last.results[0].text) == (["1A"], True)


def test_the_failure_of_a_sub_agent_that_repeated_a_call_leaves_that_call(desk):
    answer(desk.protect(), "Done.", [delegating(hold("1A"))], [delegating(hold("1A"), fails=True)])
    assert desk.seats == ["1A"]


def test_the_call_of_a_sub_agent_that_was_rolled_back_is_made_again(desk):
    answer(desk.protect(), "Done.", [delegating(hold("1A"), fails=True)], [delegating(hold("1A"))])
    assert desk.seats == ["1A"]


def test_sub_agents_repeat_a_call_whose_contract_allows_duplicates(box):
    desk = Desk(duplicates="allow")
    answer(desk.protect(), "Done.", *[[delegating(hold("1A"))]] * 2)
    assert desk.seats == ["1A", "1A"]


def test_a_call_that_the_model_has_taken_back_is_made_again_by_another_sub_agent(box):
    desk = Desk(undo={"agent_tool": "give_back"})
    holding, giving_back = [delegating(hold("1A"))], [("give_back", {"seat": "1A"}, "call_0")]
    answer(desk.protect(), "Done.", holding, holding, giving_back, holding)
    assert desk.seats == ["1A"]


# --- observe mode -----------------------------------------------------------------------------------------------------


@pytest.mark.parametrize("ending", [crash, None], ids=["failed", "paused"])
def test_an_observed_model_is_not_told_of_a_rollback(ending):
    with Sandbox(settings=ProducerSettings(mode="observe")) as box:
        desk = Desk()
        tools = desk.protect()
        with suppress(OSError), tools.task(thread="chat") as first:
            first.call_tools([hold("1A")])
            (ending or first.pause)()
        box.advance("1s")
        assert (answer(tools, "Done.", after=first).note, desk.seats) == ("", ["1A"])
