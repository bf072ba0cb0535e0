"""While amends is down, only a side effect waits for it, and a success that is not in the ledger is no success."""

import asyncio
import threading
from contextlib import ExitStack, suppress

import pytest
from tests.support.kafka_helpers import eventually
from tests.support.processed_ledger import processed_runtime

from amends.integrations import EarlierTaskOpen, answering
from amends.integrations.tool_loop import protect
from amends.producers import Succeeded, workflow
from amends.schemas.commands import Phase
from amends.schemas.facts import WorkflowStatus
from amends.tools import LedgerUnavailable, NotConfirmed, Rejected, compensable, contract, read_only

booked = []


@compensable("book")
def book(item: str) -> dict:
    booked.append(item)
    return {"id": item}


@book.undo(arguments={"item": "output.id"}, lane="default")
def cancel(item: str) -> None: ...


@read_only("look")
def look(item: str) -> str:
    return "free"


BOOK = ("book", {"item": "room"}, "c1")
LOOK = ("look", {"item": "room"}, "c2")


@pytest.fixture
def ledger():
    booked.clear()
    with processed_runtime() as processed:
        yield processed.ledger
        processed.ledger.up()


def turn(*steps, message="m1", thread="chat", **options):
    """Run a turn. Each step is a call, or a function that changes the world meanwhile."""
    with (
        answering(message),
        protect([book, look], **{"chat": True, "report_within": "3s", **options}).task(thread=thread) as task,
    ):
        for step in steps:
            step() if callable(step) else task.call_tools([step])
        task.finish("Done.")
    return task


@pytest.mark.parametrize("is_chat", [True, False])
@pytest.mark.parametrize("thread", ["chat", None])
def test_a_turn_that_only_reads_is_answered_and_leaves_no_record(ledger, is_chat, thread):
    ledger.down()
    run = turn(LOOK, chat=is_chat, thread=thread).run
    ledger.up()
    assert (run.notice, run.outcome.in_ledger, ledger.all_events()) == ("", False, [])


def test_an_outage_in_the_middle_of_such_a_turn_changes_nothing_for_its_user(ledger):
    assert turn(ledger.down, LOOK, chat=False).run.notice == ""


def test_a_side_effect_is_refused_and_the_message_can_be_sent_again(ledger):
    ledger.down()
    with pytest.raises(LedgerUnavailable) as refused:
        turn(LOOK, BOOK)
    assert (refused.value.retry_safe, booked) == (True, [])
    ledger.up()
    assert (turn(BOOK).run.outcome, booked) == (Succeeded(), ["room"])


def test_parallel_side_effects_start_the_workflow_once_when_amends_is_back(ledger):
    async def main():
        async with protect([book], chat=True).task(thread="chat") as task:
            ledger.up()
            await task.call_tools_async([("book", {"item": item}, item) for item in "abc"], parallel=True)
            task.finish("Done.")
        return task.run

    ledger.down()
    run = asyncio.run(main())
    assert (run.outcome, sorted(booked)) == (Succeeded(), list("abc"))
    assert ledger.statuses(run.workflow_id).count("workflow STARTED") == 1


def test_a_duplicate_that_has_run_ahead_has_no_effect(ledger):
    first = turn(BOOK).run
    ledger.down()
    with pytest.raises(Rejected, match="already"):
        turn(ledger.up, BOOK)
    assert (booked, ledger.phase(first.workflow_id), ledger.incidents) == (["room"], Phase.SUCCEEDED, {})


def test_a_side_effect_is_refused_if_its_model_has_missed_a_rollback(ledger):
    with suppress(ZeroDivisionError):
        turn(BOOK, lambda: 1 / 0)
    ledger.down()
    turn(message="greeting")
    with pytest.raises(EarlierTaskOpen, match="was not told"):
        turn(ledger.up, BOOK, message="m2")
    assert booked == ["room"]
    assert "- book: undone" in turn(BOOK, message="m2").note
    assert booked == ["room", "room"]


def test_a_pause_is_recorded_late_so_that_it_can_be_resumed(ledger):
    tools = protect([book], chat=True)
    ledger.down()
    with tools.task(thread="chat") as task:
        ledger.up()
        task.pause("confirm?")
    with tools.task(resume=task.state) as resumed:
        resumed.call_tools([BOOK])
        resumed.finish("Booked.")
    assert (resumed.run.outcome, booked) == (Succeeded(), ["room"])


def test_a_late_pause_keeps_its_notes_and_a_refused_one_is_no_pause(ledger):
    def pause_late(thread):
        ledger.down()
        with tools.task(thread=thread) as task:
            tasks.append(task)
            ledger.up()
            task.pause("confirm?")

    tools, tasks = protect([book], chat=True), []
    pause_late("chat")
    assert turn(message="next").note == ""
    assert ledger.phase(tasks[0].run.workflow_id) is Phase.SUCCEEDED

    with suppress(ZeroDivisionError):
        turn(BOOK, lambda: 1 / 0, thread="other")
    with pytest.raises(EarlierTaskOpen):
        pause_late("other")
    assert not tasks[1].run.paused
    assert ledger.phase(tasks[1].run.workflow_id) is not Phase.RUNNING


def book_for_me(item: str) -> dict:
    return globals()["book"](item)  # `protect` cannot see that this calls a declared tool


