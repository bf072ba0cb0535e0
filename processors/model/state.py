"""The stored state of a workflow: one header, and one record per step.

- Records are immutable. An event typically replaces the header and one step.
- Derived values are not stored. `step_queries` computes a step's status from its attempts, and what remains to be
  undone from its attempts and its undo.
- Records hold only immutable values, so they cannot form cycles and the garbage collector need not track them.
- Offsets refer to the workflow's ledger partition. Times are the broker's append times in ms. Payloads stay in the
  ledger, and the state keeps their offsets.
- Records are stored by field position (`store/changelog.py`). Append new fields, and never reorder them.
"""

from __future__ import annotations

from collections.abc import Mapping
from enum import IntEnum, StrEnum
from typing import Final, NamedTuple

from amends.schemas._record import Record
from amends.schemas._record import replace as replace
from amends.schemas.commands import Phase
from amends.schemas.contract import Effect
from amends.schemas.facts import Origin
from amends.schemas.later_updates import NO_WARNINGS, UndoWarnings
from amends.schemas.rules.amounts import Money
from amends.schemas.rules.approvals import Approval
from amends.schemas.rules.interrupted_turns import HELD_MS, TOLD, UNCONTINUED
from amends.schemas.rules.lookups import Skips
from amends.schemas.rules.shared_work import Verdict
from amends.schemas.rules.undo_requests import Intent
from amends.schemas.rules.versions import RULES_OF_0_8, RULES_OF_0_9

NOWHERE = -1
"""An unknown or unset offset. Also used for unset step and attempt numbers."""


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


class UndoState(StrEnum):
    """The state of a step's undo."""

    DUE = "due"  # the current attempt is granted and has not started
    OPEN = "open"  # the current attempt has STARTED
    DEAD = "dead"  # abandoned: an operator must decide
    UNDONE = "undone"
    NOTHING = "nothing"  # there was nothing to undo
    LOSS = "loss"  # an operator accepted that the effect remains


class Danger(StrEnum):
    """Why an undo is withheld (see `aggregate.safeguards`)."""

    NOT_OURS = "not_ours"  # another caller may have made the effect
    SAME_UNDO = "same_undo"  # another step's undo may revert the same effect
    LAST_COPY = "last_copy"  # it may delete the last copy of some data
    OVERWRITTEN = "overwritten"  # another workflow of its tree has written the record since
    RELIED_ON = "relied_on"  # a later turn that stays in effect may rely on the call


class Progress(IntEnum):
    """How far a task's rollback has come, as the next older task of its request hears it."""

    UNDOING = 0
    STALLED = 1  # it has needed an operator
    UNDONE = 2
    LEFT = 3  # it has ended, and a call stays in effect


class StopKind(StrEnum):
    """How an agent stopped without ending its workflow."""

    PAUSE = "pause"
    INTERRUPTION = "interruption"


# Aliases for the hot path. Each event looks up about a hundred enum members, and a lookup through the enum class is
# slower than a global.
ATTEMPT_OPEN: Final = AttemptState.OPEN
ATTEMPT_UNKNOWN: Final = AttemptState.UNKNOWN
ATTEMPT_SUCCEEDED: Final = AttemptState.SUCCEEDED
PRESENT: Final = CallStatus.PRESENT
OPEN: Final = CallStatus.OPEN
UNKNOWN: Final = CallStatus.UNKNOWN
ABSENT: Final = CallStatus.ABSENT
UNDO_DUE: Final = UndoState.DUE
UNDO_OPEN: Final = UndoState.OPEN
UNDO_DEAD: Final = UndoState.DEAD
UNDONE: Final = UndoState.UNDONE
UNDO_NOTHING: Final = UndoState.NOTHING
NOT_STARTED: Final = Phase.NONE
RUNNING: Final = Phase.RUNNING
NO_EFFECT: Final = Effect.NONE

WITHOUT_EFFECT = (AttemptState.FAILED, AttemptState.NOT_EXECUTED)
CLOSED_UNDO = frozenset({UndoState.UNDONE, UndoState.NOTHING, UndoState.LOSS})
TURNED_PHASES = frozenset({Phase.TURNED, Phase.COMPENSATED, Phase.CLOSED_WITH_LOSS})
CLOSED_PHASES = frozenset({Phase.SUCCEEDED, Phase.COMPENSATED, Phase.CLOSED_WITH_LOSS})


