"""Agents that start child workflows, against the real state machine."""

from __future__ import annotations

import asyncio
from collections.abc import Iterator

import pytest
from tests.support.flow_driver import CONFIG
from tests.support.processed_ledger import ProcessedRuntime, processed_runtime
from tests.support.shop_tools import WORLD, charge, reserve, wait_for

from amends.producers import ProducerSettings, Succeeded, workflow
from amends.producers.execution import clock
from amends.producers.execution.runtime import Runtime
from amends.producers.flows.child_workflows import STOPPED_LEASE_MS, ParentReference
from amends.producers.flows.lifecycle import Opening, open_flow
from amends.producers.model.effects import Acknowledged, Follow, Instant, ReadClock, Uncertain, Unwritten, WriteEvent
from amends.producers.testing import memory_runtime
from amends.schemas.attributes.workflows import BEHIND
from amends.schemas.commands import Phase
from amends.schemas.facts import Party, StepEvent, StepStatus, WorkflowEvent, WorkflowStatus
from amends.schemas.payload.codec import decode_payload
from amends.tools.errors import AlreadyRunning, LedgerUnavailable, LedgerUncertain, Rejected, WorkflowTurned


@pytest.fixture
def processed() -> Iterator[ProcessedRuntime]:
    WORLD.clear()
    with processed_runtime() as found:
        yield found


def undone(processed: ProcessedRuntime) -> list[str]:
    """What was undone, in order, as the amounts of the charges."""
    started = {
        event.step_id: event
        for event in processed.ledger.all_events()
        if isinstance(event, StepEvent) and event.status is StepStatus.STARTED
    }
    return [str(decode_payload(started[id].input_payload or b"")["cents"]) for id in processed.ledger.undone]


def roll_back(processed: ProcessedRuntime, id: str) -> None:
    asked = WorkflowEvent(id, 0, WorkflowStatus.ROLLBACK_REQUESTED, writer=Party.PERSON, by="ann")
    processed.ledger.add(asked)


@workflow.run("shipping")
def shipping() -> None:
    """A child for which there is no van."""
    charge("cus_1", 2)
    raise RuntimeError("no van")


# --- what a child is --------------------------------------------------------------------------------------------------


def test_a_workflow_begun_in_another_is_its_child_and_its_finished_work_is_undone_with_it(
    processed: ProcessedRuntime,
) -> None:
    @workflow.run("order")
    def order() -> None:
        charge("cus_1", 1)
        with workflow("shipping") as child:
            charge("cus_1", 2)
        assert child.outcome == Succeeded()
        charge("cus_1", 3)
        raise RuntimeError("sold out")

    with pytest.raises(RuntimeError, match="sold out"):
        order()
    assert undone(processed) == ["3", "2", "1"]
    assert processed.ledger.phase("order") == processed.ledger.phase("shipping") == Phase.COMPENSATED


async def test_a_task_begins_a_child_too(processed: ProcessedRuntime) -> None:
    @workflow.run("order")
    async def order() -> None:
        async with workflow("shipping"):
            charge("cus_1", 2)
        raise RuntimeError("sold out")

    with pytest.raises(RuntimeError, match="sold out"):
        await order()
    assert undone(processed) == ["2"]
    assert processed.ledger.phase("order") == processed.ledger.phase("shipping") == Phase.COMPENSATED


@pytest.mark.failure_case("C15")
def test_a_child_that_fails_is_undone_and_its_parent_decides_for_itself(processed: ProcessedRuntime) -> None:
    with workflow("order") as parent:
        charge("cus_1", 1)
        with pytest.raises(RuntimeError, match="no van"):
            shipping()
        charge("cus_1", 3)
    assert parent.outcome == Succeeded()
    assert undone(processed) == ["2"]


def test_an_uncaught_error_of_a_child_fails_its_parent(processed: ProcessedRuntime) -> None:
    @workflow.run("order")
    def order() -> None:
        charge("cus_1", 1)
        shipping()

    with pytest.raises(RuntimeError, match="no van"):
        order()
    assert undone(processed) == ["2", "1"]


def test_a_detached_workflow_is_independent(processed: ProcessedRuntime) -> None:
    @workflow.run("order")
    def order() -> None:
        with workflow("newsletter", detached=True):
            charge("cus_1", 2)
        raise RuntimeError("sold out")

    with pytest.raises(RuntimeError, match="sold out"):
        order()
    assert undone(processed) == []
    assert processed.ledger.phase("newsletter") is Phase.SUCCEEDED


def test_a_child_may_be_begun_in_another_process_by_a_reference(processed: ProcessedRuntime) -> None:
    other = Runtime(ProducerSettings(standing_within_ms=500, confirm_within_ms=500), processed.ledger)
    with workflow("order") as parent:
        reference = parent.reference()
    with workflow("shipping", parent=reference, runtime=other):
        charge("cus_1", 2)
    roll_back(processed, "order")
    assert undone(processed) == ["2"]
    other.close()


