"""The state machine makes the same decisions under any order and repetition of events that the writers allow.

The writers are the agent's processes (one attempt each), probes, the party that starts the rollback, and compensators.
An event waits only for its causes: an undo for the rollback and for its step, and a response for its request.
"""

from __future__ import annotations

import dataclasses
from dataclasses import dataclass, field

from hypothesis import given, settings
from hypothesis import strategies as st
from tests.support.event_samples import CONTRACTS, START, Sample, ledger_of, partition

from amends.processors.model.state.step import CallStatus
from amends.processors.model.state.undo import UndoState
from amends.processors.model.step_queries import call_status
from amends.schemas.attributes.workflows import BEHIND
from amends.schemas.contract import Contract
from amends.schemas.facts import (
    Decision,
    LedgerEvent,
    Party,
    Resolution,
    StepEvent,
    StepStatus,
    UndoEvent,
    UndoStatus,
    WorkflowEvent,
    WorkflowStatus,
)
from amends.schemas.serialization.codec import encode

UNDOABLE = (CONTRACTS[0], CONTRACTS[1], CONTRACTS[2], CONTRACTS[7])
ENDS = (StepStatus.SUCCEEDED, StepStatus.FAILED, StepStatus.UNKNOWN, StepStatus.NOT_EXECUTED)


@dataclass
class History:
    """Events in one possible order, each with the events that must precede it."""

    events: list[LedgerEvent] = field(default_factory=list)
    needs: list[tuple[int, ...]] = field(default_factory=list)

    def add(self, event: LedgerEvent, *needs: int) -> int:
        self.events.append(event)
        self.needs.append(needs)
        return len(self.events) - 1

    def ordered(self, draw: st.DrawFn) -> list[int]:
        """Return another order that is possible."""
        left, order = set(range(len(self.events))), list[int]()
        while left:
            ready = sorted(n for n in left if not left.intersection(self.needs[n]))
            order.append(draw(st.sampled_from(ready)))
            left.discard(order[-1])
        return order

    def repeated(self, order: list[int], draw: st.DrawFn) -> list[int]:
        """Return the order with some events a second time, anywhere after the first."""
        for number in draw(st.lists(st.sampled_from(order), min_size=1, max_size=12)):
            order = list(order)
            order.insert(draw(st.integers(order.index(number) + 1, len(order))), number)
        return order


def _step_event(step: str, contract: Contract, attempt: str, status: StepStatus) -> StepEvent:
    return StepEvent(
        "w",
        step,
        attempt,
        0,
        status,
        contract.tool_name,
        side_effect_classification=contract.effect,
        contract=encode(contract) if status is StepStatus.STARTED else None,
        undo_arguments=b'{"id":1}' if status is StepStatus.SUCCEEDED else None,
    )


@st.composite
def histories(draw: st.DrawFn) -> History:
    history = History()
    trigger = draw(st.sampled_from(("failed", "failed", "asked", "claimed", "returned", "none")))
    contracts = draw(st.lists(st.sampled_from(UNDOABLE), min_size=1, max_size=3))
    savepoint = _savepoint(history, draw) if trigger == "returned" else None
    rollback = _roll_back(history, trigger, savepoint)
    for number, each in enumerate(contracts):
        # Each step has its own tool, because it depends on the order whether an equal call counts as a repeat.
        contract = dataclasses.replace(each, tool_name=f"{each.tool_name}-{number}")
        _step(history, f"s{number}", contract, rollback, draw, () if savepoint is None else (savepoint,))
    if trigger == "claimed":  # an agent reports success after all its calls
        claim = WorkflowEvent("w", 0, WorkflowStatus.SUCCEEDED)
        history.add(claim, *range(len(history.events)))
    return history


def _savepoint(history: History, draw: st.DrawFn) -> int:
    """Add some finished calls, and a savepoint that must follow them."""
    for number in range(draw(st.integers(0, 2))):
        contract = dataclasses.replace(UNDOABLE[0], tool_name=f"before-{number}")
        started = history.add(_step_event(f"b{number}", contract, "p1", StepStatus.STARTED))
        end = draw(st.sampled_from((StepStatus.SUCCEEDED, StepStatus.FAILED)))
        history.add(_step_event(f"b{number}", contract, "p1", end), started)
    known = str(len(history.events))  # START is at offset 0
    taken = WorkflowEvent("w", 0, WorkflowStatus.SAVEPOINT, savepoint="here", attributes={BEHIND: known})
    return history.add(taken, *range(len(history.events)))


