"""Agents that take savepoints and roll back to them, against the real state machine."""

from __future__ import annotations

import threading
from collections.abc import Iterator
from dataclasses import replace

import pytest
from tests.support.processed_ledger import ProcessedRuntime, processed_runtime
from tests.support.shop_tools import GATE, WORLD, Declined, charge, reserve, slow, wait_for

from amends.processors.output.status import build_status_record
from amends.producers import Story, Succeeded, workflow
from amends.producers.execution import clock
from amends.producers.model.effects import Instant
from amends.schemas.commands import Phase
from amends.schemas.facts import Party, StepEvent, StepStatus, WorkflowEvent, WorkflowStatus
from amends.schemas.policy import PastPivot, Policy
from amends.tools import irreversible
from amends.tools.errors import EpochEnded, LedgerUnavailable, NotConfirmed, Rejected, WorkflowTurned


@pytest.fixture
def processed() -> Iterator[ProcessedRuntime]:
    WORLD.clear()
    GATE.clear()
    with processed_runtime() as found:
        yield found
    GATE.set()


def names_undone(processed: ProcessedRuntime) -> list[str]:
    """What was undone, as the arguments of the calls."""
    workflow = processed.ledger.partition.workflow("w")
    assert workflow is not None
    steps = [workflow.find(step_id) for step_id in processed.ledger.undone]
    return [step.tool_name for step in steps if step is not None]


def test_an_agent_undoes_to_a_savepoint_goes_on_and_succeeds(processed: ProcessedRuntime) -> None:
    with workflow("w") as wf:
        charge("cus_1", 1)
        wf.savepoint("paid")
        charge("cus_1", 2)
        story = wf.undo_to("paid", reason="sold out")
        charge("cus_1", 3)
    assert isinstance(wf.outcome, Succeeded)
    assert len(processed.ledger.undone) == 1
    assert isinstance(story, Story)
    assert (story.savepoint, story.epoch) == ("paid", 1)
    assert [(s.tool_name, s.fate, s.is_open) for s in story.steps] == [("shop.charge", "undone", False)]
    assert story.open == ()


def test_a_redelivered_savepoint_keeps_no_later_call(processed: ProcessedRuntime) -> None:
    with workflow("w") as wf:
        for name in ("begun", "paid", "begun"):  # taken again where nothing was called, it is where it is taken last
            wf.savepoint(name)
        charge("cus_1", 1)
        wf.savepoint("paid")
        charge("cus_1", 2)
        for event in processed.ledger.events("w"):
            if isinstance(event, WorkflowEvent) and event.status is WorkflowStatus.SAVEPOINT:
                processed.ledger.add(event)
        wf.undo_to("paid")
        assert len(processed.ledger.undone) == 1
        wf.undo_to("begun")
        assert len(processed.ledger.undone) == 2


def test_a_call_that_a_second_rollback_undid_is_made_again(processed: ProcessedRuntime) -> None:
    with workflow("w") as wf:
        wf.savepoint("begun")
        charge("cus_1", 1)
        wf.undo_to("begun")
        for _ in range(2):
            charge.options(call_id="the charge")("cus_1", 2)
            wf.undo_to("begun")
    assert names_undone(processed) == ["shop.charge"] * 3


async def test_a_task_undoes_to_a_savepoint(processed: ProcessedRuntime) -> None:
    async with workflow("w") as wf:
        await wf.savepoint_async("begun")
        await reserve("chair")
        story = await wf.undo_to_async("begun")
        await reserve("table")
    assert isinstance(wf.outcome, Succeeded)
    assert "- shop.reserve: undone" in str(story)


def test_the_report_for_a_prompt_says_what_was_undone_and_what_was_not(processed: ProcessedRuntime) -> None:
    with workflow("w") as wf:
        wf.savepoint("begun")
        charge("cus_1", 1)
        story = wf.undo_to("begun")
        assert str(story) == (
            "The workflow was rolled back to savepoint 'begun' and continues from there.\n- shop.charge: undone"
        )
        assert "Nothing was left to undo." in str(wf.undo_to("begun"))


