"""The stored state of a workflow as a whole."""

from __future__ import annotations

from enum import StrEnum
from typing import Final, NamedTuple

from amends.processors.model.state.base import NOWHERE, Incidents, Row, truncate_text
from amends.processors.model.state.relatives import ParentLink, Relatives
from amends.processors.model.state.undo_request import UndoRequest
from amends.schemas._record import replace
from amends.schemas.commands import Phase
from amends.schemas.rules.interrupted_turns import HELD_MS, TOLD, UNCONTINUED
from amends.schemas.rules.lookups import Skips
from amends.schemas.rules.versions import RULES_OF_0_8, RULES_OF_0_9

DEFAULT_WORKFLOW_LEASE_MS = 30_000

# A lookup through the enum class is slower than a global, and each event makes about a hundred.
NOT_STARTED: Final = Phase.NONE
RUNNING: Final = Phase.RUNNING
FINISHING: Final = Phase.FINISHING
SUCCEEDED: Final = Phase.SUCCEEDED

ROLLBACK_PHASES = frozenset({Phase.TURNED, Phase.COMPENSATED, Phase.CLOSED_WITH_LOSS})
CLOSED_PHASES = frozenset({Phase.SUCCEEDED, Phase.COMPENSATED, Phase.CLOSED_WITH_LOSS})


class StopKind(StrEnum):
    """How an agent stopped without ending its workflow."""

    PAUSE = "pause"
    INTERRUPTION = "interruption"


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


class Lease(Row):
    """Which agent owns a workflow, and whether it has stopped (see `schemas.rules.ownership`)."""

    instance: str = ""  # the scope that owns the workflow: the one that started or last resumed it
    duration_ms: int = 0
    resumptions: tuple[tuple[str, int], ...] = ()  # (agent, when it last resumed the workflow), oldest first
    awaits_agent: bool = False  # waiting for an agent to resume and finish it
    stop: AgentStop | None = None
    pause_kind: str = ""  # of its last pause, for its status (`schemas.rules.pauses`); "" from an older agent
    if_unanswered: str = ""  # the success that applies if its pause expires (`schemas.rules.unanswered_pauses`)
    has_ignored_failure: bool = False  # an agent has reported a failure after it was replaced (`replaced_agents`)


class RollbackDetails(Row):
    """When and why a workflow was last rolled back, and the points to which it can be."""

    at_ms: int = 0  # when the last rollback began
    reason: str = ""
    savepoints: tuple[Savepoint, ...] = ()  # oldest first
    is_revoked: bool = False  # an operator has rolled it back although it had not failed (`schemas.rules.jobs`)
    has_earlier_writers: bool = False  # older workflows on the same records are rolled back after it
    refusal: str = ""  # why a block has refused it (`schemas.rules.blocks`)


class Failures(Row):
    """The failures that a workflow's policy counts (see `transitions.failure_policy`)."""

    calls: tuple[tuple[str, int], ...] = ()  # counts in this epoch, per tool with a limit; "" is the total
    finishing_since_ms: int = 0  # when it first failed past its pivot; 0 if it has not
    finish_attempts: int = 0  # failures past the pivot


class Job(Row):
    """The options and history of a job, which a queue may retry (see `schemas.rules.jobs`)."""

    retry_within_ms: int = 0  # how long it waits for its job's retry (`transitions.waiting_jobs`)
    remember_for_ms: int = 0  # how long its end is remembered (`store.ended_jobs`)
    undone_ids: str = ""  # the `UNDONE_IDS` of its job's earlier runs
    undone_tools: str = ""  # the `UNDONE_TOOLS` of its job's earlier runs
    undone_items: str = ""  # the `UNDONE_ITEMS` of its job's earlier runs
    has_choices: bool = False  # its job uses `once`
    own_tables: tuple[tuple[str, bool], ...] = ()  # each `OWN_TABLE`, and whether it last came with `ON_ERROR`
    result_offset: int = NOWHERE  # the SUCCEEDED that has its job's `RESULT`, or `RETURNED_NONE`


class Chat(Row):
    """The state of a chat's turn."""

    thread: str = ""  # the key of the thread to which its status is reported (`schemas.rules.threads`)
    bookmark: str = ""  # only for its status (`schemas.rules.threads`)
    keeps_finished: bool = False  # an interruption keeps its finished calls (`schemas.rules.interrupted_turns`)
    interruption: str = ""  # its `INTERRUPTION`
    unsure_child: str = ""  # its `UNSURE_CHILD`, only for its status


