"""The records that the processor publishes: commands, workflow status records, incidents and dead letters.

All of them are derived from the processor's state. A command carries its generation, its attempt and `as_of`, the last
ledger offset applied when it was computed. A stale copy therefore fails the ownership check and has no effect.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass
from enum import StrEnum

from amends.schemas._record import Record, field
from amends.schemas.contract import Idempotency


class UndoEntry(Record):
    """One undo in an `UndoCommand`. With `polls`, it only asks whether an earlier attempt has finished."""

    step_id: str
    tool_name: str
    handler: str
    generation: int
    attempt: int
    key: str  # The undo's idempotency key, which is also its key in the idempotency registry.
    arguments: bytes  # A JSON object.
    lease_ms: int
    settle_ms: int
    idempotency: Idempotency
    tool_version: str = ""
    kind: str = "python"
    verify: str | None = None  # The name of the verify handler, if there is one.
    verify_first: bool = False  # An earlier attempt ended UNKNOWN, so call `verify` before the undo.
    started_offset: int = -1  # The offset of the step's STARTED, which holds the contract and input.
    outcome_offset: int = -1  # The offset of the event with the step's output, or -1 if unknown.
    compares: bool = False  # Undo only if the current value is still what the step wrote.
    polls: bool = False  # The service may still be processing an accepted undo, so only call `verify`.
    not_after_ms: int | None = None  # When the service forgets the key, by the compensator's clock. None: never.
    covered_by: tuple[str, ...] = ()  # Steps whose undo may also revert this one. The two never run in parallel.
    unsettled: bool = False  # The call's write may not be visible yet, so reading the before-image proves nothing.
    overwritten: bool = False
    """A later call to the same resource awaits an operator and may have written the before-image."""
    guarded: bool = False  # Call `verify` before the undo, because it can answer that others use the effect.
    forced: bool = False  # An operator wants the undo to run although others have changed or used its target.
    overwrites: str = ""  # With `forced`: the digest of the value that the operator saw. No other is overwritten.
    shields: bool = False
    """An earlier call's undo may change the same record, so an operator decides if another writer reverted this one."""


class UndoCommand(Record):
    """A batch of one or more undos of one workflow and lane, in the order in which they must run."""

    workflow_id: str
    workflow_offset: int
    epoch: int
    lane: str
    as_of: int
    entries: tuple[UndoEntry, ...]
    at_once: bool = False  # All the services are idempotent, so all entries may be STARTED at once.
    timestamp_ms: int = 0
    traceparent: str | None = None
    attributes: Mapping[str, str] = field(default_factory=dict)
    whole: bool = False  # The whole workflow is marked for compensation, so no later event can widen the rollback.


class ProbeCommand(Record):
    """A command to probe whether the listed attempts of a step took effect. The `Resolution` lists them again.

    It also fetches the lost output of a call that is known to have taken effect. With the attribute `after_undo`, it
    looks for a request that has landed after its undo. With `verify_arguments`, the tool's `verify` answers in place of
    a probe, and `key` is the undo's. With `unchanged`, the tool's capture answers. See `rules.late_requests`.
    """

    workflow_id: str
    workflow_offset: int
    epoch: int
    lane: str
    as_of: int
    step_id: str
    tool_name: str
    handler: str
    number: int
    attempts: tuple[str, ...]
    lease_ms: int
    key: str  # The call's idempotency key.
    started_offset: int
    tool_version: str = ""
    kind: str = "python"
    timestamp_ms: int = 0
    traceparent: str | None = None
    attributes: Mapping[str, str] = field(default_factory=dict)
    outcome_offset: int = -1  # The offset of the service's "accepted" response, or -1 if there is none.


class ResendCommand(Record):
    """A command to re-send the call of a step that is marked for compensation.

    The re-send uses the same key and is a new attempt, with its own STARTED, ownership check and outcome. If the call
    is known to have taken effect, the re-send only fetches the lost output that the undo needs.
    """

    workflow_id: str
    workflow_offset: int
    epoch: int
    lane: str
    as_of: int
    step_id: str
    tool_name: str
    number: int
    attempts: tuple[str, ...]  # All attempts known at `as_of`.
    key: str  # The call's idempotency key.
    lease_ms: int
    settle_ms: int
    idempotency: Idempotency
    started_offset: int
    tool_version: str = ""
    timestamp_ms: int = 0
    traceparent: str | None = None
    attributes: Mapping[str, str] = field(default_factory=dict)
    not_after_ms: int | None = None  # When the service forgets the key, by the compensator's clock. None: never.


class Phase(StrEnum):
    """The state of a workflow. FINISHING means that success was reported, and TURNED that it is rolling back."""

    NONE = "NONE"  # No STARTED was seen, only orphan events or unreadable records.
    RUNNING = "RUNNING"  # Also while it is paused, or is rolling back to a savepoint.
    FINISHING = "FINISHING"
    SUCCEEDED = "SUCCEEDED"
    TURNED = "TURNED"
    COMPENSATED = "COMPENSATED"
    CLOSED_WITH_LOSS = "CLOSED_WITH_LOSS"