def test_an_agent_waits_until_the_plan_is_closed(processed: ProcessedRuntime) -> None:
    processed.ledger.undoing = False
    with workflow("w") as wf:
        wf.savepoint("begun")
        charge("cus_1", 1)
        with pytest.raises(NotConfirmed, match="again to keep waiting"):
            wf.undo_to("begun", within="50ms")
        with pytest.raises(EpochEnded):
            charge("cus_1", 2)
        threading.Timer(0.1, processed.ledger.compensate).start()
        story = wf.undo_to("begun")
        assert [s.fate for s in story.steps] == ["undone"]
        charge("cus_1", 3)
    assert isinstance(wf.outcome, Succeeded)
    assert WORLD == ["charge cus_1 1", "charge cus_1 3"]


def test_a_failed_read_after_a_rollback_does_not_deny_the_rollback(
    processed: ProcessedRuntime, monkeypatch: pytest.MonkeyPatch
) -> None:
    def fail_to_read(*_: object) -> None:
        raise LedgerUnavailable("its history cannot be read from the ledger.")

    @workflow.run("w")
    def be_interrupted() -> None:
        charge("cus_1", 1)
        raise KeyboardInterrupt

    with pytest.raises(KeyboardInterrupt):
        be_interrupted()
    with workflow("w", on_existing="resume") as wf:  # a resumed agent reads what other processes have written
        charge("cus_1", 1)
        wf.savepoint("paid")
        charge("cus_1", 2)
        with monkeypatch.context() as patch:
            patch.setattr(processed.ledger, "history", fail_to_read)
            with pytest.raises(NotConfirmed, match="again to get the report"):
                wf.undo_to("paid")
        assert names_undone(processed) == ["shop.charge"]
        assert [step.fate for step in wf.undo_to("paid").steps] == ["undone"]
        charge("cus_1", 3)
    assert isinstance(wf.outcome, Succeeded)
    assert names_undone(processed) == ["shop.charge"]


@irreversible("shop.announce")
def announce() -> None:
    WORLD.append("announce")


def test_a_failure_past_the_pivot_during_a_rollback_keeps_the_reports_savepoint(processed: ProcessedRuntime) -> None:
    def fail_then_undo() -> None:
        wait_for(lambda: processed.ledger.partition.workflow("w").header.epoch == 1)
        processed.ledger.add(WorkflowEvent("w", 1, WorkflowStatus.FAILED))
        processed.ledger.compensate()

    processed.ledger.undoing = False
    with workflow("w", policy=Policy(past_pivot=PastPivot.FINISH)) as wf:
        announce()
        wf.savepoint("announced")
        charge("cus_1", 1)
        threading.Thread(target=fail_then_undo).start()
        story = wf.undo_to("announced", within="5s")
    assert (story.savepoint, story.epoch) == ("announced", 2)
    assert "further back" not in story.text
    assert names_undone(processed) == ["shop.charge"]


def test_a_status_from_before_the_request_does_not_confirm_the_rollback(processed: ProcessedRuntime) -> None:
    """Another process went back to the savepoint before; what this one called in between is condemned, too."""
    with workflow("w") as wf:
        wf.savepoint("begun")
        processed.ledger.answering = processed.ledger.undoing = False
        asked = WorkflowEvent("w", 0, WorkflowStatus.ROLLBACK_REQUESTED, savepoint="begun", instance="another's")
        processed.ledger.add(asked)
        before = processed.ledger.partition.workflow("w")
        assert before is not None
        told = build_status_record(before, clock.wall_ms())
        charge("cus_1", 1)
        threading.Timer(0.05, processed.ledger.publish_status, [told]).start()
        with pytest.raises(NotConfirmed):
            wf.undo_to("begun", within="200ms")
        processed.ledger.answering = True
        processed.ledger.compensate()
        assert wf.undo_to("begun").open == ()
    assert names_undone(processed) == ["shop.charge"]


