"""The requests, options and results of operator actions, as plain data that converts to and from JSON."""

from __future__ import annotations

from dataclasses import dataclass, field
from enum import StrEnum

from amends.console.views.effects.impact import Impact
from amends.schemas._record import Record
from amends.schemas.facts import Resolution, WorkflowEvent


class Action(StrEnum):
    """What an operator can do. Each action has a row in `planning.action_table`."""

    RETRY = "retry"
    EDIT_ARGS = "edit-args"
    MARK_UNDONE = "mark-undone"
    MARK_ABSENT = "mark-absent"
    PRESENT = "present"
    ACCEPT_LOSS = "accept-loss"
    ACCEPT_HARMLESS = "accept-harmless"
    UNDO_ANYWAY = "undo-anyway"
    ACKNOWLEDGE = "acknowledge"
    APPROVE = "approve"
    REJECT = "reject"
    REDRIVE = "redrive"
    UNDO = "undo"
    RETRY_NOW = "retry-now"
    PAUSE = "pause"
    RESUME = "resume"
    BLOCK = "block"
    UNBLOCK = "unblock"


class Activity(StrEnum):
    """What the audit trail lists although it writes no ledger event. A bulk rollback counts as a rewind."""

    REQUEST_REWIND = "request_rewind"  # It waits for a second operator.
    CONFIRM_REWIND = "confirm_rewind"
    REJECT_REWIND = "reject_rewind"
    START_REWIND = "start_rewind"
    PAUSE_REWIND = "pause_rewind"
    CONTINUE_REWIND = "continue_rewind"
    STOP_REWIND = "stop_rewind"
    REFUSED_LOGIN = "refused_login"
    CREATE_TOKEN = "create_token"  # noqa: S105 - no token
    REVOKE_TOKEN = "revoke_token"  # noqa: S105
    DOWNLOAD = "download"


AUDIT_ACTIONS = (*(action.value.replace("-", "_") for action in Action), "reset_breaker", *map(str, Activity))
"""The names under which the audit trail lists actions."""


class Target(StrEnum):
    """The kind of thing that an action applies to."""

    INCIDENT = "incident"
    DEAD_LETTER = "dead-letter"
    WORKFLOW = "workflow"
    TOOL = "tool"
    LANE = "lane"
    AGENT = "agent"  # Its id may go on with ", release NAME" and then ", tenant NAME".


class Outcome(StrEnum):
    """What became of an action."""

    READY = "ready"  # A dry run or a preview: the action is valid, and nothing was written.
    WRITTEN = "written"
    NEEDS_SECOND = "needs-second"  # Written. It takes effect once a second operator does the same.
    CONFLICT = "conflict"  # No effect: another decision came first, or the subject has changed.
    REFUSED = "refused"  # Not written: the request is invalid, or unsafe.
    NOT_FOUND = "not-found"
    NOT_WRITTEN = "not-written"  # Kafka is unreachable or rejected the write.
    MAYBE_WRITTEN = "maybe-written"  # Kafka did not acknowledge the write. Repeating the action is safe.


ACCEPTED = frozenset({Outcome.READY, Outcome.WRITTEN, Outcome.NEEDS_SECOND})


@dataclass(frozen=True, slots=True)
class ActionRequest:
    """One action on one subject."""

    action: Action
    target: Target
    id: str  # The incident id, dead letter id, workflow id, tool or lane. An approval may add ".N", its number.
    reason: str = ""
    version: int | None = None  # As in the `ActionOption` that the operator saw. None: the current one.
    step_id: str | None = None  # On a workflow: only the step with this id, or id prefix.
    evidence: str = ""
    arguments: str | None = None  # A JSON object. edit-args: all of them. present: those from the lost result.
    other_names: bool = False  # edit-args: the names need not be those of the recorded undo
    no_effect: bool = False  # retry: the operator confirms that no earlier attempt took effect
    accept_risk: bool = False  # Go ahead although the option names a risk. The ledger records this.
    valid_for_ms: int = 3_600_000  # approve
    savepoint: str | None = None  # undo


class ActionInput(Record):
    """A field of `ActionRequest` that the operator fills in."""

    name: str
    label: str
    type: str = "text"  # text, json, checkbox or duration
    required: bool = False
    value: str = ""


