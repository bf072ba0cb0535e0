"""Follows the calls whose tools have written in a database transaction that outlives them. No I/O.

A job opens a transaction, and a tool inserts a row in it. The job then fails, and the database rolls the row back. If
the retry got the tool's recorded result, nothing would insert the row again. So the outcome of such a call is marked
`UNCOMMITTED`, and a later event says when its transaction has been committed. A mark without that event makes the
call's result unfit for a replay, whether the transaction was rolled back or its process was killed.

A tool that has only called a stored function may just have read. Its call is marked only if it has a key, so that the
doubt costs no undo. If its transaction is rolled back without an error, the mark stays, but this try goes on as before.

An undo that compares has to know of a rollback too, and a killed process cannot report one. So the marked outcome of a
call with a capture *presumes* a rollback, and says what that would leave. The outcome is written again without this at
the commit, or when the scope ends or asks for an undo before then, because the commit may come late or go unseen.

A tool that is cut off has no outcome to mark. If it has a key, the retry sends it again anyway. If it has only a probe,
which may find its other half, its STARTED is marked inside a transaction. That mark counts only without an outcome.
"""

from __future__ import annotations

import sys
from collections import Counter
from collections.abc import Mapping

from amends.producers.deduplication.capture_tables import capture_tables
from amends.producers.deduplication.known_steps import MAY_HAVE_EFFECT
from amends.producers.deduplication.tree_undos import build_heartbeat
from amends.producers.model.outcome import Call
from amends.schemas._record import replace
from amends.schemas.attributes.jobs import CAPTURED_ROW, COMMITTED, REWRITTEN, ROLLED_BACK_TO, UNANSWERED, UNCOMMITTED
from amends.schemas.contract import Idempotency
from amends.schemas.facts import LedgerEvent, Party, StepEvent, StepStatus, WorkflowEvent
from amends.schemas.payload.codec import digest_image
from amends.schemas.rules.abandoned_calls import steps_in
from amends.schemas.rules.jobs import follow_commits

DROPPED_MAX = 100  # each may become an incident
ROLLED_BACK_LATER = "the transaction around the workflow was rolled back, so the rows that its tools wrote are lost"


def is_only_probed(call: Call) -> bool:
    """Return whether a retry would replay this call on its probe's word. A single request writes no rows."""
    contract = call.contract
    return contract.probe is not None and contract.call.idempotency is Idempotency.NEITHER and call.own_key is None