def _roll_back(history: History, trigger: str, savepoint: int | None) -> int | None:
    if savepoint is not None:
        asked = WorkflowEvent("w", 0, WorkflowStatus.ROLLBACK_REQUESTED, savepoint="here")
        return history.add(asked, savepoint)
    if trigger == "failed":
        return history.add(WorkflowEvent("w", 0, WorkflowStatus.FAILED))
    if trigger == "asked":
        return history.add(WorkflowEvent("w", 0, WorkflowStatus.ROLLBACK_REQUESTED, writer=Party.PERSON, by="alice"))
    return None


def _step(
    history: History, step: str, contract: Contract, rollback: int | None, draw: st.DrawFn, needs: tuple[int, ...] = ()
) -> None:
    last: list[int] = []
    present, unknown = False, list[str]()
    for attempt in draw(st.sampled_from((("p1",), ("p1", "p2")))):
        started = history.add(_step_event(step, contract, attempt, StepStatus.STARTED), *needs)
        end = draw(st.sampled_from(ENDS))
        last.append(history.add(_step_event(step, contract, attempt, end), started))
        present = present or end is StepStatus.SUCCEEDED
        if end is StepStatus.UNKNOWN:
            unknown.append(attempt)
            if draw(st.booleans()):  # the response arrives late
                expire_grace = draw(st.sampled_from((StepStatus.SUCCEEDED, StepStatus.FAILED)))
                last.append(history.add(_step_event(step, contract, attempt, expire_grace), last[-1]))
                present = present or expire_grace is StepStatus.SUCCEEDED
    asked: bool = draw(st.booleans())
    if unknown and asked:
        decision = draw(st.sampled_from((Decision.ABSENT, Decision.UNKNOWN)))
        answer = Resolution("w", decision, Party.COMPENSATOR, "c", step_id=step, attempts=tuple(unknown))
        last.append(history.add(answer, *last))
    if rollback is not None and present and draw(st.integers(0, 3)):
        _undo(history, step, (rollback, *last), draw)


def _undo(history: History, step: str, needs: tuple[int, ...], draw: st.DrawFn) -> None:
    ends = draw(st.lists(st.sampled_from((UndoStatus.FAILED, UndoStatus.RELEASED, UndoStatus.DEFERRED)), max_size=2))
    ends.append(draw(st.sampled_from((UndoStatus.UNDONE, UndoStatus.NOTHING_TO_UNDO))))
    for attempt, end in enumerate(ends):
        started = history.add(UndoEvent("w", step, 0, attempt, UndoStatus.STARTED, "o1"), *needs)
        loser = history.add(UndoEvent("w", step, 0, attempt, UndoStatus.STARTED, "o2"), started)
        needs = (history.add(UndoEvent("w", step, 0, attempt, end, "o1"), started), loser)


def decisions(history: History, order: list[int]) -> object:
    """Return the resulting phase and epoch, and the state of each step's call and undo."""
    machine = partition()
    for record in ledger_of([Sample(START, 0), *(Sample(history.events[n], 1) for n in order)]):
        machine.apply_record(record)
    workflow = machine.workflow("w")
    assert workflow is not None
    steps: dict[str, tuple[CallStatus, tuple[UndoState, int, int] | None]] = {}
    for step in workflow.steps:
        undo = step.undo
        at = None if undo is None else (undo.state, undo.generation, undo.attempt)
        steps[step.step_id] = (call_status(step), at)
    return workflow.header.phase, workflow.header.epoch, steps


@st.composite
def reordered(draw: st.DrawFn) -> tuple[History, list[int]]:
    history = draw(histories())
    return history, history.repeated(history.ordered(draw), draw)


@settings(max_examples=400)
@given(reordered())
def test_any_order_and_repetition_that_writers_allow_ends_in_the_same_decisions(
    case: tuple[History, list[int]],
) -> None:
    history, order = case
    statuses = [str(getattr(history.events[n], "status", "answer")) for n in order]
    assert decisions(history, order) == decisions(history, list(range(len(history.events)))), statuses
