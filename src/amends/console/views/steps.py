"""Builds one row per step of a workflow, with its attempts and the state of its undo. No I/O.

An operator runs `amends workflows show`. A step's outcome and its undo come from the replayed run, as on the pages. If
the run cannot be replayed, the outcome comes from the step's own events, which the processor's transitions apply.
"""

from __future__ import annotations

from collections.abc import Container, Iterable, Sequence
from dataclasses import dataclass, replace

from amends.console.views.row_counts import RowCounts, read_row_counts
from amends.console.views.step_description import StepDescription
from amends.processors.aggregate.workflow import Workflow
from amends.processors.model.state.step import BLANK_STEP, AttemptState, CallStatus, Step
from amends.processors.model.state.undo import CLOSED_UNDO, ClosedBy, UndoState
from amends.processors.model.step_queries import call_status, find_undo_warnings
from amends.processors.output.summaries import describe_share, fate, find_awaited_step
from amends.processors.steps import call_attempts
from amends.schemas._record import Record
from amends.schemas.contract import Contract, Effect
from amends.schemas.facts import (
    Decision,
    LedgerEvent,
    Origin,
    Resolution,
    StepEvent,
    StepStatus,
    Timeout,
    UndoEvent,
)
from amends.schemas.serialization.codec import UnreadableRecord, decode_as

_CLOSED = {UndoState.UNDONE: "undone", UndoState.NOTHING: "nothing to undo", UndoState.LOSS: "accepted as a loss"}
_EVIDENCE = {Decision.PRESENT: "present", Decision.ABSENT: "absent", Decision.MARK_ABSENT: "absent"}


class LedgerEntry(Record):
    """A ledger event with its offset and append time. `event` is None if the record is unreadable."""

    offset: int
    appended_at_ms: int
    event: LedgerEvent | None


@dataclass(frozen=True, slots=True)
class StepRow(StepDescription):
    """A step according to the events read so far. If it has only asked for approval, its status is "requested"."""

    epoch: int
    started_offset: int
    effect: Effect = Effect.UNCLASSIFIED
    attempts: tuple[tuple[str, StepStatus], ...] = ()
    evidence: str = ""  # "present" or "absent": the latest finding of a probe or an operator, even if it did not count
    external_resource_ids: tuple[tuple[str, str], ...] = ()
    undo: str = ""
    undo_open: bool = False
    undo_closed: bool = False
    verified: bool = False
    waits_behind: str = ""  # the id of the later step whose incident its undo waits for
    tables: tuple[RowCounts, ...] = ()


def build_step_rows(
    entries: Iterable[LedgerEntry], workflow: Workflow | None = None, needs_check: Container[str] = ()
) -> list[StepRow]:
    """Return the steps of a workflow in the order in which they were started. Their undos need the replayed run."""
    first_events: dict[str, StepEvent] = {}
    entries_by_step: dict[str, list[LedgerEntry]] = {}
    for item in entries:
        if isinstance(item.event, StepEvent):
            first_events.setdefault(item.event.step_id, item.event)
        if (step_id := getattr(item.event, "step_id", "")) in first_events:
            entries_by_step.setdefault(step_id, []).append(item)
    rows = [_build_row(first, entries_by_step[step_id], workflow) for step_id, first in first_events.items()]
    return rows if workflow is None else [_with_undo(row, workflow, needs_check) for row in rows]


def _build_row(first: StepEvent, entries: Sequence[LedgerEntry], workflow: Workflow | None) -> StepRow:
    """Describe a step's call, given its entries, which begin with the event `first`."""
    step = BLANK_STEP
    attempts: dict[str, StepStatus] = {}
    resources: dict[str, str] = {}
    tables: tuple[RowCounts, ...] = ()
    effect = Effect.UNCLASSIFIED
    evidence = ""
    for item in entries:
        event = item.event
        if isinstance(event, StepEvent):
            step = call_attempts.apply_step_event(step, event, None, item.offset, item.appended_at_ms)
            resources.update(event.external_resource_ids)
            tables = read_row_counts(event) or tables
            if event.side_effect_classification is not Effect.UNCLASSIFIED:
                effect = event.side_effect_classification
            if event.status is StepStatus.REQUESTED:  # not an attempt for the processor, but shown as one
                attempts.setdefault(event.attempt, event.status)
        elif isinstance(event, Resolution):
            step = call_attempts.apply_evidence(step, event, item.offset, item.appended_at_ms)
            evidence = _EVIDENCE.get(event.decision, evidence)
        elif isinstance(event, Timeout) and event.attempt is not None:
            step = call_attempts.time_out(step, event.attempt, None, item.offset, item.appended_at_ms)
        attempts |= _attempt_statuses(step)
    if workflow is not None:
        step = workflow.find(first.step_id) or step
        attempts |= _attempt_statuses(step)
    status = call_status(step)
    is_requested = status is CallStatus.ABSENT and StepStatus.REQUESTED in attempts.values()
    return StepRow(
        step_id=first.step_id,
        tool=first.tool_name,
        status="requested" if is_requested else status.value,
        epoch=first.epoch,
        started_offset=entries[0].offset,
        effect=effect,
        attempts=tuple(attempts.items()),
        evidence=evidence,
        external_resource_ids=tuple(resources.items()),
        verified=any(isinstance(item.event, UndoEvent) and item.event.verified for item in entries),
        tables=tables,
    )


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
    text += describe_share(workflow, step)
    if row.step_id in needs_check or find_undo_warnings(step)[0]:
        text += ", needs a check"
    elif row.verified:
        text += ", verified"
    return replace(row, undo=text + " by its agent" * bool(undo.overlap.by_agent_at_ms), undo_closed=True)


def recorded_contract(step_id: str | None, entries: Iterable[LedgerEntry]) -> Contract | None:
    """Return the contract that was recorded with a step, or None if it has expired or is unreadable."""
    for item in entries:
        if isinstance(item.event, StepEvent) and item.event.step_id == step_id and item.event.contract is not None:
            try:
                return decode_as(Contract, item.event.contract)
            except UnreadableRecord:
                return None
    return None


def _attempt_statuses(step: Step) -> dict[str, StepStatus]:
    return {
        each.name: StepStatus.STARTED if each.state is AttemptState.OPEN else StepStatus[each.state.name]
        for each in step.attempts
    }