@pytest.mark.parametrize(
    ("other", "tool"), [("running", "book"), ("finished", "book"), ("paused", "book"), ("finished", "book_for_me")]
)
def test_a_turn_that_has_run_ahead_does_not_repeat_another_tasks_call(ledger, other, tool):
    tools = protect([book, book_for_me], contracts=[contract("book_for_me", effect="none")])
    with ExitStack() as first_turn:
        first = first_turn.enter_context(tools.task(thread="chat"))
        ledger.down()
        second = tools.task(thread="chat").__enter__()
        ledger.up()
        first.call_tools([BOOK])
        first.pause() if other == "paused" else first.finish("Done.")
        if other != "running":
            first_turn.close()
        with pytest.raises(EarlierTaskOpen) as refused:
            second.call_tools([(tool, *BOOK[1:])])
        second.__exit__(EarlierTaskOpen, refused.value, None)
    assert booked == ["room"]


def test_a_duplicate_that_has_run_ahead_does_not_repeat_an_unrecorded_effect(ledger):
    def mail(item: str) -> None:
        booked.append(item)

    def deliver():
        with answering("m1"), protect([mail], unclassified="allow").task(thread="chat") as task:
            ledger.up()
            task.finish(task.call_tools([("mail", *BOOK[1:])]))

    deliver()
    ledger.down()
    with pytest.raises(Rejected):
        deliver()
    assert booked == ["room"]


def test_a_turn_that_is_cancelled_during_its_late_start_does_not_lock_the_chat(ledger):
    is_writing, may_go_on = threading.Event(), threading.Event()

    def delay_start(event):
        if event.status is WorkflowStatus.STARTED:
            is_writing.set()
            may_go_on.wait(60)

    async def answer():
        async with protect([book], chat=True).task(thread="chat") as task:
            ledger.fault = delay_start
            await task.call_tools_async([BOOK])

    async def cancel_it():
        answering_task = asyncio.create_task(answer())
        await asyncio.to_thread(is_writing.wait, 60)
        answering_task.cancel()
        await asyncio.wait([answering_task])

    ledger.down()
    asyncio.run(cancel_it())
    may_go_on.set()
    eventually(lambda: any(each.status is WorkflowStatus.FAILED for each in ledger.all_events()))
    assert (turn(BOOK).run.outcome, booked) == (Succeeded(), ["room"])


@pytest.mark.parametrize(
    "options",
    [{"on_existing": "retry"}, {"keep_open": lambda ending: True}, {"workflow_id": "job-1"}, {"requires": ["book"]}],
    ids=lambda options: next(iter(options)),
)
def test_a_run_whose_end_decides_on_other_work_waits_at_its_start(ledger, options):
    ledger.down()
    with pytest.raises(LedgerUnavailable), protect([book], **options).task(thread="chat"):
        pytest.fail("it has run ahead")


def test_a_chat_says_that_its_work_may_be_undone(ledger):
    assert "may be undone" in turn(BOOK, ledger.down).run.notice


def test_so_does_a_pause(ledger):
    with protect([book], chat=True).task(thread="chat") as task:
        task.call_tools([BOOK])
        task.pause("confirm?")
        ledger.down()
    assert "may be undone" in task.run.notice


def test_any_other_agent_raises(ledger):
    with pytest.raises(NotConfirmed, match="not in the ledger"):
        turn(BOOK, ledger.down, chat=False)


def test_so_does_a_job(ledger):
    @workflow.run("job", on_existing="retry")
    def job():
        book("room")
        ledger.down()

    with pytest.raises(NotConfirmed, match="not in the ledger"):
        job()


def test_a_workflow_that_refuses_retries_warns(ledger, caplog):
    with workflow("order", on_existing="refuse") as flow:
        book("room")
        ledger.down()
    assert not flow.outcome.in_ledger
    assert "may be undone" in caplog.text


@pytest.mark.parametrize("is_chat", [True, False])
def test_a_success_that_kafka_has_acknowledged_stays_quiet(ledger, caplog, is_chat):
    run = turn(BOOK, lambda: setattr(ledger, "answering", False), chat=is_chat).run
    assert (run.notice, run.outcome.in_ledger, ledger.phase(run.workflow_id)) == ("", True, Phase.SUCCEEDED)
    assert "undone" not in caplog.text


def test_a_refused_resume_can_be_tried_again(ledger):
    ledger.answering = False
    with pytest.raises(LedgerUnavailable), workflow("order", on_existing="resume"):
        book("room")
    ledger.answering = True
    with workflow("order", on_existing="resume") as flow:
        book("room")
    assert (flow.outcome, booked) == (Succeeded(), ["room"])


@pytest.mark.parametrize("on_existing", ["refuse", "retry"])
def test_a_refused_start_ends_its_own_workflow(ledger, on_existing):
    ledger.answering = False
    with pytest.raises(LedgerUnavailable), workflow("order", on_existing=on_existing):
        book("room")
    assert (ledger.phase("order"), ledger.incidents) == (Phase.COMPENSATED, {})


@pytest.mark.parametrize("on_existing", ["refuse", "retry", "resume"])
def test_a_refused_start_does_not_end_the_work_of_another(ledger, on_existing):
    with workflow("order") as flow:
        book("room")
        flow.leave_open("1h")
    ledger.answering = False
    with pytest.raises(LedgerUnavailable), workflow("order", on_existing=on_existing):
        book("car")
    assert (ledger.phase("order"), ledger.undone, ledger.incidents) == (Phase.RUNNING, [], {})
