"""The results of the store's queries. Texts in lists are truncated; lookups of a single item return them whole."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, field

from amends.console.views.call_outcomes import CallOutcome
from amends.console.views.causes import Cause
from amends.console.views.changed_values import Comparison
from amends.console.views.money import Money
from amends.console.views.run_detail import CallSummary as CallSummary
from amends.console.views.run_detail import StepDetail, WaitingStep
from amends.console.views.timeline import ChildRow
from amends.schemas._record import Record
from amends.schemas.commands import Incident, IncidentState, Phase, StatusRecord
from amends.schemas.undo_checks import UndoCheck

_NOT_IN_JSON = {"exclude": True}
"""Marks a field that only the pages use. Pydantic omits it from the API, and `as_json` from the CLI's output."""


@dataclass(frozen=True, slots=True)
class Page[T]:
    """One page of a list, by default newest first. Pass `next` as `after` to get the following page."""

    rows: tuple[T, ...]
    next: str | None = None
    total: int | None = None  # of all pages; None for workflows and the audit trail, which are not counted


class Freshness(Record):
    """How current the store is."""

    as_of_ms: int | None  # everything written before this time is in the store; None if it has never caught up
    connected: bool
    caught_up: bool
    records_behind: int
    error: str = ""  # why Kafka cannot be read
    unreadable: int = 0  # records that this version could not read


@dataclass(frozen=True, slots=True)
class WorkflowRow:
    """One workflow run in a list."""

    workflow_id: str
    workflow_offset: int
    phase: Phase
    agent: str
    tenant: str
    started_at_ms: int
    updated_at_ms: int
    steps: int
    tools: tuple[str, ...]  # the first ten
    reason: str  # why it was rolled back, paused or left without an agent
    incidents_open: int
    at_risk: tuple[Money, ...]  # with its descendants
    release: str = ""
    is_vacant: bool = False  # it waits for an agent to resume it
    is_superseded: bool = False  # a newer run has the same id
    calls: tuple[CallOutcome, ...] = ()  # only in the result of a search by text, and at most twenty
    requested_by: str = ""
    is_paused: bool = field(default=False, metadata=_NOT_IN_JSON)
    is_interrupted: bool = field(default=False, metadata=_NOT_IN_JSON)


class LedgerOffsets(Record):
    """Where the records of a workflow id are. None that Kafka has between the first and `complete_to` is missing."""

    partition: int
    offsets: tuple[int, ...]  # ascending, of all its runs
    complete_to: int


class IncidentRow(Record):
    """An incident with what is at stake."""

    incident: Incident
    cause: Cause
    tenant: str
    amounts: tuple[Money, ...]  # of its call, or of the steps at risk in its workflow, tool or lane
    deadline_at_ms: int | None  # when the undo window closes or the approval request expires
    error: str  # the last error of its undo
    acknowledged_by: str = ""


class IncidentChange(Record):
    """One published state of an incident."""

    at_ms: int
    state: IncidentState
    version: int
    text: str


class CauseRow(Record):
    """The open incidents that have one cause."""

    cause: Cause
    count: int
    amounts: tuple[Money, ...]
    oldest_at_ms: int
    deadline_at_ms: int | None  # the earliest
    example: IncidentRow  # the oldest


class WaitingUndo(Record):
    """A step that is marked for compensation and has not been undone."""

    workflow_id: str
    workflow_offset: int
    step_id: str
    tool: str
    lane: str
    tenant: str
    amount: Money | None
    state: str  # due, open (running), dead (abandoned) or reconciling (the call's outcome is not known)
    since_ms: int
    next_retry_at_ms: int | None
    window_closes_at_ms: int | None


class PauseRow(Record):
    """A tool or lane whose undos an operator has paused."""

    scope: str  # tool or lane
    name: str
    by: str
    reason: str
    since_ms: int


class LaneRow(Record):
    """A lane. `consumers` and `lag` are None if Kafka has not reported them."""

    lane: str
    consumers: int | None
    lag: int | None  # commands that its compensators have not committed
    waiting: int  # undos that are neither finished nor abandoned
    abandoned: int
    oldest_waiting_at_ms: int | None
    pause: PauseRow | None
    undo_checks: tuple[UndoCheck, ...] = ()  # worst first; a tool that is not listed is unchecked


class RatePoint(Record):
    """What happened in one interval that starts at `at_ms`."""

    at_ms: int
    started: int = 0
    succeeded: int = 0
    compensated: int = 0
    closed_with_loss: int = 0
    undone: int = 0  # undos that succeeded
    undo_failures: int = 0  # undo attempts that failed or ended unknown


class LostEffect(Record):
    """An effect that a step relies on, and that the rollback of another workflow has undone.

    The step's call found the effect already there, or set a field that the rollback has set back. With
    `restoring_step_id`, the step was itself rolled back, and the other rollback may have brought its value back.
    """

    workflow_id: str  # the workflow that still relies on the effect
    workflow_offset: int
    step_id: str
    tool: str
    undone_by: str  # the workflow that was rolled back
    undone_by_offset: int
    at_ms: int
    restoring_step_id: str = ""  # the step of `undone_by` whose undo may have brought back this step's value


class Overview(Record):
    """What an operator needs to see first."""

    causes: tuple[CauseRow, ...]  # most incidents first
    incidents_open: int  # of all causes: without approval requests, and parents that wait for a child's incident
    approvals_open: int
    dead_letters_open: int
    at_risk: tuple[Money, ...]  # each step counts once
    closing_windows: tuple[WaitingUndo, ...]  # soonest first
    lanes: tuple[LaneRow, ...]
    pauses: tuple[PauseRow, ...]
    processors: int | None
    processor_lag: int | None  # ledger records after the processors' last checkpoint
    open_workflows: Mapping[str, int]  # by phase
    lost_effects: tuple[LostEffect, ...] = ()  # of the last seven days, newest first


