"""The stored state of one step: a tool call or a child workflow."""

from __future__ import annotations

from enum import StrEnum
from typing import Any, Final, NamedTuple

from amends.processors.model.state.base import NOWHERE, Incidents, Row
from amends.processors.model.state.undo import Undo, UndoState
from amends.schemas._record import replace
from amends.schemas.contract import Effect
from amends.schemas.facts import Origin
from amends.schemas.rules.amounts import Money
from amends.schemas.rules.approvals import Approval

DEFAULT_SETTLE_MS = 5_000
DEFAULT_STEP_LEASE_MS = 60_000


class AttemptState(StrEnum):
    """The state of one send of a call."""

    OPEN = "open"
    UNKNOWN = "unknown"
    SUCCEEDED = "succeeded"
    FAILED = "failed"  # known to have had no effect
    NOT_EXECUTED = "not_executed"


class CallStatus(StrEnum):
    """Whether a call took effect, derived from all its attempts and any evidence."""

    PRESENT = "present"
    OPEN = "open"
    UNKNOWN = "unknown"
    ABSENT = "absent"


# A lookup through the enum class is slower than a global, and each event makes about a hundred.
ATTEMPT_OPEN: Final = AttemptState.OPEN
ATTEMPT_UNKNOWN: Final = AttemptState.UNKNOWN
ATTEMPT_SUCCEEDED: Final = AttemptState.SUCCEEDED
PRESENT: Final = CallStatus.PRESENT
OPEN: Final = CallStatus.OPEN
UNKNOWN: Final = CallStatus.UNKNOWN
ABSENT: Final = CallStatus.ABSENT
NO_EFFECT: Final = Effect.NONE

WITHOUT_EFFECT = (AttemptState.FAILED, AttemptState.NOT_EXECUTED)


class Attempt(Row):
    """One send of a step."""

    name: str
    state: AttemptState
    epoch: int
    started_offset: int = NOWHERE  # NOWHERE if only the outcome has been read so far
    armed_offset: int = NOWHERE  # the event that last armed its lease
    armed_at_ms: int = 0
    lease_ms: int = 0
    ended_offset: int = NOWHERE  # the first event that ended it, even as UNKNOWN
    ended_at_ms: int = 0
    absent: bool = False  # evidence says that it had no effect
    accepted: bool = False  # UNKNOWN because the service accepted the request for later (HTTP 202)
    repeats: bool = False  # the call had already taken effect, and the service deduplicates this send


class DataFlow(NamedTuple):
    """Digests of the ids and resources that a step names (`schemas.rules.data_flow`). They determine undo order."""

    uses: tuple[str, ...]  # ids in its input
    touches: tuple[str, ...]  # resources that its tool declares; empty if it declares none
    makes: tuple[str, ...] | None = None  # ids in its output; None until the output is seen
    after: tuple[str, ...] = ()  # ids of the steps that it declares it depends on
    varied: tuple[str, ...] = ()  # entries of `uses` and `touches` that some possibly effective send did not name


class Child(NamedTuple):
    """A parent's record of a child workflow (see `transitions.parent_side`)."""

    workflow_id: str
    closed_as: str = ""  # the phase in the child's last answer
    as_of: int = NOWHERE  # the offset on the child's partition at which that answer was true


class EditRejection(NamedTuple):
    """Where the rejection of an `edit_args` decision starts in the reason of an incident."""

    kind: str
    opened_offset: int  # tells the incident from a later one of its kind
    position: int


class Reconciliation(Row):
    """The probes and re-sends that establish whether a call took effect (see `steps.reconciliation`)."""

    probes: int = 0  # probes answered
    probed_at_ms: int = 0
    probes_before: int = 0  # how many of `probes` were made before the probe limit was last reset
    resends: int = 0  # attempts made by a compensator
    recheck_at_ms: int = 0  # when to probe again although no effect was found; 0: never (`late_findings`)
    reply_at_ms: int = 0  # what a probe finds after this may be the next try of the agent's caller; 0: no reply yet
    is_doubted: bool = False  # a refusal may have hidden an earlier try of its client (`doubted_refusals`)

    @property
    def counted_probes(self) -> int:
        """How many probes count against the limit."""
        return self.probes - self.probes_before


