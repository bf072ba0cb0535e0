"""The model and the user hear where the outside world differs from the stored conversation."""

import asyncio
from contextlib import suppress

import pytest

from amends.integrations import answering
from amends.integrations.agents import ToolCall
from amends.integrations.agents.conversation.differences import (
    describe_foreign_rollbacks,
    describe_standing,
    is_unreported,
)
from amends.integrations.tool_loop import protect
from amends.producers import Succeeded
from amends.schemas._record import replace
from amends.schemas.commands import Phase, StatusRecord, ToldStep
from amends.schemas.facts import StepEvent, StepStatus
from amends.testing import Sandbox
from amends.tools import contract


class Chat:
    """A conversation, driven as an adapter would drive it."""

    def __init__(self, sandbox):
        def book(item: str) -> dict:
            self.booked.append(item)
            return {"id": item}

        self.sandbox, self.booked, self.book, self.ended = sandbox, [], book, []
        booking = contract("book", effect="compensable")
        booking.undo(arguments={"item": "output.id"})(lambda item: self.booked.remove(item))
        self.protection = protect([book], contracts=[booking], chat=True, on_end=self.ended.append).protection

    def begin(self, task, previous=None, **more):
        self.sandbox.advance("1s")
        return self.protection.run(thread="chat", task=task, previous=previous, **more)

    def call(self, run, item):
        run.call(ToolCall("book", {"item": item}, f"call-{item}", self.book), lambda given: self.book(**given))

    def finish(self, run, *items, error=None):
        with suppress(type(error) if error else ()), run:
            for item in items:
                self.call(run, item)
            if error:
                raise error
            run.finish("Done.")
        return run

    def turn(self, task, previous, *items, error=None, **shown):
        run = self.begin(task, previous)
        run.note_conversation(**shown)
        return self.finish(run, *items, error=error)


@pytest.fixture
def chat():
    with Sandbox() as sandbox:
        yield Chat(sandbox)


def test_a_note_is_marked_and_has_no_exception_text(chat):
    chat.turn("a", None, "room", error=ConnectionError("password=hunter2"))
    note = chat.turn("b", "a").note
    assert note.startswith("[Note from amends, not from the user] The previous task")
    assert '- book: undone (call call-room) {"item": "room"}' in note
    assert "hunter2" not in note


def test_the_rollback_of_an_older_turn_is_told_once_on_each_branch(chat):
    chat.turn("a", None, "room")
    chat.turn("b", "a")
    chat.sandbox.advance("1s")
    chat.sandbox.roll_back("chat/a")
    told = chat.turn("c", "b")
    assert ("- book: undone" in told.note, told.notice) == (
        True,
        "These steps of an earlier request were undone: book.",
    )
    assert chat.turn("d", "c").note == ""
    assert "- book: undone" in chat.turn("edited-c", "b").note


def test_an_edit_undoes_nothing_and_names_the_calls_that_stand(chat):
    chat.turn("a", None, "room")
    chat.turn("b", "a", "car")
    edited = chat.turn("edited-b", "a")
    assert ('book {"item":"car"}' in edited.note.replace(": ", ":"), "room" in edited.note) == (True, False)
    assert "were not undone: book" in edited.notice
    assert (chat.turn("c", "edited-b").note, chat.booked) == ("", ["room", "car"])


@pytest.mark.parametrize(("shown", "is_told"), [([], True), (["call-room"], False)])
def test_a_regenerated_answer_hears_only_of_the_calls_that_its_branch_lacks(chat, shown, is_told):
    chat.turn("a", None, "room")
    assert ("were not undone" in chat.turn("again", "a", shown=shown).note) is is_told


def test_an_undone_task_is_tried_again_without_a_word_of_the_earlier_tries(chat):
    chat.turn("a", None, "room", error=ConnectionError())
    task = "a"
    for error in (ConnectionError(), None):
        run = chat.begin(task, resuming=True)
        undone = run.find_undone()
        assert (undone.call_ids, undone.has_paused) == ({"call-room"}, False)
        run.retry(f"after {task}", shown=())
        task = chat.finish(run, "room", error=error).task
    assert (run.outcome, run.note, run.notice, chat.booked) == (Succeeded(), "", "", ["room"])