class AuditRow(Record):
    """An operator's decision and what became of it."""

    id: str  # <partition>:<offset> in the ledger
    at_ms: int
    by: str
    action: str
    reason: str
    workflow_id: str
    workflow_offset: int
    step_id: str
    tool: str
    lane: str
    # applied, unconfirmed (it needed a second operator), ignored, rejected (no valid signature, so it had no effect)
    # or unverified (no valid signature, and its effect is not known)
    outcome: str
    note: str  # why it was not applied, or whose decision it confirms
    key_id: str  # the key that signed it, or ""
    accepted_risk: str = ""  # the warning that the operator accepted; a fixed summary once the reason has expired
    amounts: tuple[Money, ...] = ()  # of its step, or of what remained in effect in its workflow and the children
    bulk_id: str = ""  # the bulk action or rewind that it was part of
    text_expired: bool = False  # its reason and evidence have left the ledger


class TimelineEvent(Record):
    """One line of a workflow's timeline."""

    offset: int
    at_ms: int
    kind: str  # workflow, call, undo, decision, timeout, snapshot or unreadable
    status: str  # the event's status, decision or timeout kind, in lower case
    step_id: str
    who: str
    what: str
    times: int = 1  # consecutive repeats


class RunName(Record):
    """What identifies a workflow run."""

    workflow_id: str
    workflow_offset: int


class CaseAmounts(Record):
    """The amounts of the calls that had or may have had an effect. Each is in `total` and in one other field."""

    total: tuple[Money, ...] = ()
    undone: tuple[Money, ...] = ()
    at_risk: tuple[Money, ...] = ()
    lost: tuple[Money, ...] = ()
    in_effect: tuple[Money, ...] = ()


class CaseCall(Record):
    """A call that had or may have had an effect."""

    tool: str
    state: str  # undone, at_risk, lost or in_effect
    amount: Money | None


@dataclass(frozen=True, slots=True)
class CaseMember:
    """One workflow run of a case, without its children."""

    workflow_id: str
    workflow_offset: int
    depth: int  # 1 for a child, 2 for a grandchild
    phase: Phase
    reason: str
    is_vacant: bool
    incidents_open: int  # without approval requests, and without those that wait for a child's incident
    amounts: CaseAmounts
    calls: tuple[CaseCall, ...]  # the few that matter most
    calls_omitted: int
    is_paused: bool = field(default=False, metadata=_NOT_IN_JSON)


class Case(Record):
    """A workflow run together with its descendants. Detached children are cases of their own."""

    ancestors: tuple[RunName, ...] = ()  # the top one first; they are not counted
    members: tuple[CaseMember, ...] = ()  # the run itself, then each child followed by its own children
    amounts: CaseAmounts = CaseAmounts()
    incidents: tuple[IncidentRow, ...] = ()  # the oldest of those that the members count
    incidents_open: int = 0
    incomplete: str = ""  # what the amounts leave out


class WorkflowDetail(Record):
    """One workflow run in full."""

    row: WorkflowRow
    runs: tuple[WorkflowRow, ...]  # the newest runs of this id
    status: StatusRecord  # computed from the ledger, so it exists after eviction and while no processor runs
    steps: tuple[StepDetail, ...]  # in the order of the calls
    plan: tuple[StepDetail, ...]  # the steps marked for compensation, last call first
    timeline: tuple[TimelineEvent, ...]  # without heartbeats
    waits_for: tuple[str, ...]
    deadline_at_ms: int | None
    next_retry_at_ms: int | None
    parent: str
    children: tuple[ChildRow, ...]
    incidents: tuple[IncidentRow, ...]  # open and closed
    steps_omitted: int = 0
    events_omitted: int = 0
    lost_effects: tuple[LostEffect, ...] = ()
    unavailable: str = ""  # why its events cannot be fetched from Kafka; `steps`, `plan` and `timeline` are then empty
    calls: tuple[CallSummary, ...] = ()  # only if `unavailable`
    plan_size: int = 0  # the length of `plan` if no steps were omitted
    plan_outstanding: int = 0
    case: Case = Case()


class IncidentDetail(Record):
    """One incident in full."""

    row: IncidentRow
    history: tuple[IncidentChange, ...]  # oldest first
    decisions: tuple[AuditRow, ...]  # on its step, workflow or circuit breaker, newest first
    workflow: WorkflowDetail | None
    step: StepDetail | None
    comparison: Comparison | None = None  # changed_since: the old, the expected and the current value
    waiting: tuple[WaitingStep, ...] = ()  # the earlier steps that wait behind it, last call first


class Totals(Record):
    """The aggregates for metrics. Pruning does not lower the counters; a rebuild restarts them."""

    workflows_started: int
    workflows_closed: Mapping[str, int]  # counter by outcome: succeeded, compensated, closed_with_loss
    open_workflows: Mapping[str, int]  # by phase
    open_incidents: Mapping[Cause, tuple[int, int]]  # the count, and when the oldest was opened
    dead_letters: Mapping[str, int]  # counter by lane
    dead_letters_open: Mapping[str, int]  # by lane
    open_breakers: tuple[str, ...]  # tools
    lanes: tuple[LaneRow, ...]
    pauses: tuple[PauseRow, ...]
    at_risk: tuple[Money, ...]
    undo_time_buckets: tuple[tuple[float, int], ...]  # cumulative (seconds, rollbacks), ending with infinity
    undo_time_sum_s: float
    processors: int | None
    processor_lag: int | None
    stalled_parents: int  # `child_waits` incidents whose child has no incident to decide
    interrupted_turns: int = 0  # that nobody has continued
