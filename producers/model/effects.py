"""The effects that a flow can request, and the results that it gets back.

A flow (see `flows/`) is a generator that yields an effect and is sent the result. Its driver (a thread, a task or the
simulation) performs exactly what is requested, so every point at which a producer can crash lies between two effects.
"""

from __future__ import annotations

from collections.abc import Callable, Generator, Mapping
from typing import Any

from amends.schemas._record import Record, field
from amends.schemas.commands import ApprovalReport, EndedEpoch, Phase, ToldStep
from amends.schemas.contract import Contract
from amends.schemas.facts import UNKNOWN_OFFSET, LedgerEvent, StepEvent, WorkflowEvent
from amends.schemas.rules import repeats
from amends.tools.calling.selective_record import SelectiveRecord
from amends.tools.definition.handlers import Handler
from amends.tools.runner import NOTHING_UNRECORDED, Unrecorded

# --- results --------------------------------------------------------------------------------------------------------


class Acknowledged(Record):
    """The event is in the ledger, acknowledged by all in-sync replicas."""

    offset: int
    appended_at_ms: int = 0


class Unwritten(Record):
    """The event is definitely not in the ledger. If `too_large` is set, retrying the same event cannot succeed."""

    reason: str
    too_large: bool = False


class Uncertain(Record):
    """The event may be in the ledger, or may still arrive there."""

    reason: str


Write = Acknowledged | Unwritten | Uncertain


class StatusView(SelectiveRecord):
    """The agent's view of a workflow's latest status record. It is never older than the scope's own STARTED."""

    workflow_offset: int
    epoch: int
    phase: Phase
    story: str = ""
    known: bool = True  # the agent knows about this epoch; if not, its calls belong to an ended one
    open_undos: int = 0  # steps marked for compensation that are being undone
    dead_undos: int = 0  # steps marked for compensation that are waiting for an operator
    savepoint: str = ""  # the target of the last rollback
    turns: tuple[EndedEpoch, ...] = ()
    steps: tuple[ToldStep, ...] = ()
    approvals: tuple[ApprovalReport, ...] = ()  # approval requests for calls that have not been made
    # steps that are kept although they were sent again after the rollback's savepoint
    spared: frozenset[str] = frozenset()
    own: bool = False  # this scope's STARTED (or a duplicate of it) began the workflow
    superseded: bool = False  # another scope has resumed the workflow and reports its outcome
    is_foreign: bool = False  # another scope owns the workflow: it has resumed it, or has not given it up
    stopped: bool = False  # the rollback is inferred from the parent's status; the processor still shows RUNNING
    parent_id: str | None = None  # "" if there is no parent; None if the status record does not say
    parent_offset: int = UNKNOWN_OFFSET
    abandoned: frozenset[str] = frozenset()  # abandoned calls that are marked for compensation
    attributes: Mapping[str, str] = field(default_factory=dict)
    folded_to: int = UNKNOWN_OFFSET
    started_at_ms: int = 0  # the append time of the STARTED that began the workflow; 0 if it is not known
    omits_calls: bool = False  # it reports a rollback as of before the agent's latest call; see `with_unread_calls`
    incidents_open: int = 0

    _NOT_COMPARED = ("attributes", "folded_to", "started_at_ms")


class Instant(Record):
    """A clock reading. `elapsed_ms` is monotonic and includes system sleep; `wall_ms` is Unix time."""

    elapsed_ms: int
    wall_ms: int = 0


class Returned(Record):
    """The tool returned. `accepted` is the tool's note if it reported that the service will do the work later."""

    value: Any
    accepted: str | None = None
    is_replay: bool = False  # it is an earlier call's result, for which the tool has at most fetched a credential


class Raised(Record):
    """The tool raised, was cancelled or timed out. `accepted` is as in `Returned`, if reported before the error."""

    error: BaseException
    accepted: str | None = None


Result = Returned | Raised


class Admitted(Record):
    """The call may proceed, as this attempt of this step."""

    step_id: str
    call_id: str
    attempt: str
    after: tuple[str, ...] = ()  # ids of the steps that the caller declared it depends on
    captured: bytes | None = None  # the before-image from an earlier attempt of the step
    again: bool = False  # an earlier attempt may already have taken effect
    # arguments that may identify an earlier call that it undoes or is covered by
    deciding: frozenset[str] = frozenset()
    key: str = ""  # the caller's own idempotency key, if the step has one
    may_undo: bool = False  # it is an undo's `agent_tool`, so its STARTED may queue events for other workflows
    was_gone: str = ""  # the step whose missing effect it is to bring back, which `verify` must confirm
    to_verify: repeats.Write | None = None  # a job's earlier try has sent it, and someone may have cancelled it since


class Recorded(Record):
    """The call already succeeded, with this result. `payload` is None if the ledger does not hold the result."""

    step_id: str
    payload: bytes | None
    to_verify: repeats.Write | None = None  # a job's earlier try has made it, and its effect may be gone by now
    is_certain: bool = False  # that call has succeeded, and no later one may have used its effect up
    fetch: Admitted | None = None  # the attempt that can be sent again for a credential that the payload lacks
    is_built_on: bool = False  # later calls may have used that credential, so another one would disguise them


