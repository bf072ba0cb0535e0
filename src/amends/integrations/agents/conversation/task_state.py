"""Tells from the ledger what has become of an earlier task of a thread. No I/O.

A cancelled run's last heartbeat names the exception, so a stopped task is known at once. A killed process leaves no
such trace, and looks like a running one until its next event arrives or its lease expires. Only a chat asks
sooner, by trying to take it over.
"""

from __future__ import annotations

from collections.abc import Callable
from enum import Enum, auto

from amends.integrations.agents.conversation.notes import Note, read_note
from amends.producers.extension.model import ROLLBACK_PHASES, History, is_rollback_over
from amends.schemas.attributes.calls import UNDO_ABANDONED
from amends.schemas.attributes.chats import KEEPS_FINISHED
from amends.schemas.attributes.children import QUEUED_BY
from amends.schemas.attributes.workflows import ON_EXISTING, PAUSED
from amends.schemas.commands import Phase, StatusRecord
from amends.schemas.contract import Effect
from amends.schemas.facts import Party, StepEvent, StepStatus, WorkflowEvent, WorkflowStatus
from amends.schemas.policy import DEFAULT, FailedBy, Policy, UnreadablePolicy, decode_policy
from amends.schemas.rules.interrupted_turns import is_interrupted
from amends.schemas.rules.jobs import Attempt, judge_attempt
from amends.schemas.rules.ownership import ACQUIRE, RESUME
from amends.schemas.rules.unanswered_pauses import PreparedSuccess
from amends.schemas.rules.versions import RULES_OF_0_9, read_rules

CLAIM_LASTS_MS = 30_000
"""A claim lapses, because its process may have died before it resumed the task."""


class TaskState(Enum):
    """What an earlier task means for a new one."""

    UNKNOWN = auto()  # It has never started, or has been forgotten.
    RUNNING = auto()  # It is alive, or it has done nothing that could be undone.
    SILENT = auto()  # It is running or dead.
    STOPPED = auto()  # Its run was cancelled or closed, and no process has resumed it.
    PAUSED = auto()  # It waits at an interrupt, or for an approval.
    KEPT_OPEN = auto()  # It waits for the thread's next message.
    LEFT_OPEN = auto()  # It is open on purpose in another way, or its policy keeps it open.
    SUCCEEDED = auto()
    INTERRUPTED = auto()  # It has kept its finished calls without giving its answer.
    RESOLVING = auto()  # The same, but its unfinished calls are still being resolved and undone.
    ROLLING_BACK = auto()
    UNDONE = auto()  # It has failed by itself, and nothing of it remains.
    BARRED = auto()  # Its rollback has left something, or was an operator's.


ACTIVE = (TaskState.RUNNING, TaskState.SILENT, TaskState.STOPPED)
KEPT = (TaskState.INTERRUPTED, TaskState.RESOLVING)
ROLLED_BACK = (TaskState.ROLLING_BACK, TaskState.UNDONE, TaskState.BARRED)


def judge_task(status: StatusRecord | None, read_events: Callable[[], TaskEvents]) -> TaskState:
    """Return a task's state. Only that of an open task depends on its events."""
    if status is None:
        return TaskState.UNKNOWN
    if status.phase in ROLLBACK_PHASES:
        if not is_rollback_over(status):
            return TaskState.ROLLING_BACK
        return TaskState.UNDONE if judge_attempt(status) is Attempt.UNDONE else TaskState.BARRED
    if is_interrupted(status):
        is_busy = status.open_undos or (status.phase is Phase.FINISHING and not status.incidents_open)
        return TaskState.RESOLVING if is_busy else TaskState.INTERRUPTED
    if status.phase is not Phase.RUNNING:
        return TaskState.SUCCEEDED
    events = read_events()
    if events.is_kept and not status.parent_workflow_id:
        return TaskState.KEPT_OPEN
    if PAUSED in status.attributes and events.pause_reason is not None:
        return TaskState.PAUSED
    return TaskState.LEFT_OPEN if status.vacant_since_ms else events.judge()


