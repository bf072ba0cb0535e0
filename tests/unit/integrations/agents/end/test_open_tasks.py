"""The core's rules for tasks that are kept open, through the plain tool loop."""

import logging
import threading
from concurrent.futures import ThreadPoolExecutor
from types import SimpleNamespace

import pytest

from amends.integrations import EarlierTaskOpen, RolledBack
from amends.integrations.agents import Adapter
from amends.integrations.tool_loop import protect
from amends.producers import look_up
from amends.producers.extension import clock
from amends.schemas.commands import Phase
from amends.schemas.facts import WorkflowEvent, WorkflowStatus
from amends.testing import Sandbox
from amends.tools import Rejected, contract


class Desk:
    """Holds seats, which can be released for two days."""

    def __init__(self):
        self.seats = []
        self.holds = contract("hold", effect="compensable")

        @self.holds.undo(arguments={"seat": "input.seat"}, window="2d")
        def release(seat: str) -> None:
            self.seats.remove(seat)

    def hold(self, seat: str) -> str:
        self.seats.append(seat)
        return seat

    def protect(self, **options):
        options.setdefault("keep_open", lambda ending: ending.error is not None or ending.text.endswith("?"))
        return protect([self.hold], contracts=[self.holds], **options)


@pytest.fixture
def box():
    with Sandbox() as sandbox:
        yield sandbox


@pytest.fixture
def desk(box):
    return Desk()


def answer(tools, text, *seats, after=None, thread="chat"):
    with tools.task(thread=thread, previous=after and after.state) as task:
        task.call_tools([("hold", {"seat": seat}, "call_0") for seat in seats])
        task.finish(text)
    return task


def test_of_two_messages_that_both_find_the_task_open_one_continues_it(desk, box, monkeypatch):
    tools = desk.protect()
    first = answer(tools, "More?", "1A")
    ledger, both_have_read, refused = type(box.runtime.ledger), threading.Barrier(2), threading.Event()
    write = ledger.write

    def write_together(self, event, *more, **options):
        if event.attributes.keys() & {"continued_by", "paused_by"} and "silent_since" not in event.attributes:
            both_have_read.wait(60)
        return write(self, event, *more, **options)

    def send(seat):
        task = tools.task(previous=first.state)
        try:
            with task:
                assert refused.wait(60)
                task.call_tools([("hold", {"seat": seat}, "call_0")])
                task.finish("Done.")
        except EarlierTaskOpen:
            refused.set()
        return task.state.split("-")[1]

    monkeypatch.setattr(ledger, "write", write_together)
    with ThreadPoolExecutor(2) as pool:
        assert set(pool.map(send, ["1B", "1C"])) == {first.run.task}  # either state is safe to store
    box.advance("2d")
    assert (len(desk.seats), box.phase(first.run.workflow_id), box.incidents()) == (2, Phase.SUCCEEDED, [])


@pytest.mark.parametrize("claims", [1, 2])
def test_a_stored_claim_whose_process_died_does_not_hold_the_task(desk, box, claims):
    tools = desk.protect()
    first = answer(tools, "More?", "1A")
    status = box.runtime.ledger.last_status(first.run.workflow_id)
    for number in range(claims):  # as an agent beside a processor of 0.4.0 claimed a task before it resumed it
        claim = WorkflowEvent(
            status.workflow_id,
            status.epoch,
            WorkflowStatus.HEARTBEAT,
            agent_id=status.agent_id,
            workflow_offset=status.workflow_offset,
            instance=f"claim-{number}",
            timestamp_ms=clock.wall_ms(),
            attributes={"continued_by": f"claim-{number}", "only_if_kept": "true"},
        )
        box.runtime.ledger.write(claim)
        box.advance("1m")
    assert answer(tools, "Done.", "1B", after=first).run.workflow_id == status.workflow_id
    assert (desk.seats, box.phase(status.workflow_id)) == (["1A", "1B"], Phase.SUCCEEDED)


def test_a_later_turn_warns_if_its_pause_outlasts_an_undo_window(desk, box, caplog):
    tools, task = desk.protect(), None
    for seats in (["1A"], [], []):
        assert "outlasts" not in caplog.text
        with caplog.at_level(logging.WARNING):
            task = answer(tools, "More?", *seats, after=task)
        box.advance("20h")
    assert "outlasts the undo window of hold" in caplog.text


