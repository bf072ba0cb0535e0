"""Who owns a task, what a repeated message does, and what the next task is told, through the plain tool loop."""

import asyncio
import logging
from contextlib import nullcontext, suppress

import pytest

from amends.integrations import EarlierTaskOpen, RolledBack, answering
from amends.integrations.tool_loop import protect
from amends.schemas.commands import Phase
from amends.testing import AgentKilled, Sandbox
from amends.tools import AlreadyRunning, Rejected, contract


class Shop:
    """Books anything but a car, and sends mails that cannot be taken back."""

    def __init__(self):
        self.booked, self.mails = [], []
        self.books = contract("book", effect="compensable", refused_by=(LookupError,))
        self.books.undo(arguments={"id": "output.id"})(lambda id: self.booked.remove(id))

    def book(self, item: str) -> dict:
        if item.startswith("car"):
            raise LookupError("none left")
        self.booked.append(item)
        return {"id": item}

    def mail(self) -> None:
        self.mails.append("sent")

    def go_without(self) -> None:
        pass

    def protect(self, **options):
        others = [contract("mail", effect="irreversible"), contract("go_without", effect="none")]
        return protect([self.book, self.mail, self.go_without], contracts=[self.books, *others], **options)


@pytest.fixture
def box():
    with Sandbox() as sandbox:
        yield sandbox


@pytest.fixture
def shop(box):
    return Shop()


def run(tools, *items, text="Done.", **ids):
    """Make a response for each item, and finish with `text` or else pause."""
    with tools.task(thread="chat", **ids) as task:
        for item in items:
            is_tool = item in ("mail", "go_without")
            task.call_tools([(item, {}, item) if is_tool else ("book", {"item": item}, item)])
        task.pause() if text is None else task.finish(text)
    return task


def test_a_resume_after_a_kill_continues_within_seconds(shop, box):
    tools = shop.protect()
    state = run(tools, "flight", text=None).state
    with pytest.raises(AgentKilled), tools.task(resume=state) as task:  # noqa: PT012
        task.call_tools([("book", {"item": "hotel"}, "hotel")])
        box.runtime._strike(None, "the model")
    killed_at_ms = box.now_ms
    run(tools, "hotel", "pay", resume=state)
    assert 3_000 <= box.now_ms - killed_at_ms < 30_000
    assert shop.booked == ["flight", "hotel", "pay"]


def test_a_refused_run_leaves_the_owner_its_pause_and_its_calls(shop, box):
    tools = shop.protect()
    state = run(tools, text=None).state
    with tools.task(resume=state) as owner:
        owner.call_tools([("book", {"item": "flight"}, "a")])
        with pytest.raises(AlreadyRunning, match="another run is working on it"):
            run(tools, "hotel", resume=state)
        owner.pause()
    with pytest.raises(Rejected, match="dealt with this pause"):
        run(tools, "hotel", resume=state)
    assert "paused" in box.status(owner.run.workflow_id).attributes
    run(tools, "pay", resume=owner.state)
    box.advance("2d")
    assert (shop.booked, box.incidents()) == (["flight", "pay"], [])


def test_a_message_whose_first_try_was_not_undone_is_not_tried_again(shop):
    tools = shop.protect()
    for expected in ("book failed", "not entirely undone"):
        with pytest.raises(RolledBack, match=expected) as raised, answering(7):
            run(tools, "mail", "car")
        assert (raised.value.report.complete, raised.value.report.is_undone) == (True, False)
    assert shop.mails == ["sent"]


def test_each_message_of_an_open_task_is_answered_once(shop, box):
    tools = shop.protect(keep_open=lambda ending: ending.error is not None or ending.text.endswith("?"))
    with suppress(OSError), answering("first"), tools.task(thread="chat") as task:
        raise OSError
    for message, item, text in (("first", "flight", "More?"), ("second", "hotel", "More?"), ("third", "pay", "Done.")):
        with answering(message):
            task = run(tools, item, text=text, previous=task.state)
            with pytest.raises(Rejected, match="dealt with this message"):
                run(tools, f"another {item}", previous=task.state)
    assert (shop.booked, box.workflows()) == (["flight", "hotel", "pay"], [task.run.workflow_id])


