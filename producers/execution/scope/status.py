"""What a scope knows of its workflow's status, and the conditions for which its flows wait."""

from __future__ import annotations

import threading

from amends.producers.execution.condition import SharedCondition
from amends.producers.flows.approval import is_about
from amends.producers.flows.child_workflows import with_parent_rollback
from amends.producers.flows.lifecycle import Opening
from amends.producers.model.effects import AwaitApproval, AwaitReport, StatusView
from amends.producers.model.error_messages import ROLLBACK_PHASES, older_processor
from amends.producers.model.rollback_report import is_rollback_over, with_unread_calls
from amends.producers.model.savepoints import LedgerPosition
from amends.schemas._record import replace
from amends.schemas.attributes.calls import ABANDONED
from amends.schemas.commands import Phase, StatusRecord
from amends.schemas.keys import SALT_SUFFIX
from amends.schemas.rules.abandoned_calls import steps_in
from amends.schemas.rules.approvals import ApprovalState
from amends.schemas.rules.versions import CURRENT_RULES, read_rules

EARLY_STATUSES_MAX = 64

_OVER = frozenset({Phase.SUCCEEDED, *ROLLBACK_PHASES})


class StatusTracker:
    """Turns the processor's status records into the status that one scope acts on. Thread-safe.

    Attributes:
        latest: The current status, or None before the first record that confirms the scope's STARTED.
        started_offset: The offset of the scope's STARTED, once Kafka has acknowledged it.
        folded_to: The offset up to which the processor had applied the ledger when it wrote the latest record.
        announced: The position of the workflow's CHILD_STARTED on its parent's partition.
        changed: Wakes the scope's waits. The scope's pending writes announce their progress here too.
    """

    def __init__(self, opening: Opening, lock: threading.RLock) -> None:
        self.latest: StatusView | None = None
        self.started_offset: int | None = None
        self.folded_to = -1
        self.announced: LedgerPosition | None = None
        self.changed = SharedCondition()
        self._opening = opening
        self._is_processor_older = False
        self._lock = lock
        self._early: tuple[StatusRecord, ...] = ()  # records that arrived before STARTED was acknowledged
        self._known_epoch: int | None = None  # the latest epoch that the agent knows about
        self._called_to = -1  # the highest offset of an event that says that a call may have had an effect
        self._continued_in = -1  # the epoch in which it last continued after a rollback
        self._parent: StatusTracker | None = None
        self._children: set[StatusTracker] = set()

    def is_resumed(self) -> bool:
        """Return whether the workflow existed before the scope was opened."""
        status = self.latest
        return status is not None and not status.own and status.workflow_offset != self.started_offset

    # --- changes, for which the caller holds the lock ---------------------------------------------------------------

    def mark_started(self, offset: int) -> tuple[StatusRecord, ...]:
        """Note the offset of the scope's STARTED, and return the records that have waited for it."""
        self.started_offset = offset
        early, self._early = self._early, ()
        return early

    def forget_run(self) -> None:
        """Return to the state before the scope's first STARTED, because the next one may begin another run."""
        self.latest = None
        self.started_offset = None
        self._known_epoch = None

    def admit(self, record: StatusRecord) -> bool:
        """Return whether to apply a record, which must not be stale, predate STARTED or belong to another run.

        A record that arrives before STARTED is acknowledged cannot be judged yet, and is kept for `mark_started`.
        """
        started_offset = self.started_offset
        if started_offset is None:
            self._early = (*self._early[-EARLY_STATUSES_MAX:], record)
            return False
        if record.folded_to < started_offset or record.folded_to < self.folded_to:
            return False
        if self.latest is None:  # the first record must confirm our STARTED or a later one, not an older run
            return record.answers_offset >= started_offset
        return record.workflow_offset == self.latest.workflow_offset

    def apply(self, record: StatusRecord) -> None:
        """Make an admitted record the current status. Call `notify` after releasing the lock.

        If an older processor has applied STARTED, the run lacks this release's rules even after that one is replaced.
        The scope then stays unconfirmed, as during an outage, and its waits raise.
        """
        if self.latest is None and record.phase is Phase.RUNNING and not self._opening.observe:
            self._is_processor_older |= read_rules(record.attributes) < CURRENT_RULES
        if self._is_processor_older:
            return
        self.folded_to = record.folded_to
        view = self._build_view(record)
        self.latest = self._with_parent_status(with_unread_calls(view) if self.folded_to < self._called_to else view)

    def note_call(self, offset: int) -> None:
        """Note that a call may have had an effect which no status from before `offset` accounts for."""
        if offset > self._called_to:
            self._called_to = offset
            if self.latest is not None and self.folded_to < offset:
                self.latest = with_unread_calls(self.latest)

    def note_started(self, offset: int) -> None:
        """Note a call's STARTED, unless a rollback is known, so that the fence keeps the call from being made."""
        if self.latest is not None and self.latest.known and self.latest.phase is Phase.RUNNING:
            self._called_to = max(self._called_to, offset)

    def _build_view(self, record: StatusRecord) -> StatusView:
        if self._known_epoch is None:
            self._known_epoch = record.epoch
        is_foreign = record.owner not in ("", self._opening.instance)
        return StatusView(
            record.workflow_offset,
            record.epoch,
            record.phase,
            record.story,
            known=record.epoch == self._known_epoch,
            open_undos=record.open_undos,
            dead_undos=record.dead_undos,
            savepoint=record.savepoint,
            turns=record.turns,
            steps=record.steps,
            approvals=record.approvals,
            spared=frozenset(record.spared),
            own=bool(record.scope) and record.scope.removesuffix(SALT_SUFFIX) == self._opening.mark,
            superseded=is_foreign and record.answers_offset != self.started_offset,
            is_foreign=is_foreign,
            parent_id=record.parent_workflow_id,
            parent_offset=record.parent_workflow_offset,
            abandoned=frozenset(steps_in(record.attributes, ABANDONED) if ABANDONED in record.attributes else ()),
            attributes=record.attributes,
            folded_to=record.folded_to,
            started_at_ms=record.started_at_ms,
            incidents_open=record.incidents_open,
        )

    def continue_in(self, epoch: int) -> bool:
        """Note that the agent continues after a rollback. Return False if another task has got here first."""
        if epoch <= self._continued_in:
            return False
        self._known_epoch = self._continued_in = epoch
        return True

    def refresh_known(self) -> None:
        """Let calls start again, unless there has been another rollback since the one that `continue_in` noted."""
        if self.latest is not None:
            self.latest = replace(self.latest, known=self.latest.epoch == self._known_epoch)

    def adopt(self, child: StatusTracker) -> None:
        """Show this workflow's rollbacks to a child at once, without waiting for the child's own record."""
        child._parent = self
        self._children.add(child)

    def release(self, child: StatusTracker) -> None:
        """Stop updating a child."""
        self._children.discard(child)

    def _with_parent_status(self, status: StatusView) -> StatusView:
        above = None if self._parent is None else self._parent.latest
        if above is None or self.announced is None:
            return status
        return with_parent_rollback(above, self.announced, status)

    # --- waiting: each condition returns the status once it holds, and None until then ------------------------------

    def notify(self) -> None:
        """Wake waiters and update nested children after a change of status."""
        self.changed.announce()
        with self._lock:
            children = tuple(self._children)
        for child in children:
            with child._lock:
                child.latest = child.latest and child._with_parent_status(child.latest)
            child.notify()

    def if_confirmed(self) -> StatusView | None:
        """A processor has confirmed STARTED. Raises `LedgerUnavailable` if it is older than this process."""
        if self._is_processor_older:
            raise older_processor(self._opening.config.workflow_id)
        return self.latest

    def if_processed(self, offset: int) -> StatusView | None:
        """The processor has applied the ledger up to `offset`."""
        with self._lock:
            status = self.if_confirmed()
            return status if self.folded_to >= offset else None

    def if_decided(self, effect: AwaitApproval) -> StatusView | None:
        """An approval request has been answered, or the workflow has moved on."""
        status = self.latest
        if status is None:
            return None
        if status.phase is not Phase.RUNNING or status.epoch != effect.epoch:
            return status
        approvals = (t for t in status.approvals if t.argument_digest == effect.argument_digest)
        waits = all(t.state == ApprovalState.REQUESTED for t in approvals if is_about(t, effect.step_id))
        return None if waits else status

    def if_accepted(self, effect: AwaitReport) -> StatusView | None:
        """The status is recent enough for the effect, and passes its test."""
        status = self.if_processed(effect.offset)
        return status if status is not None and effect.accepts(status) else None

    def if_plan_closed(self, epoch: int, as_of: int) -> StatusView | None:
        """The workflow is over, or a rollback has ended `epoch` and has no open undos."""
        status = self.if_processed(as_of)
        if status is not None and status.phase in _OVER:
            return status
        return None if status is None or status.epoch <= epoch or status.open_undos else status

    def if_rollback_finished(self, epoch: int, as_of: int) -> StatusView | None:
        """The workflow has left `epoch` or, as of that offset, has not, and no undo is running or due."""
        status = self.if_ended(epoch) or self.if_processed(as_of)
        return status if status is not None and is_rollback_over(status) else None

    def if_ended(self, epoch: int) -> StatusView | None:
        """The workflow is over, or has left `epoch`."""
        status = self.latest
        if status is None or (status.epoch == epoch and status.phase not in _OVER):
            return None
        return status