async def test_a_task_gives_a_reference(processed: ProcessedRuntime) -> None:
    async with workflow("order: 1") as parent:
        read = ParentReference.read(await parent.reference_async())
    assert (read.workflow_id, read.workflow_offset, read.epoch) == ("order: 1", 0, 0)


def test_undoing_to_a_savepoint_undoes_the_children_begun_since(processed: ProcessedRuntime) -> None:
    with workflow("order") as parent:
        parent.savepoint("begun")
        with workflow("shipping"):
            charge("cus_1", 2)
        story = parent.undo_to("begun")
        assert [(step.tool_name, step.fate) for step in story.steps] == [("workflow shipping", "undone")]
    assert parent.outcome == Succeeded()
    assert undone(processed) == ["2"]


def test_a_scope_of_the_same_id_is_no_child_of_itself(processed: ProcessedRuntime) -> None:
    with workflow("order"), workflow("order", on_existing="resume"):
        charge("cus_1", 1)
    events = [f for f in processed.ledger.events("order") if isinstance(f, WorkflowEvent)]
    assert all(event.status is not WorkflowStatus.CHILD_STARTED for event in events)


# --- a parent that is resumed -----------------------------------------------------------------------------------------


def from_the_top(order: workflow, *, by_reference: bool = False) -> None:
    with workflow("shipping", on_existing="resume", parent=order.reference() if by_reference else None) as child:
        child.savepoint("begun")
        charge("cus_1", 1)
        with workflow("label", on_existing="resume"):
            charge("cus_1", 2)
    assert child.outcome == Succeeded()
    order.savepoint("shipped")
    charge("cus_1", 3)


@pytest.mark.parametrize("by_reference", [False, True])
@pytest.mark.parametrize("hours", [0, 48])
def test_a_resumed_parent_finds_its_finished_children_in_their_original_positions_at_any_age(
    processed: ProcessedRuntime, monkeypatch: pytest.MonkeyPatch, hours: int, by_reference: bool
) -> None:
    with workflow("order") as order:
        from_the_top(order)
        order.leave_open("3d")
    now_ms = clock.wall_ms
    monkeypatch.setattr(clock, "wall_ms", lambda: now_ms() + hours * 3_600_000)
    with workflow("order", on_existing="resume") as order:
        assert (processed.ledger.partition.workflow("shipping") is None) == bool(hours)
        from_the_top(order, by_reference=by_reference)
        assert len(WORLD) == 3
        assert [step.tool_name for step in order.undo_to("shipped").steps] == ["shop.charge"]
        assert undone(processed) == ["3"]
    roll_back(processed, "order")
    assert undone(processed) == ["3", "2", "1"]
    assert processed.ledger.phase("order") is Phase.COMPENSATED


def test_a_job_redelivered_after_its_success_finds_its_savepoints_and_children(
    processed: ProcessedRuntime,
) -> None:
    for _ in range(2):
        with workflow("order", on_existing="resume") as order:
            from_the_top(order)
        assert (order.outcome, len(WORLD)) == (Succeeded(), 3)


def test_after_its_success_a_parent_starts_no_new_child_by_reference_either(processed: ProcessedRuntime) -> None:
    with workflow("order") as order:
        from_the_top(order)
    with workflow("order", on_existing="resume") as order:
        from_the_top(order, by_reference=True)
        with pytest.raises(Rejected, match="accepts no new calls"), workflow("another", parent=order.reference()):
            charge("cus_1", 4)
    assert len(WORLD) == 3


@pytest.mark.parametrize("by_reference", [False, True])
def test_an_undone_and_evicted_child_is_started_again_once(
    processed: ProcessedRuntime, monkeypatch: pytest.MonkeyPatch, by_reference: bool
) -> None:
    now_ms = clock.wall_ms
    for day in range(3):
        monkeypatch.setattr(clock, "wall_ms", lambda day=day: now_ms() + day * 86_400_000)
        with workflow("order", on_existing="resume") as order:
            for cents, id in enumerate(("packing", "shipping")):
                order.savepoint(id)
                with workflow(id, on_existing="resume", parent=order.reference() if by_reference else None):
                    charge("cus_1", cents)
            if day == 0:
                order.undo_to("shipping")
            order.leave_open("3d")
    assert WORLD == ["charge cus_1 0", "charge cus_1 1", "charge cus_1 1"]


def test_a_child_between_two_savepoints_of_one_name_makes_the_name_ambiguous(processed: ProcessedRuntime) -> None:
    with workflow("order") as order:
        order.savepoint("shipped")
        from_the_top(order)
        order.leave_open("1h")
    with workflow("order", on_existing="resume") as order:
        order.savepoint("shipped")
        with pytest.raises(Rejected, match="a unique name"):
            order.undo_to("shipped")