@pytest.mark.parametrize("message_id", [None, "", " "])
def test_a_message_needs_an_id(message_id):
    with pytest.raises(ValueError, match="needs the id of a message"), answering(message_id):
        pass


def test_a_workflow_id_that_leaves_out_the_task_is_reported(shop, caplog):
    with answering("first"):
        run(shop.protect(workflow_id="fixed"), "flight")
    assert "answering() has no effect" in caplog.text


def test_a_retry_is_told_of_the_rollback_and_an_unread_note_is_reported(shop, caplog):
    tools = shop.protect()
    with pytest.raises(RolledBack):
        run(tools, "flight", "car")
    with caplog.at_level(logging.WARNING):
        assert "- book: undone" in run(tools).note
    assert "give the model the task's `note`" in caplog.text
    assert "- book: undone" not in caplog.text
    assert run(tools).note == ""


def test_a_task_without_calls_is_no_reason_for_a_note(shop):
    tools = shop.protect()
    run(tools, "flight")
    with pytest.raises(RolledBack), tools.task(thread="chat"):
        pass
    assert run(tools).note == ""


def test_a_third_try_succeeds_with_a_warning(shop, caplog):
    run(shop.protect(), "car at 9", "car at 10", "bike")
    assert (shop.booked, "succeeds although book failed" in caplog.text) == (["bike"], True)


@pytest.mark.parametrize(("calls", "booked"), [(["go_without"], ["flight"]), ([], [])])
def test_a_declined_offer_ends_the_task_at_once(shop, box, calls, booked):
    tools = shop.protect(
        keep_open=lambda ending: any(not call.from_earlier_turn for call in ending.unrecovered),
        alternatives={"book": ["go_without"]},
        try_alternatives=False,
        on_rollback="return",
    )
    task = run(tools, *calls, text="Anything else?", previous=run(tools, "flight", "car", text="A taxi?").state)
    assert (shop.booked, box.phase(task.run.workflow_id)) == (booked, Phase.SUCCEEDED if calls else Phase.COMPENSATED)


@pytest.mark.parametrize("result", [{"status": "failed"}, {"status": "error"}])
def test_a_status_that_reports_a_failure_fails_the_task(shop, result):
    tools = protect({"book": lambda item: result}, contracts=[shop.books])
    with pytest.raises(RolledBack, match="book failed"):
        run(tools, "flight")


def test_a_tools_stop_iteration_is_an_ordinary_error(shop):
    tools = protect({"book": lambda item: next(iter(()))}, contracts=[shop.books])
    with pytest.raises(RolledBack, match=r"book failed \(StopIteration"), tools.task() as task:
        task.finish(results := task.call_tools([("book", {"item": "a"}, "a")]))
    assert results[0].text.splitlines()[0] == "Error: StopIteration"


def test_a_result_of_thousands_of_digits_is_recorded_and_undone(box):
    number, live = 10**4500, []
    counts = contract("book", effect="compensable")
    counts.undo(arguments={"id": "output"})(lambda id: live.remove(id))
    tools = protect({"book": lambda item: live.append(number) or number}, contracts=[counts])
    with pytest.raises(RolledBack), tools.task(resume=run(tools, "a", text=None).state) as task:
        (result,) = task.call_tools([("book", {"item": "a"}, "b")])
    assert (result.value, live) == (number, [])


def test_a_parameter_named_output_does_not_hide_the_target_of_a_paused_tasks_undo(box):
    exports = contract("export", effect="compensable")
    exports.undo(arguments={"name": "input.output"})(lambda name: None)
    tools = protect({"export": lambda output: None}, contracts=[exports])
    with tools.task(thread="chat") as first:
        first.call_tools([("export", {"output": "a.csv"}, "a")])
        first.pause()
    with pytest.raises(EarlierTaskOpen, match="would revert both"), tools.task(thread="chat") as second:
        second.call_tools([("export", {"output": "a.csv"}, "a")])


def test_a_late_click_does_not_answer_the_next_question(shop):
    tools = shop.protect()
    first = run(tools, "flight", text=None).state
    with tools.task(resume=first) as task:
        task.pause("Add an insurance?")
    with pytest.raises(Rejected):
        run(tools, "insurance", resume=first)
    run(tools, resume=task.state)
    assert shop.booked == ["flight"]