class OpenWrites:
    """The open writes of one scope's calls. Not thread-safe: the caller holds the scope's lock.

    Attributes:
        is_used: Whether a tool has written in a transaction, or another scope may have. If not, `mark` does nothing.
        lost: The steps with a write that was rolled back, or that another scope has not seen committed.
        rolled_back: Those of them that this scope has seen rolled back, oldest first.
        dropped: The steps whose transaction this try or the last has seen rolled back, even if their tools did not
            write in it, and which no call has repeated. The job has probably lost its record of them.
        repeated: The steps that were dropped until a call has repeated them. Their transaction may fail again.
        open: By step id, how many of its writes are in transactions that have not ended.
        presumed: The steps with an open write whose last outcome presumes a rollback.
    """

    def __init__(self) -> None:
        self.is_used = False
        self.lost: set[str] = set()
        self.rolled_back: dict[str, None] = {}
        self.dropped: set[str] = set()
        self.repeated: set[str] = set()
        self.open = Counter[str]()
        self.presumed: set[str] = set()
        self._certain: set[str] = set()  # the steps whose tools are known to have written
        self._marked: dict[str, StepEvent] = {}  # by step id, the outcomes that await a commit
        self._on_rollback: dict[str, dict[str, str]] = {}  # for those, the attributes that their undos then need
        self._lost_rows: set[str] = set()  # the steps of which each attempt so far has been rolled back with its row
        # by resources and after-image, the digest of the value from before the transaction
        self._before_of: dict[tuple[tuple[str, ...], bytes], str] = {}

    def remember(self, event: LedgerEvent) -> None:
        """Note another scope's event."""
        self.is_used = True
        follow_commits(self.lost, event)
        if isinstance(event, StepEvent) and event.status in (*MAY_HAVE_EFFECT, StepStatus.STARTED):
            self._note_lost_row(event.step_id, event.attributes)
        if isinstance(event, WorkflowEvent) and event.error is not None:
            self.dropped = set(steps_in(event.attributes, UNANSWERED))
        elif isinstance(event, StepEvent) and event.status is StepStatus.STARTED and event.writer is Party.AGENT:
            self.dropped.clear()  # if this try was killed, nothing says which calls it has repeated

    def note_repeat(self, step_id: str) -> None:
        """Note that a call has matched a step."""
        if step_id in self.dropped:
            self.dropped.discard(step_id)
            self.repeated.add(step_id)

    def list_awaiting_commit(self, *, only_certain: bool) -> list[str]:
        """Return the tools whose calls have returned, and whose transactions are still open."""
        return sorted({each.tool_name for id, each in self._marked.items() if id in self._certain or not only_certain})

    def begin(self, step_id: str, *, is_certain: bool) -> None:
        """Note that a running tool has written in a transaction, or may have."""
        self.is_used = True
        self.open[step_id] += 1
        if is_certain:
            self._certain.add(step_id)

    def mark(self, outcome: StepEvent, started: StepEvent | None = None) -> StepEvent:
        """Return a call's outcome, with `UNCOMMITTED` if one of its writes is still open."""
        step_id = outcome.step_id
        if outcome.status is StepStatus.SUCCEEDED:
            self.lost.discard(step_id)
            self.rolled_back.pop(step_id, None)
        if outcome.status not in MAY_HAVE_EFFECT:
            return outcome
        has_lost_row = step_id in self._lost_rows  # a further attempt runs no capture, so it has read no table
        if has_lost_row:
            self._lost_rows.remove(step_id)  # until `end` sees this attempt rolled back too
        if step_id not in self.open:
            return outcome
        if not self._marked:  # a new transaction has begun
            self._on_rollback.clear()
            self._before_of.clear()
        self._marked[step_id] = outcome
        if started is not None:  # it is None if the outcome was not acknowledged, and is now queued
            self._note_value_before(started, outcome, has_lost_row=has_lost_row)
        if on_rollback := self._on_rollback.get(step_id, {}):
            self.presumed.add(step_id)
        return replace(outcome, attributes={**outcome.attributes, UNCOMMITTED: "true", **on_rollback})

    def stop_presuming(self) -> list[StepEvent]:
        """Return the outcomes to write again, so that no undo takes an open transaction for one that has failed."""
        outcomes = [_rewrite(self._marked[id], {UNCOMMITTED: "true"}) for id in sorted(self.presumed)]
        self.presumed.clear()
        return outcomes

    def _note_value_before(self, started: StepEvent, outcome: StepEvent, *, has_lost_row: bool) -> None:
        """Note what a rollback would leave. If a cursor moves from 0 to 1 and then to 2, that is 0 for both steps."""
        if started.captured is None:
            return
        before = self._before_of.get((started.touches, started.captured))
        if before is None:
            before = digest_image(started.captured)
        attributes = {ROLLED_BACK_TO: before}
        if has_lost_row or ((tables := capture_tables.get()) is not None and tables.overlap):
            attributes[CAPTURED_ROW] = "true"
        self._on_rollback[outcome.step_id] = attributes
        if written := outcome.written or started.written:  # a predicted after-image is only in STARTED
            self._before_of[started.touches, written] = before

    def end(self, step_id: str, *, is_committed: bool) -> list[WorkflowEvent | StepEvent]:
        """Note what has become of a write. Return the events that lift or confirm the step's mark, if any are due."""
        self.open[step_id] -= 1
        if not self.open[step_id]:
            del self.open[step_id]
        if step_id not in self._marked:  # the tool has ended the transaction itself, so its result allows for that
            return []
        if is_committed and step_id in self.open:
            return []
        outcome = self._marked.pop(step_id)
        was_presumed = step_id in self.presumed
        self.presumed.discard(step_id)
        if not is_committed:
            self._lose(step_id)
            self._note_lost_row(step_id, self._on_rollback.get(step_id, {}))
            if was_presumed or step_id not in self._on_rollback:
                return []
            return [_rewrite(outcome, {UNCOMMITTED: "true", **self._on_rollback[step_id]})]
        self.lost.discard(step_id)
        beat = build_heartbeat((outcome.workflow_id, outcome.workflow_offset), outcome)
        commit = replace(beat, attributes={COMMITTED: step_id})
        return [_rewrite(outcome, {}), commit] if was_presumed else [commit]

    def end_around(self, step_id: str, is_committed: bool) -> None:
        """Note the end of a transaction in which a tool has run without writing. It needs no lock."""
        if not is_committed and sys.exception() is not None:  # a rollback without an error may only end a read
            self.dropped.add(step_id)

    def _note_lost_row(self, step_id: str, attributes: Mapping[str, str]) -> None:
        if CAPTURED_ROW in attributes:
            self._lost_rows.add(step_id)
        else:
            self._lost_rows.discard(step_id)

    def _lose(self, step_id: str) -> None:
        if step_id not in self._certain and sys.exception() is None:  # it has probably only read
            return
        self.dropped.add(step_id)
        self.lost.add(step_id)
        self.rolled_back[step_id] = None


def _rewrite(outcome: StepEvent, attributes: dict[str, str]) -> StepEvent:
    return replace(outcome, attributes={**outcome.attributes, REWRITTEN: "true", **attributes})