class ActionOption(Record):
    """An action that is offered to the operator. Its first five fields go into the `ActionRequest` unchanged."""

    action: Action
    target: Target
    id: str
    version: int | None
    step_id: str | None
    label: str
    consequence: str
    role: str
    inputs: tuple[ActionInput, ...] = ()
    risk: str = ""
    unavailable: str = ""  # Why the action cannot be taken now, or "" if it can.
    related: tuple[str, ...] = ()  # With `unavailable`: the ids of the incidents to decide instead.


class Position(Record):
    """Where an event is in the ledger."""

    partition: int
    offset: int


class ActionResult(Record):
    """What became of a request. `message` tells the operator, in complete sentences."""

    outcome: Outcome
    message: str
    first_by: str = ""  # conflict: the operator who acted first, if one did
    risk: str = ""
    events: tuple[Resolution | WorkflowEvent, ...] = ()
    written: tuple[Position, ...] = ()
    version: int | None = None  # Put a dry run's version into the request, so that it applies to what was shown.
    related: tuple[str, ...] = ()  # refused: the ids of the incidents to decide instead
    warning: str = ""  # undo: what to check afterwards. The message includes it.

    @property
    def ok(self) -> bool:
        return self.outcome in ACCEPTED


class BulkFilter(Record):
    """Selects open incidents or, for `undo`, workflows. A field that is None matches everything."""

    kind: str | None = None
    tool: str | None = None
    lane: str | None = None
    agent: str | None = None
    tenant: str | None = None
    error: str | None = None  # Text in the incident's cause, in any case.
    since_ms: int | None = None  # Opened at or after this time. For `undo`: started or resumed.
    before_ms: int | None = None  # Opened before this time.
    open_only: bool = False  # undo: only workflows that have not succeeded yet
    incident_ids: tuple[str, ...] | None = None  # Only these. Those that the action cannot take are listed as skipped.


class MemberState(StrEnum):
    """How far a bulk action has got with one member."""

    READY = "ready"
    SKIPPED = "skipped"
    NOT_WRITTEN = "not-written"
    MAYBE_WRITTEN = "maybe-written"
    NEEDS_SECOND = "needs-second"
    WRITTEN = "written"  # The decision is in the ledger, and its result is not yet.
    DONE = "done"  # A retried undo has succeeded, a rollback has ended, or another decision has been applied.
    FAILED = "failed"  # A retried undo was abandoned again, or a rollback needs an operator.


@dataclass(frozen=True, slots=True)
class BulkMember:
    """An incident or workflow, in the version that the preview showed."""

    id: str
    version: int
    workflow_id: str
    state: MemberState
    note: str = ""  # Why it was skipped or has failed.
    kind: str = ""
    tool: str = ""
    amount: str = ""  # A decimal number, or "" if the tool declares none.
    currency: str = ""
    amounts: dict[str, str] = field(default_factory=dict)  # undo: by currency. `amount` is set if it has one.
    after: tuple[int, ...] = ()  # undo: the positions of the members whose rollbacks must finish first
    is_running: bool = False  # undo: It is rolled back without waiting, because that stops its agent.
    overwrites: bool = False  # undo: An undo of it neither compares nor commutes, so it never runs out of order.
    written: tuple[Position, ...] = ()  # where its decision is in the ledger
    request: WorkflowEvent | None = None  # undo: the event at that position
    needs_second: bool = False  # undo: It is not written until a second operator confirms the rollback.
    is_elsewhere: bool = False  # undo: It is skipped because its rollback has already been requested.


@dataclass(frozen=True, slots=True)
class Bulk:
    """A bulk action: first a preview, and after it has been run, its progress."""

    id: str
    action: Action
    filter: BulkFilter
    consequence: str
    members: tuple[BulkMember, ...]
    count: int  # The members that are not skipped.
    totals: dict[str, str] = field(default_factory=dict)  # Their amounts, by currency.
    skipped_totals: dict[str, str] = field(default_factory=dict)
    states: dict[str, int] = field(default_factory=dict)  # The number of members in each state.
    run_by: str = ""  # "" while it is a preview
    finished: bool = False  # It has been run, and no member is waiting for its result.
    message: str = ""
    impact: Impact | None = None  # undo: the calls of the members that the preview did not skip
    notices: tuple[str, ...] = ()  # What it leaves out without listing it, and other warnings.
    second_person: str = ""  # undo: why its successful workflows wait for a second operator
