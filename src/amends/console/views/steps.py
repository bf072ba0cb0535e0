"""Builds one row per step of a workflow, with its attempts and the state of its undo. No I/O.

The states of the attempts and of the undo come from the processor's own transitions, as on the pages.
"""

from __future__ import annotations

from collections.abc import Container, Iterable
from dataclasses import dataclass, replace

from amends.console.views.row_counts import RowCounts, read_row_counts
from amends.processors.aggregate.workflow import Workflow
from amends.processors.model.state import BLANK_STEP, CLOSED_UNDO, AttemptState, ClosedBy, Step, UndoState
from amends.processors.model.step_queries import find_undo_warnings
from amends.processors.output.summaries import fate, find_awaited_step
from amends.processors.steps import call_attempts
from amends.schemas.contract import Contract, Effect
from amends.schemas.facts import (
    Decision,
    Fact,
    Origin,
    Resolution,
    StepEvent,
    StepStatus,
    Timeout,
    UndoEvent,
    WorkflowEvent,
)
from amends.schemas.serialization.codec import UnreadableRecord, decode_as

_CLOSED = {UndoState.UNDONE: "undone", UndoState.NOTHING: "nothing to undo", UndoState.LOSS: "accepted as a loss"}
_EVIDENCE = {
    Decision.PRESENT: Decision.PRESENT,
    Decision.ABSENT: Decision.ABSENT,
    Decision.MARK_ABSENT: Decision.ABSENT,
}


@dataclass(frozen=True, slots=True)
class LedgerEntry:
    """A ledger event with its offset and append time. `fact` is None if the record is unreadable."""

    offset: int
    appended_at_ms: int
    fact: Fact | None


@dataclass(frozen=True, slots=True)
class StepRow:
    """The state of a step according to the events read so far."""

    step_id: str
    tool: str
    epoch: int
    started_offset: int
    effect: Effect = Effect.UNCLASSIFIED
    attempts: tuple[tuple[str, StepStatus], ...] = ()
    evidence: str = ""  # "present" or "absent", from a probe or an operator
    external_resource_ids: tuple[tuple[str, str], ...] = ()
    undo: str = ""
    undo_open: bool = False
    undo_closed: bool = False
    verified: bool = False
    waits_behind: str = ""  # the id of the later step whose incident its undo waits for
    tables: tuple[RowCounts, ...] = ()

    @property
    def status(self) -> str:
        """The combined outcome of all attempts: present (took effect), open, unknown, requested or absent."""
        ends = [status for _, status in self.attempts]
        if StepStatus.SUCCEEDED in ends or self.evidence == Decision.PRESENT:
            return "present"
        if StepStatus.STARTED in ends:
            return "open"
        if StepStatus.UNKNOWN in ends and self.evidence != Decision.ABSENT:
            return "unknown"
        return "requested" if StepStatus.REQUESTED in ends else "absent"


def build_step_rows(
    entries: Iterable[LedgerEntry], workflow: Workflow | None = None, needs_check: Container[str] = ()
) -> list[StepRow]:
    """Return the steps of a workflow in the order in which they were started. Their undos need the replayed run."""
    rows: dict[str, StepRow] = {}
    steps: dict[str, Step] = {}
    for item in entries:
        event = item.fact
        if event is None or isinstance(event, WorkflowEvent):
            continue
        step_id = getattr(event, "step_id", None)
        if step_id is None:
            continue
        if step_id not in rows and isinstance(event, StepEvent):
            rows[step_id] = StepRow(step_id, event.tool_name, event.epoch, item.offset)
        if step_id in rows:
            step = steps[step_id] = _apply_to_call(steps.get(step_id, BLANK_STEP), event, item)
            row = _with(rows[step_id], event)
            ends = {each.name: _status(each.state) for each in step.attempts}
            rows[step_id] = replace(row, attempts=tuple((dict(row.attempts) | ends).items()))
    found = sorted(rows.values(), key=lambda row: row.started_offset)
    return found if workflow is None else [_with_undo(row, workflow, needs_check) for row in found]


def _with_undo(row: StepRow, workflow: Workflow, needs_check: Container[str]) -> StepRow:
    if (step := workflow.find(row.step_id)) is None or (step.undo is None and step.origin is not Origin.EXISTED):
        return row
    if step.origin is Origin.EXISTED or (undo := step.undo) is None:
        return replace(row, undo="nothing to undo: its effect was already there", undo_closed=True)
    if (later := find_awaited_step(workflow, step)) is not None:
        waits = f"waits for the decision on {later.tool_name} ({later.step_id[:8]})"
        return replace(row, undo=waits, waits_behind=later.step_id)
    if undo.state not in CLOSED_UNDO or step.number in workflow.outstanding:
        return replace(row, undo=fate(workflow, step) if undo.started else "", undo_open=undo.state is UndoState.OPEN)
    text = (
        "marked as undone"
        if undo.state is UndoState.UNDONE and undo.closed_by is ClosedBy.OPERATOR
        else _CLOSED[undo.state]
    )
    if row.step_id in needs_check or find_undo_warnings(step)[0]:
        text += ", needs a check"
    elif row.verified:
        text += ", verified"
    return replace(row, undo=text + " by its agent" * bool(undo.by_agent_at_ms), undo_closed=True)


def recorded_contract(step_id: str | None, entries: Iterable[LedgerEntry]) -> Contract | None:
    """Return the contract that was recorded with a step, or None if it has expired or is unreadable."""
    for item in entries:
        if isinstance(item.fact, StepEvent) and item.fact.step_id == step_id and item.fact.contract is not None:
            try:
                return decode_as(Contract, item.fact.contract)
            except UnreadableRecord:
                return None
    return None


def _apply_to_call(step: Step, event: Fact, item: LedgerEntry) -> Step:
    if isinstance(event, StepEvent):
        return call_attempts.apply_step_event(step, event, None, item.offset, item.appended_at_ms)
    if isinstance(event, Timeout) and event.attempt is not None:
        return call_attempts.time_out(step, event.attempt, None, item.offset, item.appended_at_ms)
    return step


def _status(state: AttemptState) -> StepStatus:
    return StepStatus.STARTED if state is AttemptState.OPEN else StepStatus[state.name]


def _with(row: StepRow, event: Fact) -> StepRow:
    if isinstance(event, StepEvent):
        return _with_step_event(row, event)
    if isinstance(event, Resolution) and event.decision in _EVIDENCE:
        return replace(row, evidence=_EVIDENCE[event.decision].value)
    return replace(row, verified=True) if isinstance(event, UndoEvent) and event.verified else row


def _with_step_event(row: StepRow, event: StepEvent) -> StepRow:
    ends = dict(row.attempts)
    if event.status is StepStatus.REQUESTED:  # not an attempt for the processor, but shown as one
        ends.setdefault(event.attempt, event.status)
    classified = event.side_effect_classification is not Effect.UNCLASSIFIED
    return replace(
        row,
        attempts=tuple(ends.items()),
        effect=event.side_effect_classification if classified else row.effect,
        external_resource_ids=tuple({**dict(row.external_resource_ids), **event.external_resource_ids}.items()),
        tables=read_row_counts(event) or row.tables,
    )
