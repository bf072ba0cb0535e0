"""A workflow scope, one I/O operation at a time: opening, resuming, reporting success, failing and leaving."""

from __future__ import annotations

from dataclasses import replace

import pytest
from tests.support.flow_driver import CONFIG, RUNNING, FlowDriver

from amends.producers.flows.lifecycle import (
    Failed,
    LeftOpen,
    OnExisting,
    Opening,
    Succeeded,
    Turned,
    Unconfirmed,
    fail_flow,
    leave_flow,
    observed_end_flow,
    open_flow,
    require_own_workflow,
    succeed_flow,
)
from amends.producers.model.effects import Acknowledged, StatusView, Uncertain, Unwritten, Write
from amends.schemas.commands import Phase
from amends.schemas.facts import WorkflowEvent
from amends.tools.errors import AlreadyRunning, AmendsError, LedgerUnavailable, LedgerUncertain, WorkflowTurned

OPENING = Opening(CONFIG, "instance-1")
RESUMING = replace(OPENING, on_existing=OnExisting.RESUME)
OK = Acknowledged(8)


def test_the_status_topic_is_followed_before_the_start_is_written() -> None:
    world = FlowDriver()
    assert world.drive(open_flow(OPENING)) == 8
    assert world.kinds() == ["Follow", "ReadClock", "WriteEvent"]
    started = world.events()[0]
    assert isinstance(started, WorkflowEvent)
    assert (started.instance, started.lease_ms, started.epoch) == ("instance-1", 30_000, 0)


@pytest.mark.parametrize(
    ("write", "error"), [(Unwritten("down"), LedgerUnavailable), (Uncertain("?"), LedgerUncertain)]
)
def test_a_start_that_is_not_acknowledged_opens_nothing(write: Write, error: type[AmendsError]) -> None:
    with pytest.raises(error):
        FlowDriver(writes=[write]).drive(open_flow(OPENING))


def test_a_resume_waits_for_the_status_and_reads_the_history() -> None:
    world = FlowDriver(latest_status=RUNNING, writes=[OK])
    world.drive(open_flow(RESUMING))
    assert world.kinds() == [
        "Follow", "ReadClock", "WriteEvent", "AwaitStatus", "ReadHistory", "LoadHistory", "QueueEvent",
    ]  # fmt: skip
    assert world.written() == ["STARTED", "HEARTBEAT*"]  # its lease may have been that of a wait for a person


def test_resuming_a_missing_workflow_starts_it() -> None:
    world = FlowDriver(latest_status=replace(RUNNING, workflow_offset=8), writes=[OK])
    world.drive(open_flow(RESUMING))
    assert world.written() == ["STARTED"]
    assert "ReadHistory" not in world.kinds()


def test_a_rolled_back_workflow_is_not_resumed() -> None:
    with pytest.raises(WorkflowTurned):
        FlowDriver(latest_status=replace(RUNNING, phase=Phase.TURNED, epoch=1)).drive(open_flow(RESUMING))
    with pytest.raises(LedgerUnavailable):
        FlowDriver(latest_status=None).drive(open_flow(RESUMING))


def test_an_id_in_use_is_refused_unless_it_is_resumed() -> None:
    require_own_workflow(OPENING, 7, RUNNING)
    require_own_workflow(RESUMING, 8, RUNNING)
    with pytest.raises(AlreadyRunning, match="on_existing='resume'"):
        require_own_workflow(OPENING, 8, RUNNING)


def test_a_reported_success_waits_for_pending_writes_and_the_processors_confirmation() -> None:
    world = FlowDriver(end=replace(RUNNING, phase=Phase.SUCCEEDED))
    assert world.drive(succeed_flow(CONFIG)) == Succeeded()
    assert world.kinds() == ["AwaitStatus", "ReadClock", "AwaitPendingWrites", "WriteEvent", "AwaitEnd"]