def test_a_task_that_waits_again_for_the_same_reason_keeps_its_state(shop):
    tools = shop.protect()
    state = run(tools, "flight", text=None).state
    assert run(tools, text=None, resume=state).state == state


def test_a_rejected_click_leaves_a_stopped_task_to_be_rolled_back(shop):
    tools = shop.protect(overlap="refuse")
    first = run(tools, "flight", text=None).state
    second = run(tools, "hotel", text=None, resume=first).state
    with suppress(asyncio.CancelledError), tools.task(resume=second):
        raise asyncio.CancelledError
    with pytest.raises(Rejected):
        run(tools, resume=first)
    run(tools, "flight", previous=second)
    assert shop.booked == ["flight"]


def test_a_resume_waits_its_turn_and_does_not_repeat_a_call_made_during_its_pause(shop):
    tools = shop.protect(overlap="refuse")
    state = run(tools, "flight", text=None).state
    with tools.task(thread="chat", previous=state) as typed_instead:
        typed_instead.call_tools([("book", {"item": "pay"}, "pay")])
        with pytest.raises(EarlierTaskOpen) as raised:
            run(tools, "pay", resume=state)
        typed_instead.finish("Paid.")
    assert (raised.value.retry_safe, shop.booked) == (True, ["flight", "pay"])
    with pytest.raises(EarlierTaskOpen):
        run(tools, "pay", resume=state)
    assert shop.booked.count("pay") == 1


def test_a_failed_retry_of_one_call_does_not_replace_another_failure(shop):
    book, failures = shop.book, ["Rome", "Rome", "Berlin"]

    def book_unless_busy(item: str) -> dict:
        if item in failures:
            failures.remove(item)
            raise LookupError("busy")
        return book(item)

    book_unless_busy.__name__, shop.book = "book", book_unless_busy
    with pytest.raises(RolledBack), shop.protect().task() as task:  # noqa: PT012
        for number, items in enumerate([("Rome", "Berlin"), ("Rome",), ("Rome",)]):
            task.call_tools([("book", {"item": item}, f"{item}{number}") for item in items])
        task.finish("Done.")
    assert (failures, shop.booked) == ([], [])


def test_a_message_whose_task_does_not_begin_in_its_block_is_reported(shop, caplog):
    with answering(1):
        run(shop.protect(), "flight")
    assert "no task began" not in caplog.text
    with answering(2):
        pass
    assert "no task began" in caplog.text


@pytest.mark.parametrize("last_text", ["Done.", "More?"])
def test_a_message_that_continued_a_task_is_remembered_after_the_next_task_began(shop, last_text):
    tools = shop.protect(keep_open=lambda ending: ending.text.endswith("?"))
    state = None
    for item, text in (("flight", "More?"), ("hotel", "Done."), ("train", last_text)):
        with answering(item):
            state = run(tools, item, text=text, previous=state).state
    with answering("hotel"), pytest.raises(Rejected, match="dealt with this message"):
        run(tools, "hotel", previous=state)
    assert shop.booked == ["flight", "hotel", "train"]


@pytest.mark.parametrize("corrects", [False, True])
def test_invalid_arguments_count_after_a_pause_until_a_later_call_corrects_them(shop, corrects):
    tools = shop.protect()
    with tools.task(thread="chat") as task:
        task.call_tools([("book", {"item": "flight"}, "a")])
        task.call_tools([("book", {"wrong": "hotel"}, "b")])
        task.pause()
    task = run(tools, *["hotel"] * corrects, text=None, resume=task.state)
    with nullcontext() if corrects else pytest.raises(RolledBack, match="invalid arguments"):
        run(tools, resume=task.state)
    assert shop.booked == ["flight", "hotel"] * corrects


def test_an_alternative_without_effects_recovers_a_call_with_invalid_arguments(shop):
    with shop.protect(alternatives={"book": ["go_without"]}).task(thread="chat") as task:
        for call in (("book", {"item": "flight"}, "a"), ("book", {"wrong": "car"}, "b"), ("go_without", {}, "c")):
            task.call_tools([call])
        task.finish("Done.")
    assert shop.booked == ["flight"]