class Pending(Record):
    """The same call is still running (`open`) or has an unknown outcome, and sending it could repeat the effect."""

    step_id: str
    open: bool
    why: str = ""  # set if the doubt is about something other than the outcome


class Repeated(Record):
    """An equal call already succeeded, and the agent must get `AlreadyDone` instead of the result.

    `payload` is None if the ledger does not hold the result.
    """

    step_id: str
    payload: bytes | None


class Closed(Record):
    """The call is new, but the workflow has reported success and accepts no new calls."""


class IdTaken(Record):
    """The caller's `call_id` already identifies a call of another tool."""

    call_id: str
    tool_name: str


class Diverged(Record):
    """The request is new, but the resumed agent is midway through the replay of a rollback."""

    why: str = ""  # set if, instead, a job's retry cannot continue its earlier tries (`kept_calls`)


NotMade = Diverged | Recorded | Pending | Repeated | Closed | IdTaken
Admission = Admitted | NotMade

# --- effects --------------------------------------------------------------------------------------------------------


class AwaitStatus(Record):
    """Wait, with a timeout, for the processor to confirm this scope's STARTED. Result: `StatusView` or None."""

    is_required: bool = False  # None would end the flow with an error, so a known cause may be raised instead
    # Only a required wait starts a workflow whose start was put off. Any other returns at once then.


class AwaitEnd(Record):
    """Wait, with a timeout, until the workflow has closed or left `epoch`. Result: `StatusView` or None."""

    epoch: int
    within_ms: int | None = None  # by default, `confirm_within_ms`


class AwaitRollback(Record):
    """Wait, with a timeout, until the rollback that ended `epoch` has finished. Result: `StatusView` or None.

    The wait ends when the status shows a later epoch with no automatic undos outstanding, or a workflow that cannot
    continue. The status must be as of `offset` or later, because any earlier event may be part of the rollback. If
    `offset` is None, the last acknowledged write of this scope is used.
    """

    epoch: int
    offset: int | None
    within_ms: int
    whole: bool = False  # wait for the undos of a full rollback too, but not if the policy has started none


class AwaitReport(Record):
    """Wait, with a timeout, for a status as of `offset` or later that `accepts`. Result: `StatusView` or None."""

    offset: int
    accepts: Callable[[StatusView], bool]
    within_ms: int


class ListUnknown(Record):
    """List the steps with an unknown outcome that no caller waits for. Result: their first offsets, by step id."""

    status: StatusView


class ListResults(Record):
    """List the calls, with the processor's findings for the steps in `asked`. Result: `tuple[CallResult, ...]`."""

    status: StatusView
    asked: tuple[str, ...] = ()


class ListAbandoned(Record):
    """List the steps that gave no caller a result. Result: `list[str]`."""

    status: StatusView


class ReadLastStatus(Record):
    """Read the workflow's latest status record, however old. Result: `StatusRecord` or None."""

    workflow_id: str = ""  # by default, the scope's own


class FindJob(Record):
    """Ask the processor about this workflow's job. Result: `KnownJob`, or None if it cannot be asked."""

    workflow_id: str = ""  # another workflow to ask about


class MatchSavepoint(Record):
    """Count a savepoint. Result: True if an earlier scope already took it at this position, so it needs no write."""

    name: str
    status: StatusView


class DoubtSavepoint(Record):
    """Note that a savepoint may or may not be in the ledger. Result: None."""

    name: str


class KeepSavepoint(Record):
    """Note that a savepoint is in the ledger. Result: None."""

    name: str
    epoch: int
    offset: int


class ListSavepoints(Record):
    """List the savepoints available for a rollback, oldest first. Result: `dict[str, SavepointRef]`."""

    status: StatusView


class ReplayRollback(Record):
    """Match an `undo_to` with a rollback that an earlier scope has finished.

    Result: the `StatusView` to report if it is replayed, `Diverged` if it must be rejected, or None if it is new.
    """

    name: str
    reason: str
    status: StatusView


class ContinueInEpoch(Record):
    """Note that the agent has received the rollback report and continues in the new epoch.

    Result: whether the rollback has left a call that the agent made after its savepoint.
    """

    status: StatusView
    savepoint: str


class AwaitPendingWrites(Record):
    """Wait, with a timeout, until all the workflow's queued events are in the ledger. Result: whether they are."""

    within_ms: int | None = None  # by default, `owed_within_ms`


