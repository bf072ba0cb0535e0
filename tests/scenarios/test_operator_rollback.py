"""End to end in memory: an operator rolls back workflows from the command line."""

from __future__ import annotations

from collections.abc import Sequence

import pytest
from tests.support.pipeline import MemoryPipeline

from amends.console.decisions.rollback import (
    OperatorRequest,
    RollbackTarget,
    build_rollback_event,
    reason_to_skip,
    select_rollback_targets,
    target_from_ledger,
    target_from_status,
)
from amends.console.views.read_model import WorkflowFilter
from amends.console.views.steps import LedgerEntry
from amends.processors.output.status import build_status_record
from amends.producers import workflow
from amends.schemas.commands import StatusRecord
from amends.tools import WorkflowTurned, compensable

WHOLE, BACK = OperatorRequest("ann", "a bad prompt"), OperatorRequest("ann", "a bad prompt", "saved")


class Fleet:
    def __init__(self, pipeline: MemoryPipeline) -> None:
        self._whole = pipeline
        self.undone: list[int] = []

        @compensable("shop.do")
        def do(number: int) -> None: ...

        @do.undo(arguments={"number": "input.number"})
        def undo(number: int) -> None:
            self.undone.append(number)

        self.do = do
        pipeline.tools.add(do)

    def rows(self) -> list[StatusRecord]:
        ids = dict.fromkeys(event.workflow_id for event in self._whole.all_events())
        return [build_status_record(held, 0) for held in map(self._whole.partition.workflow, ids) if held is not None]

    def on_the_ledger(self) -> RollbackTarget:
        found = target_from_ledger(
            "w", [LedgerEntry(offset, 0, event) for offset, event in enumerate(self._whole.all_events())]
        )
        assert found is not None
        return found

    def ask(self, subjects: Sequence[RollbackTarget], request: OperatorRequest) -> list[str]:
        asked = [subject for subject in subjects if not reason_to_skip(subject, request)]
        for subject in asked:
            self._whole.add(build_rollback_event(subject, request, self._whole.now_ms))
        return sorted(subject.workflow_id for subject in asked)

    def contain(self, agent: str, since_ms: int | None = None) -> list[str]:
        return self.ask(
            select_rollback_targets(self.rows(), WorkflowFilter(agent=agent, started_since_ms=since_ms), WHOLE), WHOLE
        )


@pytest.fixture
def fleet(pipeline: MemoryPipeline) -> Fleet:
    return Fleet(pipeline)


def test_parent_and_children_are_undone_in_order_however_often_they_are_contained(
    pipeline: MemoryPipeline, fleet: Fleet
) -> None:
    with workflow("w", agent="bad"):
        fleet.do(1)
        with workflow("child", agent="good"), workflow("grandchild", agent="bad"):
            fleet.do(2)
        fleet.do(3)
    assert (fleet.contain("bad"), fleet.contain("bad")) == (["w"], [])
    pipeline.work(30)
    assert fleet.undone == [3, 2, 1]


def test_a_child_whose_parent_is_not_contained_gets_its_own_rollback_request(fleet: Fleet) -> None:
    with workflow("w", agent="good"), workflow("child", agent="bad"):
        fleet.do(1)
    assert fleet.contain("bad") == ["child"]


def test_a_child_that_still_runs_is_stopped_at_once(fleet: Fleet) -> None:
    with pytest.raises(WorkflowTurned), workflow("w", agent="bad"), workflow("child", agent="bad"):
        assert fleet.contain("bad") == ["child", "w"]


def test_a_resumed_workflow_is_selected_by_the_time_its_agent_resumed_it(
    pipeline: MemoryPipeline, fleet: Fleet
) -> None:
    since_ms = pipeline.now_ms + 60_000
    for agent in ("first", "second", "third"):
        with workflow("w", agent=agent, on_existing="resume") as wf:
            wf.leave_open("3d")
        pipeline.pass_by(3_600_000)
    assert (fleet.contain("first", since_ms), fleet.contain("second", since_ms)) == ([], ["w"])


@pytest.mark.parametrize("is_forgotten", [False, True])
def test_an_operator_can_roll_back_to_a_savepoint_in_any_epoch_and_the_rest_later(
    pipeline: MemoryPipeline, fleet: Fleet, is_forgotten: bool
) -> None:
    with workflow("w", agent="bad") as wf:
        fleet.do(1)
        wf.savepoint("saved")
        wf.undo_to("saved")
        fleet.do(2)
    fleet.ask([fleet.on_the_ledger()], OperatorRequest("ann", "a slip of the pen", "svaed"))
    fleet.ask([fleet.on_the_ledger() if is_forgotten else target_from_status(fleet.rows()[0])], BACK)
    pipeline.work(10)
    assert fleet.undone == [2]
    for subject in (fleet.on_the_ledger(), target_from_status(fleet.rows()[0])):
        assert "only be rolled back entirely" in reason_to_skip(subject, BACK)
    assert (fleet.contain("bad"), fleet.contain("bad")) == (["w"], [])
    pipeline.work(10)
    assert fleet.undone == [2, 1]