def test_a_child_reports_no_success_until_its_parent_has_been_notified(processed: ProcessedRuntime) -> None:
    processed.ledger.fault = lambda event: Unwritten("down") if event.status is WorkflowStatus.CHILD_CLOSED else None
    with workflow("order"), workflow("shipping", lease="300ms"):
        pass
    assert processed.ledger.phase("shipping") is Phase.RUNNING
    processed.ledger.up()
    wait_for(lambda: processed.ledger.phase("shipping") is Phase.SUCCEEDED)


def test_a_child_is_not_undone_for_a_second_one_that_was_refused_its_id(processed: ProcessedRuntime) -> None:
    with workflow("order") as order:
        with workflow("shipping"):
            charge("cus_1", 1)
        order.savepoint("shipped")
        with pytest.raises(AlreadyRunning), workflow("shipping"):
            charge("cus_1", 2)
        assert [step.fate for step in order.undo_to("shipped").steps] == ["there was nothing to undo"]
    assert undone(processed) == []


# --- what is refused --------------------------------------------------------------------------------------------------


def test_a_parent_that_is_being_undone_begins_no_child(processed: ProcessedRuntime) -> None:
    @workflow.run("order")
    def order() -> None:
        charge("cus_1", 1)
        roll_back(processed, "order")
        shipping()

    with pytest.raises(WorkflowTurned, match="it cannot start a child"):
        order()
    assert WORLD == ["charge cus_1 1"]
    assert processed.ledger.events("shipping") == []


def test_a_child_whose_parent_rolled_back_before_it_began_is_rejected_before_its_first_effect(
    processed: ProcessedRuntime,
) -> None:
    with workflow("order") as parent:
        charge("cus_1", 1)
        reference = parent.reference()
    roll_back(processed, "order")
    with pytest.raises(WorkflowTurned), workflow("shipping", parent=reference):
        charge("cus_1", 2)
    assert WORLD == ["charge cus_1 1"]
    assert processed.ledger.phase("shipping") is Phase.COMPENSATED


async def test_children_call_nothing_once_their_parent_rolls_back_and_are_undone_in_order(
    processed: ProcessedRuntime,
) -> None:
    begun, goes_on = asyncio.Event(), asyncio.Event()

    async def ships() -> None:
        async with workflow("shipping"), workflow("label"):
            charge("cus_1", 1)
            begun.set()
            await goes_on.wait()
            charge("cus_1", 3)

    processed.ledger.undoing = False
    async with workflow("order"):
        shipped = asyncio.create_task(ships())
        await begun.wait()
        charge("cus_1", 2)
    roll_back(processed, "order")
    goes_on.set()
    with pytest.raises(WorkflowTurned, match="part of its parent's rollback"):
        await shipped
    waits = processed.ledger.partition.workflow("label")
    assert waits is not None
    assert (waits.header.phase, waits.header.lease.duration_ms) == (Phase.RUNNING, STOPPED_LEASE_MS)
    processed.ledger.compensate()
    assert (undone(processed), len(WORLD)) == (["2", "1"], 2)
    wait_for(lambda: not any(processed.ledger._listeners.values()))


def test_a_child_continues_during_a_partial_rollback_that_does_not_include_it(processed: ProcessedRuntime) -> None:
    with workflow("order") as order, workflow("shipping") as child:
        order.savepoint("behind")
        order.undo_to("behind")
        charge("cus_1", 1)
    assert child.outcome == Succeeded()


def test_a_child_that_could_not_be_announced_is_not_begun(processed: ProcessedRuntime) -> None:
    with workflow("order"):
        charge("cus_1", 1)
        processed.ledger.lose_acknowledgements()
        with pytest.raises(LedgerUncertain, match="child workflow 'shipping'"), workflow("shipping"):
            charge("cus_1", 2)
        processed.ledger.down()
        with pytest.raises(LedgerUnavailable, match="child workflow 'shipping'"), workflow("shipping"):
            charge("cus_1", 2)
        processed.ledger.up()
    assert processed.ledger.events("shipping") == []
    assert WORLD == ["charge cus_1 1"]


@pytest.mark.parametrize("answer", [Unwritten("down"), Uncertain("no answer")])
def test_no_start_is_written_without_the_acknowledgement_of_the_parent(answer: Unwritten | Uncertain) -> None:
    flow = open_flow(Opening(CONFIG, "i"), ParentReference("order", 3, 0, 30_000))
    assert isinstance(next(flow), Follow)
    assert isinstance(flow.send(None), ReadClock)
    announced = flow.send(Instant(0))
    assert isinstance(announced, WriteEvent)
    assert announced.event.workflow_id == "order"
    with pytest.raises(LedgerUnavailable if isinstance(answer, Unwritten) else LedgerUncertain):
        flow.send(answer)