def test_a_call_in_flight_in_another_thread_is_undone_when_it_lands(processed: ProcessedRuntime) -> None:
    with workflow("w") as wf:
        wf.savepoint("begun")
        inside = threading.Thread(target=wf.bind(slow))
        inside.start()
        wait_for(lambda: any(isinstance(f, StepEvent) for f in processed.ledger.all_events()))
        stories: list[Story] = []
        undoing = threading.Thread(target=lambda: stories.append(wf.undo_to("begun")))
        undoing.start()
        wait_for(lambda: wf.status() is Phase.RUNNING and applied_epoch(processed) == 1)
        assert not stories  # the call is open
        GATE.set()
        inside.join()
        undoing.join()
        assert len(processed.ledger.undone) == 1
    assert isinstance(wf.outcome, Succeeded)


def applied_epoch(processed: ProcessedRuntime) -> int:
    found = processed.ledger.partition.workflow("w")
    assert found is not None
    return found.header.epoch


def test_an_unknown_savepoint_is_rejected_and_no_rollback_is_requested(processed: ProcessedRuntime) -> None:
    with workflow("w") as wf:
        wf.savepoint("paid")
        with pytest.raises(Rejected, match="Its savepoints are: 'paid'"):
            wf.undo_to("piad")
    assert isinstance(wf.outcome, Succeeded)


def test_a_savepoint_that_was_undone_can_not_be_undone_to(processed: ProcessedRuntime) -> None:
    with workflow("w") as wf:
        wf.savepoint("first")
        wf.savepoint("second")
        wf.undo_to("first")
        with pytest.raises(Rejected, match="Its savepoints are: 'first'"):
            wf.undo_to("second")


def test_a_resumed_agent_ignores_late_events_of_an_older_run(
    processed: ProcessedRuntime,
) -> None:
    with pytest.raises(KeyboardInterrupt), workflow("w"):  # noqa: PT012
        charge("cus_1", 1)
        raise KeyboardInterrupt
    made = [event for event in processed.ledger.all_events() if isinstance(event, StepEvent)]
    for event in made:
        processed.ledger.add(replace(event, workflow_offset=999, step_id="old", call_id="old"))
    processed.ledger.add(WorkflowEvent("w", 0, WorkflowStatus.SAVEPOINT, workflow_offset=999, savepoint="old"))
    with workflow("w", on_existing="resume") as wf:
        with pytest.raises(Rejected, match="no savepoint"):
            wf.undo_to("old")
        charge.options(call_id="old")("cus_1", 1)
    assert isinstance(wf.outcome, Succeeded)
    assert WORLD == ["charge cus_1 1", "charge cus_1 1"]
    assert processed.ledger.undone == []


def asked(savepoint: str | None) -> WorkflowEvent:
    status = WorkflowStatus.ROLLBACK_REQUESTED
    return WorkflowEvent("w", 0, status, writer=Party.PERSON, by="alice", savepoint=savepoint)


def test_after_an_operators_partial_rollback_calls_are_rejected_until_the_agent_awaits_it(
    processed: ProcessedRuntime,
) -> None:
    with workflow("w") as wf:
        wf.savepoint("begun")
        charge("cus_1", 1)
        processed.ledger.add(asked("begun"))
        with pytest.raises(EpochEnded, match=r"has not awaited.*requested by alice; back to savepoint 'begun'"):
            charge("cus_1", 2)
        with pytest.raises(EpochEnded):
            wf.savepoint("another")
        wf.undo_to("begun")
        charge("cus_1", 3)
    assert isinstance(wf.outcome, Succeeded)
    assert WORLD == ["charge cus_1 1", "charge cus_1 3"]


@pytest.mark.parametrize(
    ("persons", "agents", "undone"), [("late", "late", 1), ("early", "late", 2), ("late", "early", 2)]
)
@pytest.mark.parametrize("is_heard", [True, False], ids=["heard of", "racing"])
def test_the_wider_of_two_rollbacks_is_done_and_the_report_lists_every_step(
    processed: ProcessedRuntime, persons: str, agents: str, undone: int, is_heard: bool
) -> None:
    with workflow("w") as wf:
        for cents, name in enumerate(("early", "late"), 1):
            wf.savepoint(name)
            charge("cus_1", cents)
        processed.ledger.answering = is_heard
        processed.ledger.add(asked(persons))
        processed.ledger.answering = True
        story = wf.undo_to(agents)
        assert [step.fate for step in story.steps] == ["undone"] * undone
        assert [step.step_id for step in story.steps] == processed.ledger.undone
        assert story.savepoint == min(persons, agents)
    assert wf.outcome == Succeeded()