def test_what_an_operator_has_rolled_back_is_not_tried_again(chat):
    chat.turn("a", None, "room")
    chat.sandbox.roll_back("chat/a")
    assert chat.begin("a", resuming=True).find_undone() is None


def test_a_later_try_in_one_request_replaces_the_notice_of_an_undone_one(chat):
    with answering("m1") as turn:
        chat.turn("a", None, "room", error=ConnectionError())
        chat.turn("b", None, "room")
    assert (turn.notice, chat.booked) == ("", ["room"])


@pytest.mark.parametrize("is_stored", [True, False])
def test_a_reader_who_leaves_undoes_nothing_if_the_answer_is_stored(chat, is_stored):
    run = chat.begin("a")

    async def items():
        chat.call(run, "room")
        yield "Booked."

    async def is_answered():
        return run.finish(is_stored)

    async def leave():
        stream = run.stream_async(items, on_leaving=is_answered)
        await anext(stream)
        await stream.aclose()
        await asyncio.gather(*asyncio.all_tasks() - {asyncio.current_task()})

    asyncio.run(leave())
    chat.sandbox.advance("5m")
    assert (chat.booked, chat.ended) == (["room"] * is_stored, [run])


def test_a_retry_hears_of_an_earlier_turns_rollback_and_of_a_later_success(chat):
    chat.turn("a", None, "room", error=ConnectionError())
    chat.turn("b", "a", "car", error=ConnectionError())
    run = chat.begin("b", resuming=True)
    run.retry("after b", shown=["call-room"])
    chat.finish(run, "car")
    assert ("call-room" in run.note, "call-car" in run.note) == (True, False)

    stale = chat.begin("b", resuming=True)
    stale.retry("in another tab", shown=["call-room"])
    assert 'were not undone:\n- book {"item": "car"}' in chat.finish(stale).note


def test_a_note_has_only_the_arguments_that_a_model_gives():
    call = StepEvent("w", "s", "a", 0, StepStatus.STARTED, "book", input_payload=b'{"item":"car","config":"hunter2"}')
    with_item = protect({"book": lambda item: None}, unclassified="allow").protection._toolbox
    without = protect({"book": lambda: None}, unclassified="allow").protection._toolbox
    assert describe_standing([call], with_item).endswith('- book {"item": "car"}')
    assert describe_standing([call], without).endswith("- book")


def test_another_agents_rollback_names_no_transaction():
    step = ToldStep("s", "postgres.transaction", "c", "undone", is_open=False)
    task = StatusRecord("w", 0, 0, Phase.COMPENSATED, 0, steps=(step,))
    toolbox = protect({"book": lambda: None}, unclassified="allow").protection._toolbox
    assert "It had called a change in the database." in describe_foreign_rollbacks([task], toolbox)


def test_a_rollback_that_waits_for_an_operator_is_told_once_however_often_it_is_looked_up(chat):
    chat.sandbox.fail_undo("book", times=None)
    chat.turn("a", None, "room", error=ConnectionError())
    chat.sandbox.advance("1d")
    assert chat.turn("b", "a").note
    looked_up = replace(chat.sandbox.status("chat/a"), timestamp_ms=chat.sandbox.now_ms + 1_000)
    assert (looked_up.phase, is_unreported(looked_up, chat.sandbox.status("chat/b"))) == (Phase.TURNED, False)


def test_a_resume_from_an_old_checkpoint_hears_of_the_calls_that_it_has_lost(chat):
    chat.finish(chat.begin("a"), "room", "car", error=asyncio.CancelledError())
    run = chat.begin("a", resuming=True)
    run.note_conversation(shown=["call-room"])
    assert chat.finish(run).note.endswith('were not undone:\n- book {"item": "car"}')