@pytest.mark.parametrize("phase", [Phase.TURNED, Phase.COMPENSATED, Phase.CLOSED_WITH_LOSS])
def test_a_success_reported_after_the_rollback_is_answered_with_the_rollback(phase: Phase) -> None:
    end = StatusView(7, 1, phase)
    assert FlowDriver(end=end).drive(succeed_flow(CONFIG)) == Turned(end)
    assert FlowDriver(latest_status=end).drive(succeed_flow(CONFIG)) == Turned(end)


def test_a_new_epoch_is_no_success() -> None:
    end = replace(RUNNING, epoch=1)
    assert FlowDriver(end=end).drive(succeed_flow(CONFIG)) == Turned(end)


def test_without_the_processors_reply_a_success_is_not_confirmed() -> None:
    for world, written in (
        (FlowDriver(latest_status=None), []),
        (FlowDriver(end=None), ["SUCCEEDED"]),
        (FlowDriver(are_writes_done=False), ["SUCCEEDED*"]),
        (FlowDriver(writes=[Uncertain("?")]), ["SUCCEEDED", "SUCCEEDED*"]),
        (FlowDriver(writes=[Unwritten("down")]), ["SUCCEEDED", "SUCCEEDED*"]),
    ):
        assert isinstance(world.drive(succeed_flow(CONFIG)), Unconfirmed)
        assert world.written() == written


def test_an_agent_that_failed_says_so_for_its_epoch() -> None:
    world = FlowDriver(latest_status=replace(RUNNING, epoch=2))
    assert world.drive(fail_flow(CONFIG, ValueError("no stock"))) == Failed("ValueError: no stock")
    event = world.events()[0]
    assert (event.status, event.epoch, event.workflow_offset) == ("FAILED", 2, 7)
    assert event.error is not None
    assert event.error.type == "builtins.ValueError"


def test_a_failure_that_cannot_be_written_stays_pending() -> None:
    world = FlowDriver(writes=[Uncertain("?")])
    world.drive(fail_flow(CONFIG, ValueError()))
    assert world.written() == ["FAILED", "FAILED*"]


def test_no_failure_is_written_for_a_rolled_back_or_unconfirmed_workflow() -> None:
    rolling_back = StatusView(7, 1, Phase.TURNED)
    world = FlowDriver(latest_status=rolling_back)
    assert world.drive(fail_flow(CONFIG, ValueError())) == Turned(rolling_back)
    assert not world.written()
    unanswered = FlowDriver(latest_status=None)
    assert isinstance(unanswered.drive(fail_flow(CONFIG, ValueError())), LeftOpen)
    assert not unanswered.written()


def test_a_workflow_left_open_gets_the_lease_it_is_left_with() -> None:
    world = FlowDriver()
    assert world.drive(leave_flow(CONFIG, 259_200_000, "a person is asked")) == LeftOpen("a person is asked")
    event = world.events()[0]
    assert isinstance(event, WorkflowEvent)
    assert (event.status, event.lease_ms) == ("HEARTBEAT", 259_200_000)


def test_an_observed_end_waits_for_nothing() -> None:
    for error in (None, ValueError()):
        world = FlowDriver(writes=[Unwritten("down")])
        world.drive(observed_end_flow(CONFIG, error))
        assert world.kinds() == ["ReadStatus", "ReadClock", "QueueEvent"]


@pytest.mark.parametrize("point", range(5))
def test_a_scope_killed_at_any_point_of_reporting_success_tries_nothing_more(point: int) -> None:
    world = FlowDriver(end=replace(RUNNING, phase=Phase.SUCCEEDED))
    flow = succeed_flow(CONFIG)
    answer = None
    for _ in range(point):
        answer = world.perform(flow.send(answer))
    flow.close()


@pytest.mark.parametrize("point", range(5))
def test_an_interruption_while_reporting_success_propagates(point: int) -> None:
    world = FlowDriver(end=replace(RUNNING, phase=Phase.SUCCEEDED), interrupt_at=point)
    with pytest.raises(KeyboardInterrupt):
        world.drive(succeed_flow(CONFIG))
    assert len(world.effects) == point + 1