def test_a_resumed_agent_cannot_roll_back_to_an_ambiguous_savepoint_name(
    processed: ProcessedRuntime, monkeypatch: pytest.MonkeyPatch
) -> None:
    now_ms = clock.wall_ms()
    monkeypatch.setattr(clock, "wall_ms", lambda: now_ms)  # two of one millisecond are two
    monkeypatch.setattr(clock, "now", lambda: Instant(elapsed_ms=clock.elapsed_ms(), wall_ms=now_ms))
    with workflow("w") as wf:
        for cents in (1, 2):
            wf.savepoint("item")
            charge("cus_1", cents)
        wf.leave_open("1h")
    with workflow("w", on_existing="resume") as wf:
        wf.savepoint("item")
        charge("cus_1", 1)
        with pytest.raises(Rejected, match="a unique name"):
            wf.undo_to("item")
        assert processed.ledger.undone == []
        wf.savepoint("item")
        assert len(wf.undo_to("item").steps) == 1


def test_a_success_after_an_operators_partial_rollback_is_not_accepted(processed: ProcessedRuntime) -> None:
    with pytest.raises(WorkflowTurned, match="its success was not accepted"), workflow("w") as wf:  # noqa: PT012
        wf.savepoint("begun")
        charge("cus_1", 1)
        processed.ledger.add(asked("begun"))
    assert processed.ledger.phase("w") is Phase.RUNNING  # till its lease finds that nobody goes on


def test_an_agent_that_fails_after_a_partial_rollback_is_fully_undone(processed: ProcessedRuntime) -> None:
    with pytest.raises(KeyError), workflow("w") as wf:  # noqa: PT012
        charge("cus_1", 1)
        wf.savepoint("paid")
        charge("cus_1", 2)
        wf.undo_to("paid")
        charge("cus_1", 3)
        raise KeyError
    assert processed.ledger.phase("w") is Phase.COMPENSATED
    assert len(processed.ledger.undone) == 3


def test_an_agent_may_request_a_full_rollback(processed: ProcessedRuntime) -> None:
    with pytest.raises(WorkflowTurned), workflow("w") as wf:  # noqa: PT012
        charge("cus_1", 1)
        wf.undo_all("never mind")
        charge("cus_1", 2)
    assert WORLD == ["charge cus_1 1"]
    assert processed.ledger.phase("w") is Phase.COMPENSATED


def shop(wf: workflow, cents: int) -> None:
    """What an agent in plain code does from the top each time it is run."""
    charge("cus_1", 1)
    wf.savepoint("paid")
    charge("cus_1", cents)


def test_an_agent_resumed_after_a_rollback_finds_the_kept_calls_and_not_the_undone_ones(
    processed: ProcessedRuntime,
) -> None:
    with workflow("w") as wf:
        shop(wf, 2)
        wf.undo_to("paid")
        charge("cus_1", 2)
        wf.leave_open("1h")
    with workflow("w", on_existing="resume") as wf:
        shop(wf, 2)  # both are there
    assert WORLD == ["charge cus_1 1", "charge cus_1 2", "charge cus_1 2"]
    assert isinstance(wf.outcome, Succeeded)


def test_a_call_that_was_undone_is_made_again_by_a_resumed_agent(processed: ProcessedRuntime) -> None:
    with workflow("w") as wf:
        shop(wf, 2)
        wf.undo_to("paid")
        wf.leave_open("1h")
    with workflow("w", on_existing="resume") as wf:
        shop(wf, 2)
    assert WORLD == ["charge cus_1 1", "charge cus_1 2", "charge cus_1 2"]
    ids = [f.step_id for f in processed.ledger.steps("w") if f.status is StepStatus.STARTED]
    assert len(set(ids)) == 3


