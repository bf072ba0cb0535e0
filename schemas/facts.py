"""The ledger's events, as one frozen class per Avro record in `avro/<Name>.avsc`. A test compares the two.

Each event names the attempt, generation or epoch that it refers to, so a late or repeated event is never mistaken for
another. `workflow_offset` identifies the workflow run: it is the offset of the workflow's STARTED, or -1 if the writer
does not know it. `timestamp_ms` is the writer's clock and is informational. Order comes from ledger offsets, and time
from the broker's append timestamps.

An older release cannot read a new kind of record, so several features reuse an existing one. Each class lists these
second meanings. Code that reads the ledger must check for them before it takes an event at face value.

The package `attributes` declares every key of their `attributes`.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass
from enum import StrEnum

from amends.schemas._record import Record, field
from amends.schemas.contract import Effect

UNKNOWN_OFFSET = -1
"""An offset that the writer does not know. 0 is a real offset."""


class StepStatus(StrEnum):
    """What a `StepEvent` reports. FAILED means that the attempt definitely had no effect."""

    REQUESTED = "REQUESTED"
    STARTED = "STARTED"
    SUCCEEDED = "SUCCEEDED"
    FAILED = "FAILED"
    UNKNOWN = "UNKNOWN"
    NOT_EXECUTED = "NOT_EXECUTED"
    HEARTBEAT = "HEARTBEAT"


class WorkflowStatus(StrEnum):
    """What a `WorkflowEvent` reports."""

    STARTED = "STARTED"
    HEARTBEAT = "HEARTBEAT"
    SAVEPOINT = "SAVEPOINT"
    SUCCEEDED = "SUCCEEDED"
    FAILED = "FAILED"
    CHILD_STARTED = "CHILD_STARTED"
    ROLLBACK_REQUESTED = "ROLLBACK_REQUESTED"
    CHILD_CLOSED = "CHILD_CLOSED"


class UndoStatus(StrEnum):
    """What an `UndoEvent` reports. RELEASED and DEFERRED mean that nothing was sent."""

    STARTED = "STARTED"
    UNDONE = "UNDONE"
    NOTHING_TO_UNDO = "NOTHING_TO_UNDO"
    FAILED = "FAILED"
    UNKNOWN = "UNKNOWN"
    RELEASED = "RELEASED"
    DEFERRED = "DEFERRED"


class Decision(StrEnum):
    """What a `Resolution` states. The first three are evidence about a call; the rest are operator decisions."""

    PRESENT = "present"
    ABSENT = "absent"
    UNKNOWN = "unknown"
    RETRY = "retry"
    MARK_UNDONE = "mark_undone"
    MARK_ABSENT = "mark_absent"
    ACCEPT_LOSS = "accept_loss"
    APPROVE = "approve"
    REJECT = "reject"
    EDIT_ARGS = "edit_args"
    REPLAY_PLAN = "replay_plan"


class Origin(StrEnum):
    """Which call made the effect that a successful attempt reports."""

    OWN = "own"  # This step made it.
    EXISTED = "existed"  # The attempt found it already there, and made nothing.
    UNCLEAR = "unclear"  # A lost request of this step may have made it, and so may another caller.


class Party(StrEnum):
    """The party that wrote an event, or on whose behalf it was written. `PERSON` is an operator."""

    AGENT = "agent"
    COMPENSATOR = "compensator"
    PROCESSOR = "processor"
    PERSON = "person"
    PARENT = "parent"


class TimeoutKind(StrEnum):
    """The timer that a `Timeout` refers to."""

    HEARTBEAT = "heartbeat"  # The workflow's lease.
    DEADLINE = "deadline"
    STEP = "step"  # The lease of a step's open attempt. `Timeout` lists second meanings of this kind and those below.
    UNDO = "undo"  # The lease of an undo's open attempt.
    RECONCILIATION = "ladder"  # A step is still unknown after its visibility delay, and no stage is left.
    WINDOW = "window"  # A step's undo window is about to close, or has closed.


@dataclass(frozen=True, slots=True)
class Failure:
    """A recorded error: the qualified name of its type, and its message with secrets removed."""

    type: str
    message: str


class RequestedApproval(Record):
    """A request to approve one call with specific arguments."""

    argument_digest: str  # The digest of the tool's name and its complete canonical arguments.
    requested_by: str = ""  # The user on whose behalf the agent asks, or else the agent. Cannot approve the call.
    stands_ms: int = 86_400_000  # How long the request stays open.


ALREADY_RESTORED = "already_restored"
"""Key in the output of a declared resource's undo: the call's fields that had their earlier values again."""


ACCEPTED = "amends.Accepted"
"""The `Failure.type` of an attempt that is UNKNOWN because the service accepted it for later (202)."""

NOT_AWAITED = "amends.NotAwaited"
"""The `Failure.type` of an attempt that is UNKNOWN because the tool returned something that has yet to run."""

MISSING_CREDENTIAL = "MissingCredential"
"""In a `Failure.message`, the agent has used a credential that was not recorded. Its run is not undone for that."""

INTERRUPTED = "amends.Interrupted"
"""The `Failure.type` of an attempt that is UNKNOWN because the tool paused its agent's run."""

