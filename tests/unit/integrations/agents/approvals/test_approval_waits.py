"""Waiting for the approvals of a paused run, and the corner cases that need no framework."""

import queue
from typing import Annotated

import pytest

from amends.integrations import ApprovalPending, wait_for_approvals, watch_approvals
from amends.integrations.agents.approvals.interrupts import parse_answer
from amends.integrations.tool_loop import protect
from amends.producers import ProducerSettings, workflow
from amends.testing import Sandbox
from amends.tools import NotApproved, Secret, irreversible

WIRE = [("wire", {"cents": 5, "pin": "4711"}, "call_0")]


@pytest.fixture
def box():
    with Sandbox() as sandbox:
        yield sandbox


@pytest.fixture
def wired():
    return []


@pytest.fixture
def wire(wired):
    @irreversible("bank.wire", approval="1h")
    def wire(cents: int, pin: Annotated[str, Secret]) -> None:
        wired.append(cents)

    return wire


def pause(tools, calls=WIRE, **task_options):
    with pytest.raises(ApprovalPending) as raised, tools.task(**task_options) as task:
        task.call_tools(calls)
    return task, raised.value


def test_a_request_shows_no_secret(box, wire):
    task, error = pause(protect([wire]))
    assert task.run.approvals == error.approvals == wait_for_approvals(error.workflow_id, within=0)
    assert (task.run.approvals[0].arguments["cents"], "4711" in repr(task.run.approvals)) == (5, False)


def test_the_stored_state_is_enough_to_wait(box, wire):
    task, _ = pause(protect([wire]), thread="chat")
    box.decide(box.incidents()[0], "approve")
    assert wait_for_approvals(protect([wire]).task(resume=task.state).run.workflow_id)[0].state == "approved"


def test_a_call_that_the_resumed_loop_leaves_out_is_withdrawn(box, wire, wired):
    tools = protect([wire])
    task, _ = pause(tools)
    with tools.task(resume=task.state) as task:
        task.call_tools([])
        assert box.incidents() == []
        task.pause("a question")
    assert (wait_for_approvals(task.run.workflow_id), wired) == ((), [])


def test_a_decline_does_not_extend_to_a_later_call_with_the_same_id(box, wire, wired):
    tools = protect([wire])
    task, _ = pause(tools)
    with pytest.raises(ApprovalPending), tools.task(resume=task.state) as task:  # noqa: PT012
        task.run.decline("call_0")
        assert "declined" in task.call_tools(WIRE)[0].text
        task.call_tools(WIRE)
    box.decide(box.incidents()[0], "approve")
    with tools.task(resume=task.state) as task:
        task.finish(task.call_tools(WIRE))
    assert wired == [5]


def test_a_loop_that_swallows_the_error_cannot_succeed(box, wire):
    with pytest.raises(ApprovalPending), protect([wire]).task() as task:  # noqa: PT012
        with pytest.raises(ApprovalPending):
            task.call_tools(WIRE)
        task.finish("Paid.")
    assert (task.run.paused, box.phase(task.run.workflow_id)) == (True, "RUNNING")


def test_a_request_of_a_plain_workflow_is_found(wire):
    with Sandbox(settings=ProducerSettings(approval_within_ms=1)), workflow("plain") as wf:
        with pytest.raises(NotApproved):
            wire(5, "4711")
        wf.leave_open("1h")
        assert [request.state for request in wait_for_approvals("plain", within=0)] == ["pending"]


def test_a_cancelled_watch_does_not_call_back(box, wire):
    (_, error), called = pause(protect([wire])), queue.Queue()
    watch_approvals(error.workflow_id, lambda _: called.put("cancelled"))()
    watch_approvals(error.workflow_id, lambda _: called.put("kept"))
    box.decide(box.incidents()[0], "reject")
    assert (called.get(timeout=60), called.empty()) == ("kept", True)


def test_bad_input_is_refused(box):
    async def callback(requests): ...

    with pytest.raises(LookupError, match="no workflow 'typo'"):
        wait_for_approvals("typo")
    with pytest.raises(TypeError, match="wait_for_approvals_async"):
        watch_approvals("typo", callback)


@pytest.mark.parametrize(
    ("answer", "meaning"),
    [(" Yes", True), ({"type": "approve"}, True), (False, False), ("no", False), ("not yet", None), (1, None)],
)
def test_only_a_clear_answer_counts(answer, meaning):
    assert parse_answer(answer) is meaning
