"""Finds out what an operator's decision did, by comparing its workflow's state before and after it. No I/O."""

from __future__ import annotations

from dataclasses import replace
from typing import NamedTuple

from amends.processors.aggregate.workflow import Workflow
from amends.processors.model.state.header import Header
from amends.processors.model.state.step import Step
from amends.schemas.attributes.undo_requests import UNDO_REQUEST
from amends.schemas.facts import Decision, LedgerEvent, Party, Resolution, WorkflowEvent
from amends.schemas.rules.undo_requests import CONFIRM

APPLIED = "applied"
UNCONFIRMED = "unconfirmed"
IGNORED = "ignored"
REJECTED = "rejected"
UNVERIFIED = "unverified"
"""The console does not accept the signature. The outcome changes once it is known what the processor did."""
CANNOT_TELL = ", and the console cannot tell whether the processor ignored it"
NO_RUN = "the ledger holds no such workflow run"
# A stored note names a decision's other operators after these words.
STARTED_BY_NOTE = "started by"
CONFIRMED_BY_NOTE = "confirmed by"
CONFIRMS_NOTE = "confirms the decision of"
_NO_CHANGE = "it changed nothing: the workflow had moved on, or another decision came first"


class RunState(NamedTuple):
    """A run's state at one moment. Headers and steps are immutable, so this shares them with the run."""

    header: Header
    steps: tuple[Step, ...]

    @classmethod
    def capture(cls, workflow: Workflow) -> RunState:
        return cls(workflow.header, tuple(workflow.steps))


def is_operator_decision(event: LedgerEvent | None) -> bool:
    """Return whether an event belongs in the audit trail, as the application's undo does too."""
    if not isinstance(event, (Resolution, WorkflowEvent)):
        return False
    return event.writer is Party.PERSON or event.attributes.get(UNDO_REQUEST) == CONFIRM


def find_outcome(event: LedgerEvent, offset: int, before: RunState | None, after: Workflow | None) -> tuple[str, str]:
    """Return the outcome of the decision at `offset`, and why it was not applied."""
    if before is None or after is None:
        return IGNORED, NO_RUN
    if any(waiting.offset == offset for waiting in after.header.unconfirmed):
        return UNCONFIRMED, "it needed a second operator"
    step = after.find(event.step_id) if isinstance(event, Resolution) and event.step_id else None
    if step is None:
        has_changed = _decided(before.header) != _decided(after.header) or before.steps != tuple(after.steps)
        return (APPLIED, "") if has_changed else (IGNORED, _NO_CHANGE)
    was = before.steps[step.number]
    is_on_approval = isinstance(event, Resolution) and event.decision in (Decision.APPROVE, Decision.REJECT)
    if is_on_approval and step.approval is not None and step.approval.refused:
        return IGNORED, step.approval.refused
    is_edit = isinstance(event, Resolution) and event.decision is Decision.EDIT_ARGS
    has_new_arguments = step.undo is not None and step.undo.edit.offset == offset
    if is_edit and step != was and not has_new_arguments:
        return IGNORED, "the undo could not be edited; its incident says why"
    return (IGNORED, _NO_CHANGE) if step == was else (APPLIED, "")


def _decided(header: Header) -> Header:
    """Return a header without what even an ignored event changes."""
    return replace(
        header,
        applied_to=0,
        fenced_offset=0,
        shards=(),
        skips=(),
        undo_request=replace(header.undo_request, intent=None),
    )