class Admit(Record):
    """Assign a call to a step and an attempt, or find that it must not be made. Result: `Admission`."""

    contract: Contract
    canonical: str  # the tool and its arguments; with a count, this identifies a call that has no id
    call_id: str | None
    repeatable: bool
    status: StatusView
    after: tuple[str, ...] = ()  # call ids or step ids that the call depends on
    call_digest: str = ""  # digest of `canonical`
    tool_call_id: str | None = None  # a model's id for the call; equal calls with different such ids count as one
    approval: bool = False  # the call needs approval first
    unrecorded: Unrecorded = NOTHING_UNRECORDED
    own_key: str | None = None  # see `RequestOptions`; None for other calls
    is_key_shared: bool = False  # the program chose `own_key`, so another workflow may use it too
    touches: tuple[str, ...] = ()  # digests of its declared resources
    rebuild: Callable[[bytes | None], object] | None = None  # see `Call.result`
    arguments: Mapping[str, Any] = field(default_factory=dict)  # as they are recorded
    gone: str = ""  # the step with which this call was just answered, and whose effect `verify` does not find

    @property
    def is_named(self) -> bool:
        """Whether the program says which call this is."""
        return bool(self.call_id) or self.is_key_shared


class AdmitAgain(Record):
    """Check again whether another process is making this call, after its STARTED was written at `offset`.

    The process with the earlier STARTED makes the call. Result: `Admission`.
    """

    asked: Admit
    admitted: Admitted
    offset: int
    wall_ms: int  # when STARTED was written


class ReportStillGone(Record):
    """Report that a call was cancelled, or that `verify` does not find it even after it was made again.

    Result: the `NotMade` that the job gets in place of the result.
    """

    first_step_id: str
    step_id: str
    call: Admit


class WithdrawReplay(Record):
    """Take back the admission of a call that has not got its recorded result after all, so that a repeat finds it."""

    call: Admit
    step_id: str


class ReadClock(Record):
    """Read the clocks. Result: `Instant`."""


class ReadStatus(Record):
    """Read the latest status without waiting. Result: `StatusView` or None."""


class AwaitProcessed(Record):
    """Wait, with a timeout, for a status as of `offset` or later. Result: `StatusView` or None."""

    offset: int
    within_ms: int


class AwaitApproval(Record):
    """Wait, with a timeout, until an operator decides on a call or `epoch` ends. Result: `StatusView` or None."""

    step_id: str
    argument_digest: str
    epoch: int
    within_ms: int


class WriteEvent(Record):
    """Append an event to the ledger and wait for the acknowledgement. Result: `Write`."""

    event: StepEvent | WorkflowEvent


class QueueEvent(Record):
    """Append an event in the background, retrying until it is acknowledged. Never waits. Result: None."""

    event: StepEvent | WorkflowEvent


class Invoke(Record):
    """Run the tool's body with this idempotency key. Result: `Result`."""

    key: str
    step_id: str
    attempt: str
    lease_ms: int
    workflow_offset: int = UNKNOWN_OFFSET
    started_offset: int = UNKNOWN_OFFSET  # offset of the step's STARTED


class ReadImage(Record):
    """Run the tool's capture handler. Result: `Result`."""

    capture: Handler
    arguments: Mapping[str, Any]


class AskPreflight(Record):
    """Run a user-supplied preflight check, which may return an awaitable. Result: `Result`."""

    check: Callable[[], Any]
    within_ms: int = 0  # If set, it runs in a thread of its own, and then fails with `TimeoutError`.


class Withdraw(Record):
    """Discard an attempt for which nothing was written or sent. Result: None."""

    admitted: Admitted


class Follow(Record):
    """Subscribe to the workflow's status records, starting before the next write. Result: None."""


class ReadHistory(Record):
    """Read the workflow's events in an inclusive offset range. Result: `History`."""

    from_offset: int
    to_offset: int
    workflow_id: str = ""  # set to read another workflow's events


class ReadOthers(Record):
    """Read the unseen events that other processes wrote for the workflow, up to `to_offset`. Result: `History`.

    If no other process is known to run the workflow, nothing is read, unless `surely` is set because the processor has
    reported one.
    """

    to_offset: int
    since_ms: int | None = None  # the event at `to_offset` was written after this time (`Instant.elapsed_ms`)
    surely: bool = False


class LoadHistory(Record):
    """Add the events of other scopes of this workflow to the call log. Result: None."""

    history: tuple[tuple[int, LedgerEvent], ...]
    is_kept: bool = False  # the events are those of a job's earlier tries (`kept_calls`)


class KnowsCall(Record):
    """Ask whether the workflow has a call with this digest. Result: bool."""

    call_digest: str


Effect = (
    AwaitStatus
    | AwaitEnd
    | AwaitRollback
    | AwaitPendingWrites
    | AwaitProcessed
    | AwaitApproval
    | AwaitReport
    | ListUnknown
    | ListResults
    | ListAbandoned
    | ReadLastStatus
    | FindJob
    | MatchSavepoint
    | KeepSavepoint
    | DoubtSavepoint
    | ListSavepoints
    | ReplayRollback
    | ContinueInEpoch
    | Admit
    | AdmitAgain
    | ReportStillGone
    | WithdrawReplay
    | ReadClock
    | ReadStatus
    | WriteEvent
    | QueueEvent
    | Invoke
    | ReadImage
    | AskPreflight
    | Withdraw
    | Follow
    | ReadHistory
    | ReadOthers
    | LoadHistory
    | KnowsCall
)

CallFlow = Generator[Effect, Any, Result]