class Inquiry(Row):
    """Who waits for a call's outcome, and why a compensator has refused to look for it."""

    outcome_wanted: bool = False  # the agent has asked whether it took effect
    probe_at_once: bool = False  # the agent has asked for a probe before the visibility delay, which has not answered
    probe_refusal: str | None = None  # why a restricted compensator first refused to send its probe
    resend_refusal: str | None = None  # why a compensator last refused to send it again


class Outage(Row):
    """An outage of the service that a step's probe, re-send or undo needs (see `steps.outages`)."""

    overdue_at_ms: int = 0  # when to report that its service is unavailable; 0 if it is not
    excused: int = 0  # how many probes and re-sends in a row have failed because of that
    requested_wait_ms: int = 0  # the delay that its unavailable service has last asked for

    @property
    def reported_at_ms(self) -> int:
        """When it opens an incident, or 0. A wait that the service has asked for is no outage."""
        return self.overdue_at_ms and self.overdue_at_ms + self.requested_wait_ms


class Duplicates(Row):
    """The signs that a call's effect may exist twice, or may be that of another call."""

    shared_key: bool = False  # another call may have used its idempotency key
    finds_existing: bool = False  # only its response would show whether its effect was already there
    may_repeat: bool = False  # its client retried, so an earlier try may have left a second effect
    image_digest: str | None = None  # of its first before-image, or ""; None unless `retried_calls` may compare it
    output_ids: tuple[tuple[str, str], ...] = ()  # (field, digest); kept only where `retried_calls` may compare them
    replaced_offset: int = NOWHERE  # an output for another effect than the last one, until that is reported
    may_stand_for: str = ""  # the earlier step that `DOUBLED` pairs it with


class Handling(Row):
    """Whether a workflow's success can do without a call's outcome."""

    optional: bool = False  # if it is `handled`, it is neither probed nor reported
    handled: bool = False  # the reported success does not wait for its outcome (`handled_requests`)
    is_report_withdrawn: bool = False  # its `abandoned_call` incident closed because the call had no effect
    is_unclaimed: bool = False  # an agent has begun it after it was replaced (`replaced_agents`)

    @property
    def awaits_review(self) -> bool:
        """Whether an operator must hear of the call if it took effect although the program handled its error."""
        return self.handled and not self.optional


class Abandonment(Row):
    """What becomes of a call that its agent has gone on without (see `aggregate.abandoned_steps`)."""

    undone_alone: bool = False  # the agent abandoned it, which marks it for compensation
    left_in_place: str | None = None  # why it cannot be undone on its own, although the agent abandoned it


class UndoTarget(Row):
    """What has been reported about the record that a step's undo acts on."""

    unresolved: str | None = None  # why the agent could not resolve its undo's arguments, until an incident quotes that
    maybe_reverted_by: str | None = None  # an operator who may have reverted it by hand (`manual_reverts`)
    recreated_by: str | None = None  # the later tool whose undo has given its record a new id (`missed_records`)
    has_new_id: bool = False  # its own undo has done that


class JobCall(Row):
    """What the rules for jobs know about a call."""

    is_on_error: bool = False  # its job has made it while handling an exception (`skipped_work`)
    queued_by: str = ""  # the call that has queued this child
    has_lasting_error: bool = False  # an outcome has had `LASTING` (`jobs_before_1_0`)
    is_taken_for_failed: bool = False  # its job has succeeded without its result (`caught_errors`)
    is_harmless: bool = False  # its job has caught its error, and its effect would need no report (`caught_errors`)


class ChatCall(Row):
    """What the rules for a chat's turns know about a call."""

    is_cut_off: bool = False  # its turn was stopped or killed inside it, and its fate is open (`cut_off_calls`)
    inside: str = ""  # in a chat's turn, the step whose code has made this call
    is_built_on: bool = False  # it gave no result, and a later call of its chat may rely on it
    values: str = ""  # its `VALUES`


class StepDecisions(Row):
    """The operators' decisions that a step keeps although it may have no undo."""

    loss_accepted_by: str = ""  # an operator who accepted, before its rollback, that this irreversible call remains
    edit_rejections: tuple[EditRejection, ...] = ()  # for the incidents that were open at the last rejected edit