class Attempt(Record, array_like=True, gc=False):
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


class ClosedBy(StrEnum):
    """What can close an undo without running it."""

    OPERATOR = "operator"
    COVER = "cover"  # the undo of another step


class Undo(Record, array_like=True, gc=False):
    """The undo of one step. Attempts count from 0 within a generation."""

    state: UndoState = UndoState.DUE
    generation: int = 0
    floor: int = 0  # the generation in which the last new effect was discovered; an older UNDONE is ignored
    attempt: int = 0
    spent: int = 0  # attempts that count against the retry limit
    doubt: bool = False  # the effect may already be undone, for example after an UNKNOWN attempt of this generation
    not_before_ms: int = 0
    started: tuple[tuple[int, int], ...] = ()  # (attempt, offset of its first STARTED) in this generation
    owner: str = ""
    opened_at_ms: int = 0
    first_opened_at_ms: int = 0  # when this generation's key was first used
    first_started_offset: int = NOWHERE  # of the first STARTED since the last new effect
    lease_ms: int = 0
    covered_before: int = NOWHERE  # call attempts that ended before this offset were reverted when it last closed
    version: int = 0  # rises when the undo is abandoned or decided on; an operator decision names it
    pending: str = ""  # a mark_undone or accept_loss decision that waits for the open attempt to end
    pending_by: str = ""
    last_error: str = ""
    evidence: str = ""
    late: bool = False  # an operator retried it although its window had closed
    accepted_attempt: int = NOWHERE  # the attempt that the service accepted for later
    accepted_until_ms: int = 0  # the service's deadline for that; until then "still there" means "not yet"
    edited_by: str = ""  # the operator who replaced its arguments
    edited_offset: int = NOWHERE  # the offset of that decision
    edited_arguments: str = ""  # the replacement arguments, as JSON
    retry_until_ms: int = 0  # the end of `retry_within`; 0 if there is no such limit or no attempt has counted yet
    over_offset: int = NOWHERE  # where it closed; a call that started after this was not reverted by it
    by_agent_at_ms: int = 0  # when the agent started its own undo, which did not wait for calls to settle
    alone: bool = False  # it runs although another undo covers it, to preserve the order (`covered_order`)
    done_from_attempt: int = NOWHERE  # the first attempt that may have succeeded and that the service has not denied
    doubted_for: int = 0  # how many other steps may have undone it, as of the last check
    was_lost: bool = False  # the effect before this generation was accepted as a loss
    made_again_by: int = NOWHERE  # the last later step that it would also revert, as reported (`repeated_calls`)
    withheld: str = ""  # the `Danger` for which it was handed to an operator
    overruled: tuple[str, ...] = ()  # the dangers that an operator has accepted
    forced: bool = False  # an operator wants it to run although others have changed or used its target
    current_digest: str = ""  # of the value that its last failed comparison read
    partial: str = ""  # the error of an attempt that restored a part and warned of later writes
    residue: str = ""  # what it has reported as left behind, or the undos of a child workflow have
    recheck_at_ms: int = 0  # when to look for a request that has landed after it closed; 0: never (`undo_rechecks`)
    closed_by: ClosedBy | None = None  # what has last closed it in place of an attempt
    is_held_back: bool = False  # the processor opened its last `undo_failed` for its own reason, not after an attempt
    warnings: UndoWarnings = NO_WARNINGS  # those in `evidence`, with which they are replaced
    partial_warnings: UndoWarnings = NO_WARNINGS  # those in `partial`
    yields_to_repeat: bool = False  # `last_error` is the report about `made_again_by`
    excused: int = 0  # how many of the `spent` attempts have failed because of an outage (`steps.outages`)
    reported_done: bool = False  # its handler has reported success, so only a key makes another request safe


class StoredIncident(Record, array_like=True, gc=False):
    """An incident, as stored in a step or header."""

    kind: str
    version: int
    reason: str
    opened_offset: int
    opened_at_ms: int
    closed_at_ms: int | None = None
    closed_by: str = ""  # while it is open, the operator who acknowledged its page


class EditRejection(NamedTuple):
    """Where the rejection of an `edit_args` decision starts in the reason of an incident."""

    kind: str
    opened_offset: int  # tells the incident from a later one of its kind
    position: int