class ReplayHints(Row):
    """What a replay must know about a run's records in the ledger."""

    unread: tuple[int, ...] = ()  # offsets of this workflow's unreadable records
    unread_beyond: int = 0  # how many more unreadable records follow the last one in `unread`
    snapshot_at_ms: int = 0  # when the last snapshot was written; it holds the state as of `snapshot_to`
    snapshot_to: int = NOWHERE
    superseded_offset: int = NOWHERE  # the STARTED of the next run


class Header(Row):
    """The state of a workflow as a whole."""

    workflow_id: str
    started_offset: int = NOWHERE
    started_at_ms: int = 0
    phase: Phase = Phase.NONE
    epoch: int = 0
    closed_at_ms: int = 0
    superseded: bool = False  # a newer run with the same id has started
    is_reviewing: bool = False  # a call that holds up no phase is still being probed: it is handled or provisional

    # Most events replace these.
    applied_to: int = NOWHERE  # the last event applied
    skips: Skips = ()  # offset ranges between the events applied to it (`schemas.rules.lookups`)
    armed_offset: int = NOWHERE  # the event that last renewed the heartbeat lease
    armed_at_ms: int = 0
    steps: int = 0

    # Its STARTED declares these.
    agent_id: str = ""
    scope: str = ""  # identifies the scope whose STARTED began it
    tenant: str = ""  # only for incidents and dead letters
    traceparent: str | None = None
    rules: int = RULES_OF_0_8  # from its first STARTED (`schemas.rules.versions`)
    policy: str = ""  # JSON from its STARTED; "" for the default policy
    observe: bool = False  # observe mode: record and plan, but never undo
    deadline_ms: int | None = None
    keeps_answer: bool = False  # it is a chat's turn or a job, so a call without effect does not fail its success

    # Who waits for its status record.
    asked_offset: int = NOWHERE  # the workflow STARTED that the status record answers
    fenced_offset: int = NOWHERE  # the last event whose agent waits for a status record as of that offset
    shards: tuple[int, ...] = ()  # the status shards that get every status record, oldest first (`status_shards`)

    rollbacks: tuple[StoredRollback, ...] = ()  # in epoch order
    incidents: Incidents = ()  # of the workflow itself
    unconfirmed: tuple[UnconfirmedDecision, ...] = ()  # oldest first
    parent_link: ParentLink | None = None  # None if it has no parent or is detached

    lease: Lease = Lease()
    job: Job = Job()
    chat: Chat = Chat()
    undo_request: UndoRequest = UndoRequest()
    rollback: RollbackDetails = RollbackDetails()
    failures: Failures = Failures()
    relatives: Relatives = Relatives()
    replay: ReplayHints = ReplayHints()

    @property
    def finishes_calls(self) -> bool:
        """Whether a later try may continue its work, so that the open calls of a silent owner are probed at once.

        A turn's cut-off call is then also finished if it has begun.
        """
        is_continued = self.chat.keeps_finished or self.job.retry_within_ms > 0
        return is_continued and self.rules >= RULES_OF_0_9

    @property
    def grace_from_ms(self) -> int:
        """Return when the grace period of a closed run begins."""
        held_ms = HELD_MS if self.chat.interruption in (UNCONTINUED, TOLD) else 0
        return self.closed_at_ms + max(held_ms, self.undo_request.undo_for_ms)

    @property
    def current_stop(self) -> AgentStop | None:
        """Return the pause or interruption that holds now, which needs a running workflow that has an owner."""
        return self.lease.stop if self.phase is RUNNING and not self.lease.awaits_agent else None

    @property
    def pause(self) -> AgentStop | None:
        """Return the pause that holds now, if there is one."""
        stop = self.lease.stop
        return self.current_stop if stop is not None and stop.kind is StopKind.PAUSE else None

    @property
    def latest_reason(self) -> str:
        """Return why the agent stopped or, if it did not, why the last rollback began."""
        return self.rollback.reason if self.lease.stop is None else self.lease.stop.text

    def with_stop(self, stop: AgentStop | None) -> Header:
        """Return the header with another stop, or with none.

        A header of layout 2 has its stop in place of `rollback.reason`, so the copy in `rollbacks` takes over.
        """
        reason = self.rollbacks[-1].reason if self.rollbacks else ""
        return replace(self, lease=replace(self.lease, stop=stop), rollback=replace(self.rollback, reason=reason))