class TaskEvents:
    """The summary of an open task's events.

    Attributes:
        next_offset: Where to continue reading them.
        owner: The instance that started or last resumed the task.
        pause_reason: Why that run has paused the task, or None.
        is_kept: Whether that pause waits for the thread's next message.
        if_unanswered: The success that the run has prepared for that pause, or None.
        paused_children: The workflow ids of the sub-agents that are paused with it.
        turn: How many later messages have continued the task.
        claim: The claim that may resume the paused task, or "" (see `open_tasks`).
        answered: The messages and pauses that the task has dealt with.
        paused_at: For each call at which it has paused, the response that had the call, if the adapter reports that.
        has_only_talked: Whether it is known to have recorded no call.
    """

    def __init__(self, workflow_offset: int) -> None:
        self.workflow_offset = self.next_offset = workflow_offset
        self.owner = self.claim = ""
        self.pause_reason: str | None = None
        self.if_unanswered: PreparedSuccess | None = None
        self.paused_children: list[str] = []
        self.turn = self._claimed_at_ms = 0
        self.answered: set[str] = set()
        self.paused_at: dict[str, str] = {}
        self.has_only_talked = False
        self.may_have_paused = True
        self.keeps_finished = False
        self._finishes_calls = False
        self._unanswered: set[str] = set()  # step ids
        self.children: list[str] = []
        self._asking: dict[str, WorkflowEvent] = {}  # by instance, each STARTED that may have been refused
        self._policy = DEFAULT
        self._lease_ms: int | None = None
        self._last: WorkflowEvent | None = None  # the owner's latest event that sets a lease or reports a failure
        self._is_task = self.has_effects = self._is_alive = self._is_announced = False

    @property
    def is_kept(self) -> bool:
        return self._is_announced and self.pause_reason is not None

    @property
    def has_cut_off_call(self) -> bool:
        """Whether it has a call without a result, which the processor finishes or undoes once the task has ended."""
        return self._finishes_calls and bool(self._unanswered)

    @property
    def next_turn(self) -> int:
        """The `turn` of a run that takes the task now. A claim has counted itself."""
        return self.turn + (self.is_kept and not self.claim)

    def add(self, history: History) -> None:
        """Add the events from `next_offset` on. An agent's event that was not there the first time shows it alive."""
        is_news = self.next_offset > self.workflow_offset
        for offset, event in history:
            self.next_offset = offset + 1
            if isinstance(event, StepEvent):
                self.has_only_talked = False
                self._is_alive |= is_news and event.status in (StepStatus.STARTED, StepStatus.HEARTBEAT)
                if event.status is StepStatus.STARTED and event.side_effect_classification is not Effect.NONE:
                    self.has_effects = True
                    self._unanswered.add(event.step_id)
                elif event.status in (StepStatus.SUCCEEDED, StepStatus.FAILED, StepStatus.NOT_EXECUTED):
                    self._unanswered.discard(event.step_id)
            elif isinstance(event, WorkflowEvent) and event.writer is Party.AGENT:
                self._is_alive |= is_news and event.status is WorkflowStatus.HEARTBEAT
                self._add_workflow_event(offset, event)

    def _add_workflow_event(self, offset: int, event: WorkflowEvent) -> None:
        if offset == self.workflow_offset:
            self.has_only_talked = True
            self.may_have_paused = False
            self.keeps_finished = KEEPS_FINISHED in event.attributes
            self._finishes_calls = self.keeps_finished and read_rules(event.attributes) >= RULES_OF_0_9
            self._policy = _read_policy(event)
            self._is_task = UNDO_ABANDONED in event.attributes
        if event.status is WorkflowStatus.STARTED:
            if offset == self.workflow_offset or event.attributes.get(ON_EXISTING) == RESUME:
                self._change_owner(event)
            elif event.instance != self.owner and event.attributes.get(ON_EXISTING) == ACQUIRE:
                self._asking[event.instance] = event
            return
        if (accepted := self._asking.pop(event.instance, None)) is not None:  # a refused run writes nothing else
            self.turn = self.next_turn
            self._change_owner(accepted)
        self.may_have_paused |= PAUSED in event.attributes
        if event.status is WorkflowStatus.CHILD_STARTED:
            self.has_effects = True
            self.children += [] if event.detached or QUEUED_BY in event.attributes else [event.child_workflow_id or ""]
        if (note := read_note(event)).continued_by:
            self._add_claim(note, event.timestamp_ms)
        elif event.instance == self.owner:
            self.answered.update(filter(None, [note.answered]))
            self.paused_at |= note.paused_at
            self._is_announced |= note.kept_open
            self.if_unanswered = note.if_unanswered or self.if_unanswered
            if note.open_children is not None:
                self.paused_children = note.open_children.paused
            self.pause_reason = event.attributes.get(PAUSED, self.pause_reason)
            if event.lease_ms is not None or event.status is WorkflowStatus.FAILED:
                self._last = event

    def _change_owner(self, started: WorkflowEvent) -> None:
        self.owner = started.instance
        self._lease_ms = started.lease_ms
        self._last = started
        self.pause_reason = None
        self.claim = ""
        self._is_announced = False
        self.if_unanswered = None

    def _add_claim(self, note: Note, at_ms: int) -> None:
        is_claimable = self.is_kept if note.only_if_kept else self.pause_reason is not None
        is_unclaimed = not self.claim or at_ms - self._claimed_at_ms > CLAIM_LASTS_MS
        if is_claimable and is_unclaimed:
            if not self.claim:  # a claim that has lapsed has already counted this turn
                self.turn += 1
            self.claim = note.continued_by
            self._claimed_at_ms = at_ms

    def judge(self) -> TaskState:
        """Return the state of the task, whose status record shows it as running."""
        last = self._last
        failed_by = self._policy.failed_by
        fails_with_lease = self._is_task and FailedBy.SILENCE in failed_by
        if last is None or not fails_with_lease:
            return TaskState.LEFT_OPEN
        if last.status is WorkflowStatus.FAILED:
            return TaskState.ROLLING_BACK if FailedBy.ERROR in failed_by else TaskState.SILENT
        # A run that leaves its task open on purpose sets another lease.
        if PAUSED in last.attributes or last.lease_ms != self._lease_ms:
            return TaskState.LEFT_OPEN
        if last.error is not None:  # if a reported failure does not count, only the lease can end the task
            return TaskState.STOPPED if FailedBy.ERROR in failed_by else TaskState.SILENT
        return TaskState.SILENT if self.has_effects and not self._is_alive else TaskState.RUNNING


def _read_policy(started: WorkflowEvent) -> Policy:
    try:
        return DEFAULT if started.policy is None else decode_policy(started.policy)
    except UnreadablePolicy:  # the processor applies the default, too
        return DEFAULT