class Notes(NamedTuple):
    """What was reported about a call that matters only to a later decision. Most steps have `NO_NOTES`."""

    undone_alone: bool = False  # the agent abandoned it, which marks it for compensation
    left_in_place: str | None = None  # why it cannot be undone on its own, although the agent abandoned it
    outcome_wanted: bool = False  # the agent has asked whether it took effect
    probe_at_once: bool = False  # the agent has asked for a probe before the visibility delay, which has not answered
    probe_refusal: str | None = None  # why a restricted compensator first refused to send its probe
    resend_refusal: str | None = None  # why a compensator last refused to send it again
    unresolved: str | None = None  # why the agent could not resolve its undo's arguments, until an incident quotes that
    maybe_reverted_by: str | None = None  # an operator who may have reverted it by hand (`manual_reverts`)
    recreated_by: str | None = None  # the later tool whose undo has given its record a new id (`missed_records`)
    has_new_id: bool = False  # its own undo has done that


NO_NOTES: Final = Notes()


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


class Step(Record, array_like=True, gc=False):
    """One tool call, which has at most one effect, or one child workflow."""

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
    attempts: tuple[Attempt, ...] = ()
    present: bool = False  # evidence says that it took effect
    outcome_offset: int = NOWHERE  # the event that holds its output
    undo_arguments: bytes | None = None
    probes: int = 0  # probes answered
    probed_at_ms: int = 0
    resends: int = 0  # attempts made by a compensator
    undo: Undo | None = None
    incidents: tuple[StoredIncident, ...] = ()  # open or closed: the latest of each kind
    flow: DataFlow | None = None  # None if the producer did not analyse it
    call_digest: str = ""  # of the tool and canonical arguments; "" if its STARTED had none
    approval: Approval | None = None  # None if no approval was requested
    child: Child | None = None  # set for a child workflow: its only attempt is CHILD_STARTED, its undo a request
    probes_before: int = 0  # how many of `probes` were made before the probe limit was last reset
    origin: Origin = Origin.OWN  # which call made its effect
    destroys: bool | None = None  # whether it destroys data; None if its contract does not say
    generated_id: str = ""  # a digest of the undo's target, if that is an id that the service generated
    optional: bool = False  # if it is `handled`, it is neither probed nor reported
    handled: bool = False  # the reported success does not wait for its outcome (`handled_requests`)
    shared_key: bool = False  # another call may have used its idempotency key
    finds_existing: bool = False  # only its response would show whether its effect was already there
    may_repeat: bool = False  # its client retried, so an earlier try may have left a second effect
    image_digest: str | None = None  # of its first before-image, or ""; None unless `retried_calls` may compare it
    output_ids: tuple[tuple[str, str], ...] = ()  # (field, digest); kept only where `retried_calls` may compare them
    amount: Money | None = None  # what is at stake, as last reported
    notes: Notes = NO_NOTES
    loss_accepted_by: str = ""  # an operator who accepted, before its rollback, that this irreversible call remains
    recheck_at_ms: int = 0  # when to probe again although no effect was found; 0: never (`late_findings`)
    reply_at_ms: int = 0  # what a probe finds after this may be the next try of the agent's caller; 0: no reply yet
    is_report_withdrawn: bool = False  # its `abandoned_call` incident closed because the call had no effect
    edit_rejections: tuple[EditRejection, ...] = ()  # for the incidents that were open at the last rejected edit
    overdue_at_ms: int = 0  # when to report that its service is unavailable; 0 if it is not (`steps.outages`)
    excused: int = 0  # how many probes and re-sends in a row have failed because of that
    is_doubted: bool = False  # a refusal may have hidden an earlier try of its client (`doubted_refusals`)
    is_on_error: bool = False  # its job has made it while handling an exception (`skipped_work`)
    queued_by: str = ""  # the call that has queued this child
    is_request: bool = False  # it is one intercepted request
    is_cut_off: bool = False  # its turn was stopped or killed inside it, and its fate is open (`cut_off_calls`)
    inside: str = ""  # in a chat's turn, the step whose code has made this call
    is_built_on: bool = False  # it gave no result, and a later call of its chat may rely on it
    values: str = ""  # its `VALUES`
    may_stand_for: str = ""  # the earlier step that `DOUBLED` pairs it with
    has_lasting_error: bool = False  # an outcome has had `LASTING` (`jobs_before_1_0`)
    is_taken_for_failed: bool = False  # its job has succeeded without its result (`caught_errors`)
    transaction_offset: int = NOWHERE  # its last attempt's outcome, if that tells of a rollback
    replaced_offset: int = NOWHERE  # an output for another effect than the last one, until that is reported
    is_harmless: bool = False  # its job has caught its error, and its effect would need no report (`caught_errors`)
    later_writers: tuple[tuple[str, bool], ...] = ()  # (workflow id, whether it is below the parent); `later_writes`
    is_unclaimed: bool = False  # an agent has begun it after it was replaced (`replaced_agents`)
    told_wait_ms: int = 0  # the delay that its unavailable service has last asked for (`steps.outages`)
    records: tuple[tuple[str, str], ...] = ()  # only for its incidents and dead letters (`rules.record_names`)

    @property
    def reported_at_ms(self) -> int:
        """When its service's outage opens an incident, or 0. A wait that the service has asked for is no outage."""
        return self.overdue_at_ms and self.overdue_at_ms + self.told_wait_ms

    @property
    def awaits_review(self) -> bool:
        """Whether an operator must hear of it if it took effect although the program handled its error."""
        return self.handled and not self.optional