def test_a_start_that_comes_half_a_lease_after_its_announcement_is_not_written() -> None:
    flow = open_flow(Opening(CONFIG, "i"), ParentReference("order", 3, 0, 30_000))
    next(flow)
    flow.send(None)
    flow.send(Instant(1_000))
    assert isinstance(flow.send(Acknowledged(9, 5)), ReadClock)
    with pytest.raises(LedgerUnavailable, match="was not started: registering"):
        flow.send(Instant(16_000))


def test_a_child_says_where_it_was_announced() -> None:
    flow = open_flow(Opening(CONFIG, "i"), ParentReference("order", 3, 0, 30_000))
    next(flow)
    flow.send(None)
    flow.send(Instant(1_000))
    flow.send(Acknowledged(9, 5))
    started = flow.send(Instant(15_999))
    assert isinstance(started, WriteEvent)
    event = started.event
    assert isinstance(event, WorkflowEvent)
    assert (event.parent_workflow_id, event.parent_workflow_offset, event.child_started_at_ms) == ("order", 3, 5)
    assert event.attributes["child_started_offset"] == "9"


def test_a_workflow_that_begins_after_the_success_of_its_context_has_no_parent(processed: ProcessedRuntime) -> None:
    def ship() -> None:
        with workflow("shipping"):
            charge("cus_1", 2)

    with workflow("order") as earlier:
        begin = earlier.bind(ship)
    begin()
    roll_back(processed, "order")
    assert (len(WORLD), undone(processed)) == (1, [])


@pytest.mark.parametrize(("detached", "words"), [(True, "has no parent"), (False, "is a child of 'first'")])
def test_no_workflow_is_resumed_under_another_parent(processed: ProcessedRuntime, detached: bool, words: str) -> None:
    with workflow("first"), workflow("shipping", detached=detached) as child, workflow("second", detached=True):  # noqa: SIM117
        with pytest.raises(Rejected, match=words), workflow("shipping", on_existing="resume"):
            charge("cus_1", 2)
    assert WORLD == []
    assert child.outcome == Succeeded(), "who was refused has not taken it over"


def test_a_child_on_another_runtime_is_rejected_with_the_fix(processed: ProcessedRuntime) -> None:
    other = Runtime(ProducerSettings(), processed.ledger)
    with (
        workflow("order"),
        pytest.raises(Rejected, match=r"detached=True.*parent=wf\.reference"),
        workflow("shipping", runtime=other),
    ):
        pass
    other.close()


@pytest.mark.parametrize("text", ["order", "amends-parent:1:2:x", "amends-parent:1:2:3", "amends-parent::::order"])
def test_an_invalid_reference_is_rejected(text: str) -> None:
    with pytest.raises(ValueError, match=r"wf\.reference\(\)"):
        workflow("shipping", parent=text)


def test_a_child_of_a_parent_is_not_detached() -> None:
    with pytest.raises(ValueError, match="or detached=True, not both"):
        workflow("shipping", parent="amends-parent:1:2:3:order", detached=True)


def test_observe_mode_creates_no_parent_and_child_links() -> None:
    with memory_runtime(ProducerSettings(mode="observe")) as memory:
        with workflow("order") as parent:
            assert parent.reference() == ""
            with workflow("shipping", parent=parent.reference()), workflow("label"):
                pass
        events = memory.ledger.all_events()
    assert all(f.parent_workflow_id is None for f in events if isinstance(f, WorkflowEvent))


async def test_a_child_of_an_async_tool_call_is_the_workflows_child(processed: ProcessedRuntime) -> None:
    async with workflow("order"), workflow("shipping"):
        await reserve("chair")
    held = processed.ledger.partition.workflow("shipping")
    assert held is not None
    assert held.header.parent_link is not None
    assert held.header.parent_link.parent_id == "order"


def test_a_childs_savepoint_records_its_own_offset_and_not_its_parents(
    processed: ProcessedRuntime,
) -> None:
    """Parent and child may be on two partitions, whose offsets do not compare."""

    def as_on_a_longer_partition(event: WorkflowEvent | StepEvent) -> Acknowledged | None:
        return Acknowledged(5_000, clock.wall_ms()) if event.status is WorkflowStatus.CHILD_STARTED else None

    processed.ledger.fault = as_on_a_longer_partition
    with workflow("order"), workflow("shipping") as child:
        charge("cus_1", 1)
        child.savepoint("loaded")
    events = (event for event in processed.ledger.all_events() if isinstance(event, WorkflowEvent))
    (saved,) = (event for event in events if event.status is WorkflowStatus.SAVEPOINT)
    assert 0 <= int(saved.attributes[BEHIND]) < 10