NOT_UNDONE = "amends.NotUndone"
"""The `Failure.type` of an undo whose handler or service reported that it had no effect."""
REQUEST_NOT_ALLOWED = "amends.RequestNotAllowed"
"""The `Failure.type` of a request that a restricted compensator refused to send."""
CHANGED_SINCE = "amends.ChangedSince"
"""The `Failure.type` of an undo that was not run because the value has changed since the call."""


class StepEvent(Record):
    """The approval request, start, heartbeat or outcome of one attempt of a tool call.

    An event whose writer is a compensator belongs to a re-send. A FAILED with the attribute `unchanged` follows an
    error that the tool returned, and says that its capture shows no trace of the call (`rules.late_requests`).

    Three forms of `call_id` mark a step that is not an ordinary call. One that begins with `sub-agent/` only counts a
    sub-agent's call for its parent. One that ends in `#undone-by-sub-agent` is a copy of another workflow's call, and
    has no effect. One that ends in `#ran` is an activity without a contract, which was recorded after it had run.
    """

    workflow_id: str
    step_id: str
    attempt: str  # The process instance and a counter. Unique for each send.
    epoch: int
    status: StepStatus
    tool_name: str
    agent_id: str = ""
    tool_version: str = ""
    workflow_offset: int = UNKNOWN_OFFSET
    side_effect_classification: Effect = Effect.UNCLASSIFIED
    writer: Party = Party.AGENT  # COMPENSATOR for a re-send, which does not renew the agent's lease.
    call_id: str = ""
    input_payload: bytes | None = None
    output_payload: bytes | None = None
    payload_digest: str | None = None  # The digest of the whole output, if it was truncated.
    external_resource_ids: Mapping[str, str] = field(default_factory=dict)
    error: Failure | None = None
    contract: bytes | None = None  # STARTED: the encoded `Contract`.
    undo_arguments: bytes | None = None  # A JSON object of at most 4 kB, set as soon as it can be resolved.
    captured: bytes | None = None  # The before-image.
    after: tuple[str, ...] = ()  # The ids of the steps that this one is declared to depend on.
    lease_ms: int | None = None  # Overrides the contract's lease for this attempt.
    timestamp_ms: int = 0
    traceparent: str | None = None
    attributes: Mapping[str, str] = field(default_factory=dict)
    written: bytes | None = None  # SUCCEEDED: the after-image. STARTED: its prediction.
    call_digest: str = ""  # STARTED: the digest of the tool's name and canonical arguments. Equal for equal calls.
    data_flow: int = 0  # The `data_flow.RULES` version of `uses`, `touches` and `makes`. 0: not computed.
    uses: tuple[str, ...] = ()  # STARTED: digests of the possible ids in the input.
    touches: tuple[str, ...] = ()  # STARTED: digests of the keys that the contract's `resources` select.
    makes: tuple[str, ...] = ()  # SUCCEEDED: digests of the declared ids and the possible ids in the output.
    approval: RequestedApproval | None = None  # Set on REQUESTED, and on the STARTED of an approved call.
    origin: Origin = Origin.OWN  # SUCCEEDED: which call made the effect. STARTED: the before-image shows it.
    destroys: bool | None = None  # STARTED: the value of the contract's `destroys_data`. None: not declared.
    generated_id: str = ""  # SUCCEEDED: a digest of the undo's target, if that is an id that the service generated.

    is_request: bool = False  # STARTED: the call is an intercepted request, whose error a program may handle.
    optional: bool = False  # STARTED of a request: its contract is `optional`.
    shared_key: bool = False  # STARTED: the program chose the idempotency key, so another call may have used it.
    may_repeat: bool = False  # The client's last try succeeded, and an earlier one may have had an effect of its own.
    looks_successful: bool = False  # UNKNOWN: the caller got a response that it may take for a success.
    finds_existing: bool = False  # STARTED: the request's response would show if its effect was already there.
    image_digest: str | None = None  # STARTED of a call with a probe: the digest of its before-image, or "".