class Savepoint(NamedTuple):
    """A named point to which a workflow can roll back."""

    name: str
    offset: int  # of its SAVEPOINT event
    epoch: int
    void: bool = False  # taken while a call was open, unknown or unreadable; the previous valid one is used instead


class StoredRollback(NamedTuple):
    """A rollback, which ends an epoch.

    It permanently marks for compensation the steps of that epoch and earlier ones that have a STARTED after `offset`,
    even if their events arrive later.
    """

    epoch: int  # the epoch that it ended; NOWHERE if it only undoes abandoned calls (`unanswered_calls`)
    offset: int  # of the target savepoint; NOWHERE for the whole workflow
    at_ms: int
    reason: str
    final: bool = True  # the workflow does not continue, so steps of any epoch are marked

    @property
    def is_whole(self) -> bool:
        """Whether it marks every step."""
        return self.offset == NOWHERE and self.final


class UnconfirmedDecision(NamedTuple):
    """An operator decision that waits for a second operator (see `transitions.two_person_rule`)."""

    step_id: str  # "" for a decision about the workflow itself
    kind: str  # the incident kind, if the decision concerns only that incident; "" if it concerns a call or its undo
    decision_digest: str  # a digest of the decision, which the second operator's must match
    decision: str
    version: int | None
    by: str
    reason: str
    offset: int


class ParentRequest(NamedTuple):
    """A parent's request to roll back its child, and the child's answer (see `transitions.child_side`)."""

    announced: int  # the offset of the child's CHILD_STARTED on the parent's partition
    offset: int = NOWHERE  # of the request's latest repeat
    answer: str = ""  # "" until there is one
    as_of: int = NOWHERE  # the event that last changed the answer


class ParentLink(NamedTuple):
    """A child workflow's link to its parent."""

    parent_id: str
    parent_offset: int
    announced: tuple[int, ...] = ()  # the offset of CHILD_STARTED for each time the parent started or resumed it
    asks: tuple[ParentRequest, ...] = ()
    unborn: bool = False  # a placeholder: no STARTED was found, so the request's offset serves as its start


class HeardCall(NamedTuple):
    """A `RelativeCall` as a workflow stores it (see `safeguards.relative_undos`)."""

    step_id: str
    tool_name: str
    at_ms: int = 0
    uses: tuple[str, ...] = ()
    is_certain: bool = False
    is_gone: bool = False
    spent_on: tuple[str, ...] = ()
    offset: int = NOWHERE  # the first event that listed it; it cannot have undone a later step


class Sharing(NamedTuple):
    """The state of a child that callers other than its parent can join (see `transitions.shared_children`)."""

    callers: tuple[str, ...] = ()  # those that have recorded their joining
    verdict: str = Verdict.NOT_ASKED.value
    asked_at_ms: int = 0  # when its parent first requested a rollback


class UndoOrder(NamedTuple):
    """A task's place among the tasks of the accepted undos that cover it (see `transitions.undo_order`)."""

    accepted: tuple[str, ...] = ()  # the `OLDER_TASKS` of each request that was accepted here
    older: tuple[str, ...] = ()  # the first few `OLDER_TASKS` of each request that covers it
    newer: Mapping[str, int] = {}  # by id, the `Progress` of each task that is undone just before it

    @property
    def awaited(self) -> Progress:
        return Progress(min(self.newer.values(), default=Progress.UNDONE))

    @property
    def is_held(self) -> bool:
        """Whether its undos must wait for those of a newer task."""
        return self.awaited < Progress.UNDONE