def test_the_deadline_limits_all_turns_together(desk, box):
    tools = desk.protect(deadline="30h")
    first = answer(tools, "More?", "1A")
    box.advance("20h")
    answer(tools, "More?", after=first)
    box.advance("11h")
    assert desk.seats == []


def test_a_task_without_a_thread_is_judged_at_once_with_a_warning(desk, box, caplog):
    with caplog.at_level(logging.WARNING):
        task = answer(desk.protect(), "More?", "1A", thread=None)
    assert (task.run.kept_open, box.phase(task.run.workflow_id)) == (False, Phase.SUCCEEDED)
    assert "the run has no thread" in caplog.text


def test_a_message_that_leaves_the_open_task_behind_logs_a_warning(desk, caplog):
    tools = desk.protect()
    first = answer(tools, "More?", "1A")
    with caplog.at_level(logging.WARNING):
        answer(tools, "Done.", "1B")
    assert f"{first.run.workflow_id!r} is kept open" in caplog.text


def test_a_rollback_that_begins_while_the_rule_is_asked_is_reported(desk, box):
    tools = desk.protect(keep_open=lambda ending: box.roll_back(box.workflows()[0]) is None)
    with pytest.raises(RolledBack, match="while the agent was running"):
        answer(tools, "More?", "1A")
    assert (desk.seats, tools.protection.last_run.kept_open) == ([], False)


@pytest.mark.parametrize("error", [Rejected("no"), KeyboardInterrupt(), ExceptionGroup("both", [Rejected("no")])])
def test_the_rule_is_not_asked_about_a_cancellation_or_an_error_of_amends(desk, box, error):
    tools = desk.protect()
    with pytest.raises(type(error)), tools.task(thread="chat") as task:  # noqa: PT012
        task.call_tools([("hold", {"seat": "1A"}, "call_0")])
        raise error
    box.advance("5m")
    assert desk.seats == []


def test_operators_see_the_type_of_an_exception_but_not_its_message(desk):
    with pytest.raises(OSError, match="sk-123"), desk.protect().task(thread="chat") as task:
        raise OSError("the key sk-123 is over its limit")
    assert look_up(task.run.workflow_id).pause_reason == "kept open for the next message: the run raised OSError"


def test_a_task_stays_open_until_a_required_tool_has_succeeded(desk, box):
    tools = desk.protect(requires=["hold"], keep_open=lambda ending: bool(ending.missing))
    first = answer(tools, "Which seat")
    answer(tools, "Done.", "1A", after=first)
    assert box.phase(first.run.workflow_id) is Phase.SUCCEEDED


def test_a_pause_for_consent_can_be_rolled_back_but_is_neither_accepted_nor_continued(desk):
    tools = desk.protect()
    with tools.task(thread="chat") as paused:
        paused.call_tools([("hold", {"seat": "1A"}, "call_0")])
        paused.pause("kept open for the next message")
    id = paused.run.workflow_id
    assert answer(tools, "Done.", after=paused).run.workflow_id != id
    with pytest.raises(Rejected, match="waits at an interrupt"):
        tools.protection.accept(id)
    assert tools.protection.roll_back(id).report.complete
    assert desk.seats == []


def test_a_task_that_has_succeeded_is_not_rolled_back_by_mistake(desk):
    tools = desk.protect()
    done = answer(tools, "Done.", "1A")
    for end in (tools.protection.roll_back, tools.protection.accept):
        with pytest.raises(
            Rejected, match=f"already succeeded.*amends workflows undo {done.run.workflow_id} --reason TEXT`.$"
        ):
            end(done.run.workflow_id)
        with pytest.raises(Rejected, match="cannot be resumed"):
            end("unknown")
    assert desk.seats == ["1A"]


def test_a_rule_that_cannot_work_is_refused_by_protect(desk):
    async def later(ending):
        return True

    for rule in (True, later):
        with pytest.raises(TypeError, match="keep_open must be a"):
            desk.protect(keep_open=rule)


@pytest.mark.parametrize(
    ("result", "text"),
    [
        (SimpleNamespace(content="More?"), "More?"),
        (SimpleNamespace(content=[SimpleNamespace(thinking="hm"), SimpleNamespace(text="More?")]), "More?"),
        ({"content": [{"text": "More"}, {"text": "?"}]}, "More?"),
        (SimpleNamespace(content=None), ""),
        (7, ""),
    ],
)
def test_the_final_text_is_read_from_a_chat_message(result, text):
    assert Adapter().final_text(result) == text