def test_a_call_that_an_operator_undid_is_made_again_by_a_resumed_agent(processed: ProcessedRuntime) -> None:
    with workflow("w") as wf:
        shop(wf, 2)
        processed.ledger.add(asked("paid"))
        wf.undo_to("paid")
        wf.leave_open("1h")
    with workflow("w", on_existing="resume") as wf:
        shop(wf, 2)
    assert WORLD == ["charge cus_1 1", "charge cus_1 2", "charge cus_1 2"]


def test_a_savepoint_from_before_a_resume_is_found_and_not_taken_again(processed: ProcessedRuntime) -> None:
    with workflow("w") as wf:
        shop(wf, 2)
        wf.leave_open("1h")
    with workflow("w", on_existing="resume") as wf:
        shop(wf, 2)
        wf.undo_to("paid")
    assert len(processed.ledger.undone) == 1  # the second charge, though the first instance made it
    taken = [f for f in processed.ledger.all_events() if isinstance(f, WorkflowEvent) and f.savepoint]
    assert [f.status.value for f in taken] == ["SAVEPOINT", "ROLLBACK_REQUESTED"]


def test_an_agent_that_resumes_beside_another_recognises_its_own_savepoints(processed: ProcessedRuntime) -> None:
    """It reads what others wrote, and there its own savepoint stands too."""
    with workflow("w") as first:
        first.leave_open("1h")
    with workflow("w", on_existing="resume") as wf:
        wf.savepoint("paid")
        charge.options(tool_call_id="a")("cus_1", 1)  # looks for others
        wf.savepoint("paid")  # of the same name, further on
        charge("cus_1", 2)
        wf.undo_to("paid")
    assert len(processed.ledger.undone) == 1


def test_a_savepoint_over_an_open_call_is_void_and_the_report_says_so(processed: ProcessedRuntime) -> None:
    with workflow("w") as wf:
        wf.savepoint("begun")
        inside = threading.Thread(target=wf.bind(slow))
        inside.start()
        wait_for(lambda: any(isinstance(f, StepEvent) for f in processed.ledger.all_events()))
        wf.savepoint("booked")
        GATE.set()
        inside.join()
        story = wf.undo_to("booked")
        assert story.savepoint == "begun"
        assert "went further back than the requested savepoint 'booked'" in str(story)
        assert len(processed.ledger.undone) == 1
    assert isinstance(wf.outcome, Succeeded)


def test_where_nothing_is_recorded_savepoints_do_nothing(monkeypatch: pytest.MonkeyPatch) -> None:
    with processed_runtime(mode="off"), workflow("w") as wf:  # type: ignore[arg-type]
        wf.savepoint("begun")
        assert "Nothing was undone" in str(wf.undo_to("begun"))


def test_an_observed_agent_is_never_delayed_by_a_savepoint() -> None:
    with processed_runtime(mode="observe") as processed, workflow("w") as wf:  # type: ignore[arg-type]
        wf.savepoint("begun")
        charge("cus_1", 1)
        assert "Nothing was undone" in str(wf.undo_to("begun"))
        charge("cus_1", 2)
    assert processed.ledger.undone == []
    assert processed.ledger.phase("w") is Phase.SUCCEEDED


@pytest.mark.parametrize("name", ["", "x" * 201])
def test_an_invalid_savepoint_name_is_rejected_at_once(processed: ProcessedRuntime, name: str) -> None:
    with workflow("w") as wf, pytest.raises(ValueError, match="1 to 200 characters"):
        wf.savepoint(name)


def test_a_policy_travels_with_the_start_of_a_workflow(processed: ProcessedRuntime) -> None:
    with pytest.raises(WorkflowTurned), workflow("w", policy=Policy(failed_calls_max=0)) as wf:  # noqa: PT012
        with pytest.raises(Declined):
            charge("cus_1", -1)
        assert wf.status() is Phase.COMPENSATED
        charge("cus_1", 1)
    assert WORLD == []