class AgentStop(NamedTuple):
    """Why the agent stopped, as its last heartbeat reported. It is kept until an agent goes on or a rollback begins."""

    kind: StopKind
    detail: str  # the reason for the pause, or the error that interrupted the agent

    @property
    def text(self) -> str:
        """Return the stop as a readable message."""
        prefix = "paused: " if self.kind is StopKind.PAUSE else "the agent was interrupted by "
        return prefix + self.detail

    def truncated(self) -> AgentStop:
        """Return the stop with its detail truncated so that `text` fits into `STORED_TEXT_MAX`."""
        return self._replace(detail=truncate_text(self.text)[len(self.text) - len(self.detail) :])


class Header(Record, array_like=True, gc=False):
    """The state of a workflow as a whole."""

    workflow_id: str
    started_offset: int = NOWHERE
    started_at_ms: int = 0
    phase: Phase = Phase.NONE
    epoch: int = 0
    agent_id: str = ""
    instance: str = ""  # the scope that owns the workflow: the one that started or last resumed it
    lease_ms: int = 0
    deadline_ms: int | None = None
    armed_offset: int = NOWHERE  # the event that last renewed the heartbeat lease
    armed_at_ms: int = 0
    asked_offset: int = NOWHERE  # the workflow STARTED that the status record answers
    folded_to: int = NOWHERE  # the last event applied
    steps: int = 0
    rollback_at_ms: int = 0  # when the last rollback began
    rollback_reason: str = ""
    closed_at_ms: int = 0
    observe: bool = False  # observe mode: record and plan, but never undo
    unread: tuple[int, ...] = ()  # offsets of this workflow's unreadable records
    traceparent: str | None = None
    incidents: tuple[StoredIncident, ...] = ()  # of the workflow itself, open or closed: the latest of each kind
    rollbacks: tuple[StoredRollback, ...] = ()  # in epoch order
    savepoints: tuple[Savepoint, ...] = ()  # oldest first
    policy: str = ""  # JSON from its STARTED; "" for the default policy
    failed_calls: tuple[tuple[str, int], ...] = ()  # counts in this epoch, per tool with a limit; "" is the total
    finishing_since_ms: int = 0  # when it first failed past its pivot; 0 if it has not
    finish_attempts: int = 0  # failures past the pivot
    is_vacant: bool = False  # waiting for an agent to resume and finish it
    unread_beyond: int = 0  # how many more unreadable records follow the last one in `unread`
    superseded: bool = False  # a newer run with the same id has started
    carried_at_ms: int = 0  # when the last snapshot was written; it holds the state as of `carried_to`
    carried_to: int = NOWHERE
    fenced_offset: int = NOWHERE  # the last event whose agent waits for a status record as of that offset
    parent_link: ParentLink | None = None  # None if it has no parent or is detached
    scope: str = ""  # identifies the scope whose STARTED began it
    unconfirmed: tuple[UnconfirmedDecision, ...] = ()  # oldest first
    resumptions: tuple[tuple[str, int], ...] = ()  # (agent, when it last resumed the workflow), oldest first
    superseded_offset: int = NOWHERE  # the STARTED of the next run
    destroyed_by: str = ""  # as last reported by its parent: a call outside it that destroyed data and is not undone
    is_reviewing: bool = False  # a call that holds up no phase is still being probed: it is handled or provisional
    sharing: Sharing | None = None
    shards: tuple[int, ...] = ()  # the status shards that get every status record, oldest first (`status_shards`)
    stop: AgentStop | None = None
    relative_calls: tuple[HeardCall, ...] = ()  # calls in its workflow tree that may have undone steps
    skips: Skips = ()  # offset ranges between the events applied to it (`schemas.rules.lookups`)
    has_earlier_writers: bool = False  # older workflows on the same records are rolled back after it
    child_skips: str = ""  # from the request to roll it back, for its own requests to its children
    if_unanswered: str = ""  # the success that applies if its pause expires (`schemas.rules.unanswered_pauses`)
    refusal: str = ""  # why a block has refused it (`schemas.rules.blocks`)
    tenant: str = ""  # only for incidents and dead letters
    pause_kind: str = ""  # of its last pause, for its status (`schemas.rules.pauses`); "" from an older agent
    is_revoked: bool = False  # an operator has rolled it back although it had not failed (`schemas.rules.jobs`)
    undone_ids: str = ""  # the `UNDONE_IDS` of its job's earlier runs
    thread: str = ""  # the key of the thread to which its status is reported (`schemas.rules.threads`)
    keeps_answer: bool = False  # it is a chat's turn or a job, so a call without effect does not fail its success
    bookmark: str = ""  # only for its status (`schemas.rules.threads`)
    retry_within_ms: int = 0  # how long it waits for its job's retry (`transitions.waiting_jobs`)
    remember_for_ms: int = 0  # how long its end is remembered (`store.ended_jobs`)
    undone_tools: str = ""  # the `UNDONE_TOOLS` of its job's earlier runs
    keeps_finished: bool = False  # an interruption keeps its finished calls (`schemas.rules.interrupted_turns`)
    interruption: str = ""  # its `INTERRUPTION`
    undo_for_ms: int = 0  # `schemas.rules.undo_requests` explains this and the following fields
    message: str = ""
    continues: str = ""
    intent: Intent | None = None
    undone_by: str = ""
    objection: str = ""
    is_edited: bool = False
    rules: int = RULES_OF_0_8  # from its first STARTED (`schemas.rules.versions`)
    undone_items: str = ""  # the `UNDONE_ITEMS` of its job's earlier runs
    has_choices: bool = False  # its job uses `once`
    unsure_child: str = ""  # its `UNSURE_CHILD`, only for its status
    own_tables: tuple[tuple[str, bool], ...] = ()  # each `OWN_TABLE`, and whether it last came with `ON_ERROR`
    result_offset: int = NOWHERE  # the SUCCEEDED that has its job's `RESULT`, or `RETURNED_NONE`
    undo_order: UndoOrder | None = None
    withheld_for: str = ""  # why later work may rely on its calls (`Danger.RELIED_ON`)
    has_ignored_failure: bool = False  # an agent has reported a failure after it was replaced (`replaced_agents`)

    @property
    def finishes_calls(self) -> bool:
        """Whether a later try may continue its work, so that the open calls of a silent owner are probed at once.

        A turn's cut-off call is then also finished if it has begun.
        """
        is_continued = self.keeps_finished or self.retry_within_ms > 0
        return is_continued and self.rules >= RULES_OF_0_9

    @property
    def grace_from_ms(self) -> int:
        """Return when the grace period of a closed run begins."""
        held_ms = HELD_MS if self.interruption in (UNCONTINUED, TOLD) else 0
        return self.closed_at_ms + (max(held_ms, self.undo_for_ms) if held_ms else self.undo_for_ms)

    @property
    def current_stop(self) -> AgentStop | None:
        """Return the pause or interruption that holds now, which needs a running workflow that has an owner."""
        return self.stop if self.stop is not None and self.phase is RUNNING and not self.is_vacant else None

    @property
    def pause(self) -> AgentStop | None:
        """Return the pause that holds now, if there is one."""
        stop = self.current_stop
        return stop if stop is not None and stop.kind is StopKind.PAUSE else None

    @property
    def latest_reason(self) -> str:
        """Return why the agent stopped or, if it did not, why the last rollback began."""
        return self.rollback_reason if self.stop is None else self.stop.text

    def with_stop(self, stop: AgentStop | None) -> Header:
        """Return the header with another stop, or with none.

        A header of layout 2 has its stop in place of `rollback_reason`, so the copy in `rollbacks` takes over.
        """
        return replace(self, stop=stop, rollback_reason=self.rollbacks[-1].reason if self.rollbacks else "")


BLANK_STEP: Final = Step(0, "", "", 0, NOWHERE)
BLANK_UNDO: Final = Undo()


STORED_TEXT_MAX = 500
DEFAULT_SETTLE_MS = 5_000
DEFAULT_STEP_LEASE_MS = 60_000
DEFAULT_WORKFLOW_LEASE_MS = 30_000


def truncate_text(text: str) -> str:
    """Truncate `text` for use in state, incidents and pages. Text from other components can be of any size."""
    return text if len(text) <= STORED_TEXT_MAX else text[: STORED_TEXT_MAX - 1] + "…"