class Resumption(Record):
    """The time at which an agent last resumed a workflow."""

    agent_id: str
    at_ms: int


class EndedEpoch(Record):
    """A rollback, described so that the agent can tell which calls it marked for compensation."""

    epoch: int  # The last epoch that the rollback ended.
    offset: int  # Steps STARTED after this offset are marked. -1 means the whole workflow.


@dataclass(frozen=True, slots=True)
class ToldStep:
    """What happened to one step in a rollback, as published to the agent."""

    step_id: str
    tool_name: str
    call_id: str
    fate: str  # A readable description. It begins with "undone" if the call was undone, which older agents rely on.
    is_open: bool  # The step is not resolved yet.
    residue: str = ""  # What even a successful undo leaves behind.


class ApprovalReport(Record):
    """The status of a call's approval, as published to the agent."""

    step_id: str
    state: str  # An `ApprovalState` value.
    epoch: int
    argument_digest: str
    version: int
    by: str = ""  # The operator who decided or, once the grant is used, the attempt that used it.
    reason: str = ""
    until_ms: int = 0  # When the request or grant expires, by the broker's clock.


class StatusRecord(Record):
    """A workflow's status record, for its agent and for operators. Readers drop one with an older `folded_to`.

    It is also the processor's only way to reply, so a new record need not mean a change. It answers a start or resume,
    a strict fence, a request for outcomes and a lookup. With the attribute `blocked`, it rejects the workflow of a
    blocked agent. Under an archive key (`keys.archive_key`), it is the last status of an evicted workflow.
    """

    workflow_id: str
    workflow_offset: int
    epoch: int
    phase: Phase
    folded_to: int  # The last ledger offset that the processor had applied.
    story: str = ""
    incidents_open: int = 0
    agent_id: str = ""
    started_at_ms: int = 0
    answers_offset: int = -1  # The offset of the latest workflow STARTED, which this record answers.
    timestamp_ms: int = 0
    attributes: Mapping[str, str] = field(default_factory=dict)
    open_undos: int = 0  # Marked steps that are being resolved automatically.
    dead_undos: int = 0  # Marked steps that wait for an operator.
    savepoint: str = ""  # The target of the last rollback, or "" for the whole workflow.
    turns: tuple[EndedEpoch, ...] = ()
    steps: tuple[ToldStep, ...] = ()
    """The steps that the last rollback marked, newest first. After a full rollback, only once no undo is running."""
    approvals: tuple[ApprovalReport, ...] = ()  # Approvals requested for calls that have not been made.
    scope: str = ""  # The unique id of the scope whose STARTED began the workflow.
    spared: tuple[str, ...] = ()  # Steps that may appear to follow a rollback's savepoint but are not marked.
    vacant_since_ms: int = 0  # Since when it has waited, past its pivot, for an agent to resume it; otherwise 0.
    owner: str = ""  # The instance that may report success or failure. Set after a second STARTED.
    parent_workflow_id: str | None = None  # "" if it has no parent. None if the processor does not report it.
    parent_workflow_offset: int = -1
    resumptions: tuple[Resumption, ...] = ()  # The last agents that resumed it, oldest first.


class IncidentState(StrEnum):
    """Whether an incident still needs attention."""

    OPEN = "OPEN"
    CLOSED = "CLOSED"


class Incident(Record):
    """A problem that needs an operator's attention or decision.

    It also publishes states that are not faults: a call that awaits approval, a paused tool or lane, and a blocked
    agent. Several partitions may report an incident of a tool or lane under the same `incident_id`.
    """

    incident_id: str
    kind: str
    state: IncidentState
    version: int  # A `Resolution` must name this version to apply.
    summary: str  # One line.
    detail: str  # What ran, what was undone, what is unknown, and what to do.
    workflow_id: str = ""
    workflow_offset: int = -1
    step_id: str | None = None
    tool_name: str = ""
    lane: str = ""
    agent_id: str = ""
    partition: int = -1
    folded_to: int = -1
    opened_at_ms: int = 0
    closed_at_ms: int | None = None
    closed_by: str = ""
    attributes: Mapping[str, str] = field(default_factory=dict)


class DeadLetter(Record):
    """An undo that was abandoned. `text` is for operators, and `original` is the last command, byte for byte."""

    workflow_id: str
    workflow_offset: int
    step_id: str
    tool_name: str
    lane: str
    incident_id: str
    reason: str
    text: str
    generation: int
    attempt: int
    attempts_spent: int
    key: str
    arguments: bytes
    original: bytes
    last_error: str = ""
    folded_to: int = -1
    timestamp_ms: int = 0
    attributes: Mapping[str, str] = field(default_factory=dict)


Command = UndoCommand | ProbeCommand | ResendCommand
Output = Command | StatusRecord | Incident | DeadLetter