class RelativeCall(Record):
    """A call in a parent, child or sibling workflow, which may be the `agent_tool` of one of this workflow's undos."""

    step_id: str
    tool_name: str
    at_ms: int = 0  # When it started.
    uses: tuple[str, ...] = ()  # As in its STARTED.
    is_certain: bool = False  # It took effect, and no undo will revert it.
    is_gone: bool = False  # It had no effect, or has been undone.
    spent_on: tuple[str, ...] = ()  # Digests of the undo targets for which it has already closed a step.


class WorkflowEvent(Record):
    """An event about a workflow as a whole, such as its start, a heartbeat or a rollback request.

    A HEARTBEAT renews the agent's lease, and also carries most messages that have no status of their own. With the
    attribute `paused` it begins a pause, and with an `error` it reports an interruption. With `resolve` it asks for the
    outcomes of calls or, if that is empty, only for a status record. With `if_unanswered` it prepares a success for a
    pause that gets no answer. With `joined_by` or `verdict` it concerns a shared child (`rules.shared_work`), and with
    `relative_calls` it announces a related workflow's call. Other attributes, such as `kept`, `abandoned` and the notes
    of `integrations.agents`, are for the agent that resumes the workflow. Other processes write some of these, so a
    HEARTBEAT alone does not show that the agent is alive.

    A second STARTED asks to resume the workflow or, if it names a closed run, keeps that run in the processor's memory.
    A FAILED with the attribute `blocked` is the processor's rejection of a blocked agent (`rules.blocks`). CHILD_CLOSED
    is any report of a child to its parent, even if the child has not closed or not started (`rules.parent_child`).
    """

    workflow_id: str
    epoch: int
    status: WorkflowStatus
    agent_id: str = ""
    workflow_offset: int = UNKNOWN_OFFSET
    writer: Party = Party.AGENT
    instance: str = ""  # The process that wrote it. A second STARTED from another instance is a resume.
    lease_ms: int | None = None  # STARTED, HEARTBEAT: how long the agent may go without a heartbeat.
    deadline_ms: int | None = None  # The longest that the workflow may run, counted from STARTED.
    by: str = ""  # The operator or parent that made the request.
    reason: str = ""
    error: Failure | None = None
    savepoint: str | None = None  # SAVEPOINT: its name. ROLLBACK_REQUESTED: the target, or None for everything.
    parent_workflow_id: str | None = None
    parent_workflow_offset: int = UNKNOWN_OFFSET
    child_workflow_id: str | None = None
    child_started_at_ms: int | None = None  # In a parent's request: the append time of CHILD_STARTED.
    detached: bool = False
    closed_as: str | None = None  # CHILD_CLOSED: the child's last phase.
    timestamp_ms: int = 0
    traceparent: str | None = None
    attributes: Mapping[str, str] = field(default_factory=dict)
    policy: bytes | None = None  # STARTED: the encoded `Policy`, or None for the default.
    destroyed_by: str = ""
    """A call that destroyed data and is not undone. In a child's STARTED and a parent's request, it is outside the
    child. In CHILD_CLOSED, it is inside the child, which is still running."""

    handled: tuple[str, ...] = ()  # SUCCEEDED, HEARTBEAT: the steps of the requests whose errors the program handled.
    relative_calls: tuple[RelativeCall, ...] = ()
    """In a parent's request and a child's answer, the calls that the rollback leaves in effect. In a HEARTBEAT, a call
    that an agent is about to make."""


class UndoEvent(Record):
    """The start or outcome of one attempt of an undo. `generation` is the version of its idempotency key.

    A STARTED is also a bid for the attempt. Several compensators may write one, and only the first may run the undo.

    UNKNOWN does not always mean a lost answer. With the error type `amends.Accepted`, the service has accepted the undo
    for later. With `evidence`, a check has not confirmed the undo. An outcome with the attribute `callback` comes from
    the service's webhook, and may contradict an earlier one.
    """

    workflow_id: str
    step_id: str
    generation: int
    attempt: int
    status: UndoStatus
    owner: str  # Identifies one delivery of the command, not a host.
    workflow_offset: int = UNKNOWN_OFFSET
    tool_name: str = ""
    retryable: bool = True  # FAILED: False if the failure is permanent.
    key_refused: bool = False  # FAILED: the service will always reject this key in the same way.
    verified: bool = False
    evidence: str = ""
    lease_ms: int | None = None  # Set on STARTED.
    output_payload: bytes | None = None
    error: Failure | None = None
    timestamp_ms: int = 0
    traceparent: str | None = None
    attributes: Mapping[str, str] = field(default_factory=dict)
    current: bytes | None = None  # A failed comparison: the value that was read, truncated if it is large.
    expected: bytes | None = None  # A failed comparison: the after-image, likewise. None if it is not known.
    current_digest: str = ""  # A failed comparison: the digest of the whole value that was read.


