"""The rules about earlier responses and tasks that no scripted framework can reach."""

import asyncio
import threading
import time
from contextlib import suppress

import pytest

from amends.integrations import answering
from amends.integrations.agents import Adapter, EarlierTaskOpen, Protection, ToolCall
from amends.integrations.agents.base.identity import find_id_form
from amends.producers import workflow
from amends.schemas.rules.threads import name_thread
from amends.testing import Sandbox
from amends.tools import Rejected, compensable

MEMBERS = []


@compensable("grant")
def grant(who: str) -> str:
    MEMBERS.append(who)
    return who


@grant.undo(arguments={"who": "output"})
def revoke(who: str) -> None:
    MEMBERS.remove(who)


@pytest.fixture
def sandbox():
    MEMBERS.clear()
    with Sandbox() as opened:
        yield opened


def protection(**options):
    return Protection(Adapter(), {"grant": grant}, options)


def stop_after_a_grant(agent):
    with suppress(GeneratorExit), agent.run(thread="chat", task="1") as run:
        run.call(ToolCall("grant", {"who": "Ada"}, "call_0"), lambda arguments: grant(**arguments))
        raise GeneratorExit


def test_a_stopped_task_that_is_resumed_at_the_last_moment_is_not_rolled_back(sandbox, monkeypatch):
    agent, ledger = protection(), sandbox.runtime.ledger
    stop_after_a_grant(agent)
    resumed, write = agent.run(thread="chat", task="1", resuming=True), ledger.write

    def resume_first(event):
        if event.status == "FAILED":
            resumed.start()
        return write(event)

    monkeypatch.setattr(ledger, "write", resume_first)
    with agent.run(thread="chat", task="2"):
        pass
    resumed.end()
    sandbox.advance("2m")
    assert (MEMBERS, sandbox.phase("chat/1")) == (["Ada"], "SUCCEEDED")


def test_the_next_task_waits_for_a_call_that_outlives_its_cancelled_run(sandbox):
    has_begun = threading.Event()

    @compensable("slow_grant")
    def slow_grant(who: str) -> str:
        has_begun.set()
        time.sleep(0.5)
        MEMBERS.append(who)
        return who

    slow_grant.undo(arguments={"who": "output"})(lambda who: MEMBERS.remove(who))
    agent = Protection(Adapter(), {"slow_grant": slow_grant}, {})

    async def first():
        async with agent.run(thread="chat", task="1") as run:
            call = ToolCall("slow_grant", {"who": "Ada"}, "call_0")
            await run.call_async(call, lambda arguments: asyncio.to_thread(slow_grant, **arguments))

    async def cancel_and_resend():
        task = asyncio.create_task(first())
        await asyncio.to_thread(has_begun.wait, 60)
        task.cancel()
        await asyncio.wait([task])
        async with agent.run(thread="chat", task="2"):
            return sandbox.undone("chat/1")

    assert (asyncio.run(cancel_and_resend()), MEMBERS) == (["slow_grant"], [])


def test_the_next_task_waits_for_the_children_of_a_stopped_one(sandbox):
    agent = protection()
    with suppress(GeneratorExit), agent.run(thread="chat", task="1"):
        with workflow("child"):
            grant("Ada")
        raise GeneratorExit
    sandbox.fail_undo(grant, times=2)
    with agent.run(thread="chat", task="2"):
        assert MEMBERS == []


def test_a_silent_task_with_a_long_lease_is_not_presumed_dead(sandbox):
    agent = protection(lease="1h", report_within="1s")
    sandbox.kill_in(grant)
    with pytest.raises(BaseException, match="killed"):
        stop_after_a_grant(agent)
    with pytest.raises(EarlierTaskOpen, match="no heartbeat for 3 s"):
        agent.run(thread="chat", task="2").start()
    assert (MEMBERS, sandbox.phase("chat/1")) == (["Ada"], "RUNNING")


def test_a_workflow_that_is_no_task_is_left_alone_despite_its_id(sandbox):
    with suppress(GeneratorExit), workflow("chat/refund"):
        grant("Ada")
        raise GeneratorExit
    with protection().run(thread="chat", task="2"):
        assert MEMBERS == ["Ada"]


def test_a_task_that_was_left_open_is_not_waited_for(sandbox):
    with workflow("chat/1", undo_abandoned=True) as open_task:
        grant("Ada")
        open_task.leave_open("1h")
    with protection().run(thread="chat", task="2"):
        assert MEMBERS == ["Ada"]


def test_the_index_lists_a_stopped_task_whose_id_shows_no_thread(sandbox):
    agent = protection(workflow_id=lambda thread, task: f"job-{task}")
    stop_after_a_grant(agent)
    with agent.run(thread="chat", task="2"):
        assert MEMBERS == []


def test_delegations_that_share_an_id_within_one_response_keep_their_children_after_a_resume(sandbox):
    boss, helper = Protection(Adapter(), {}, {"unclassified": "allow"}), protection()

    def delegate(run, who):
        call = ToolCall("delegate", {"who": who}, "call_0", turn="first")
        return run.call(call, lambda arguments: helper.run().workflow_id)

    with boss.run(thread="boss", task="1") as run:
        children = {who: delegate(run, who) for who in ("Ada", "Bob")}
        run.pause()
    with boss.run(thread="boss", task="1", resuming=True) as run:
        assert {who: delegate(run, who) for who in ("Bob", "Ada")} == children
    assert children["Ada"] == "boss/1/call_0/1" != children["Bob"]


@pytest.mark.parametrize(
    ("own", "other", "matches"),
    [
        ("1/aaaa", "1/bb", True),
        ("1/aaaa", "12/bbbb", False),
        ("1/aaaa", "1/bbbb/call_0/1", False),
        ("chat-1-aaaa", "chat-1-bbbb", True),
        ("chat-1-aaaa", "chat-1-2-bbbb", False),
        ("aaaa@1", "bbbb@1", True),
        ("aaaa@1", "bbbb@2", False),
    ],
)
def test_the_ids_of_a_thread_are_told_from_others(own, other, matches):
    assert find_id_form(own, "1", "aaaa").matches(other) is matches


def test_a_task_is_found_under_the_key_that_release_0_7_gave_its_custom_id(sandbox, monkeypatch):
    agent = protection(workflow_id=lambda thread, task: f"{task}@{thread}")
    with monkeypatch.context() as older:
        older.setattr("amends.integrations.agents.state.context.list_keys", lambda *_: [name_thread("@chat")])
        stop_after_a_grant(agent)
    assert sandbox.events()[0].attributes["thread"] == name_thread("@chat")
    with agent.run(thread="chat", task="2"):
        assert MEMBERS == []


@pytest.mark.parametrize("thread", ["chat", "long" * 200])
def test_talk_does_not_displace_a_message_with_effects_but_time_does(sandbox, thread):
    agent = protection(chat=True)

    def send(message, *names):
        with answering(message), agent.run(thread=thread, task="any") as run:
            for who in names:
                run.call(ToolCall("grant", {"who": who}, "call_0"), lambda arguments: grant(**arguments))

    send("first", "Ada")
    for number in range(25):
        send(number)
    sandbox.advance("1d")
    with pytest.raises(Rejected):
        send("first", "Ada")
    sandbox.advance("40d")
    send("first", "Ada")
    assert MEMBERS == ["Ada", "Ada"]