NO_INQUIRY: Final = Inquiry()
NO_OUTAGE: Final = Outage()
NO_ABANDONMENT: Final = Abandonment()
NO_TARGET: Final = UndoTarget()


class Step(Row):
    """One tool call, which has at most one effect, or one child workflow.

    `with_inquiry`, `with_abandonment` and `with_target` return the same step if it already has those values.
    """

    number: int  # its index in the workflow, in order of first appearance
    step_id: str
    tool_name: str
    epoch: int
    # Its position in the undo order: the offset of its STARTED (of its first event until that is read), or of a later
    # STARTED that names more ids.
    first_offset: int
    first_at_ms: int = 0
    tool_version: str = ""
    call_id: str = ""
    contract: str = ""  # digest
    effect: Effect = Effect.UNCLASSIFIED
    call_digest: str = ""  # of the tool and canonical arguments; "" if its STARTED had none
    flow: DataFlow | None = None  # None if the producer did not analyse it

    # What it has done, and its undo.
    attempts: tuple[Attempt, ...] = ()
    present: bool = False  # evidence says that it took effect
    outcome_offset: int = NOWHERE  # the event that holds its output
    undo_arguments: bytes | None = None
    undo: Undo | None = None
    incidents: Incidents = ()
    origin: Origin = Origin.OWN  # which call made its effect
    generated_id: str = ""  # a digest of the undo's target, if that is an id that the service generated
    destroys: bool | None = None  # whether it destroys data; None if its contract does not say
    records: tuple[tuple[str, str], ...] = ()  # only for its incidents and dead letters (`rules.record_names`)
    amount: Money | None = None  # what is at stake, as last reported
    transaction_offset: int = NOWHERE  # its last attempt's outcome, if that tells of a rollback
    later_writers: tuple[tuple[str, bool], ...] = ()  # (workflow id, whether it is below the parent); `later_writes`

    # The kinds of step.
    is_request: bool = False  # it is one intercepted request
    approval: Approval | None = None  # None if no approval was requested
    child: Child | None = None  # set for a child workflow: its only attempt is CHILD_STARTED, its undo a request

    reconciliation: Reconciliation = Reconciliation()
    inquiry: Inquiry = NO_INQUIRY
    outage: Outage = NO_OUTAGE
    duplicates: Duplicates = Duplicates()
    handling: Handling = Handling()
    abandonment: Abandonment = NO_ABANDONMENT
    target: UndoTarget = NO_TARGET
    job: JobCall = JobCall()
    chat: ChatCall = ChatCall()
    decisions: StepDecisions = StepDecisions()

    @property
    def undo_state(self) -> UndoState | None:
        return None if self.undo is None else self.undo.state

    def with_all_probes_left(self) -> Step:
        return self.with_reconciliation(probes_before=self.reconciliation.probes)

    def with_reconciliation(self, **changes: Any) -> Step:
        return replace(self, reconciliation=replace(self.reconciliation, **changes))

    def with_outage(self, **changes: Any) -> Step:
        return replace(self, outage=replace(self.outage, **changes))

    def with_duplicates(self, **changes: Any) -> Step:
        return replace(self, duplicates=replace(self.duplicates, **changes))

    def with_handling(self, **changes: Any) -> Step:
        return replace(self, handling=replace(self.handling, **changes))

    def with_chat(self, **changes: Any) -> Step:
        return replace(self, chat=replace(self.chat, **changes))

    def with_decisions(self, **changes: Any) -> Step:
        return replace(self, decisions=replace(self.decisions, **changes))

    def with_inquiry(self, **changes: Any) -> Step:
        inquiry = replace(self.inquiry, **changes)
        return self if inquiry == self.inquiry else replace(self, inquiry=inquiry)

    def with_abandonment(self, **changes: Any) -> Step:
        abandonment = replace(self.abandonment, **changes)
        return self if abandonment == self.abandonment else replace(self, abandonment=abandonment)

    def with_target(self, **changes: Any) -> Step:
        target = replace(self.target, **changes)
        return self if target == self.target else replace(self, target=target)


BLANK_STEP: Final = Step(0, "", "", 0, NOWHERE)