class ShownUndo(Record):
    """An undo, with the version that the operator saw."""

    step_id: str
    version: int


class Resolution(Record):
    """Evidence about a call, from a probe or callback, or an operator's decision.

    Attributes can override `decision`, so check them first. With `action`, a `retry` is another operator action, such
    as a pause (`rules.operator_actions`). With `incident_kind`, the event acknowledges an incident. With `in_advance`,
    an `accept_loss` applies only once a rollback reaches the call. With `after_undo`, a probe's answer describes the
    service after the undo, and is no evidence about the call (`rules.late_requests`).

    Some of these events belong to no workflow. With `report`, an `unknown` is a compensator's report on its lane
    (`rules.lane_reports`). With `tool` and no `action`, the event resets that tool's circuit breaker.
    """

    workflow_id: str
    decision: Decision
    writer: Party
    by: str  # The operator, or the instance that wrote the evidence.
    step_id: str | None = None
    workflow_offset: int = UNKNOWN_OFFSET
    version: int | None = None  # The incident version that the operator saw. Any other version ignores the decision.
    attempts: tuple[str, ...] = ()  # Evidence applies only to these attempts.
    probe_number: int | None = None
    approved_by: str | None = None  # Under the two-person rule, the operator who confirms the decision of `by`.
    reason: str = ""
    evidence: str = ""
    output_payload: bytes | None = None
    undo_arguments: bytes | None = None
    external_resource_ids: Mapping[str, str] = field(default_factory=dict)
    unread_offset: int | None = None  # The offset of the unreadable record that the decision is about.
    error: Failure | None = None
    timestamp_ms: int = 0
    traceparent: str | None = None
    attributes: Mapping[str, str] = field(default_factory=dict)
    data_flow: int = 0  # present: the `data_flow.RULES` version of `makes`. 0: not computed.
    makes: tuple[str, ...] = ()  # present: digests of the possible ids in the output.
    step_epoch: int | None = None  # approve, reject: the epoch of the request.
    argument_digest: str = ""  # approve, reject: the digest of the request's arguments.
    expires_at_ms: int | None = None  # approve: the call must start before this, by the broker's clock.
    shown: tuple[ShownUndo, ...] = ()  # replay_plan: exactly the undos to retry.
    written: bytes | None = None  # present: the after-image, if the probe knows it.
    origin: Origin = Origin.OWN  # present: which call made the effect.
    generated_id: str = ""  # present: a digest of the undo's target, if that is an id that the service generated.
    forced: bool = False  # retry: run the undo although amends withheld it, or found that others changed its target.


class Timeout(Record):
    """A proposal that a timer has expired. The processor accepts it if it is past due and was not renewed.

    An UNDO for an attempt that has not started ends the time in which the undo may be retried.

    Two forms stand for no timer and change no workflow (`rules.lane_reports`). A STEP with the attribute
    `unserved_lane`, which has no `attempt`, proposes an incident for a lane that no compensator serves. A WINDOW or
    RECONCILIATION with `withdrawn` makes a step's queued commands fail the ownership check, because an operator has
    paused their tool or lane.
    """

    workflow_id: str
    kind: TimeoutKind
    epoch: int
    armed_offset: int  # The offset of the event that started the timer.
    due_at_ms: int
    workflow_offset: int = UNKNOWN_OFFSET
    step_id: str | None = None
    attempt: str | None = None  # Set for STEP.
    generation: int | None = None  # Set for UNDO.
    undo_attempt: int | None = None  # Set for UNDO.
    timestamp_ms: int = 0
    attributes: Mapping[str, str] = field(default_factory=dict)


class Snapshot(Record):
    """A state snapshot of an open workflow, written before retention deletes its start from the ledger.

    With an empty `workflow_id`, it has other meanings. If it has attributes, it asks the processor about a workflow
    (`rules.lookups`), or reports a task to its thread (`rules.threads`). If it has only a `state`, it is the snapshot
    of an operator's pause or block. If it has neither, it only advances the partition's time.
    """

    workflow_id: str
    workflow_offset: int
    folded_to: int
    state: bytes
    timestamp_ms: int = 0
    attributes: Mapping[str, str] = field(default_factory=dict)


LedgerEvent = StepEvent | WorkflowEvent | UndoEvent | Resolution | Timeout | Snapshot
