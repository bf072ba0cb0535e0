"""Queue evicted workflow runs for replay, group them into passes and adopt the results."""

from __future__ import annotations

from collections.abc import Iterator
from typing import NamedTuple

from amends.processors.aggregate.workflow import Workflow
from amends.processors.model.config import PartitionConfig
from amends.processors.model.idle_gaps import IdleGaps
from amends.processors.model.messages import LedgerRecord
from amends.processors.model.state.base import NOWHERE
from amends.processors.model.state.header import NOT_STARTED, Header
from amends.processors.output.outbox import SentRecords
from amends.processors.state_machine.decode import read_event
from amends.processors.state_machine.key_index import KeyIndex
from amends.processors.state_machine.replay_pass import RUNS_PER_PASS_MAX, ReplayPass, RunReplay, read_parent_request
from amends.processors.state_machine.routing import has_pending_replay, is_in_use_at
from amends.processors.store.contract_cache import PartitionContracts
from amends.processors.store.pending_replay import PendingReplay
from amends.processors.store.workflow_store import Slot, WorkflowStore
from amends.processors.transitions import child_side, workflow_events
from amends.schemas.facts import WorkflowEvent
from amends.schemas.rules.lookups import find_child_skips, listed_skips
from amends.schemas.serialization.codec import UnreadableRecord

INDEX_KEPT_MS = 3_600_000
"""How long the key index is kept after the last pass."""


class QueuedReplay(NamedTuple):
    """A run that is queued for replay."""

    slot: Slot
    to_offset: int
    announced_at_ms: int | None = None
    """Set if a child is replayed a second time, starting from its parent's announcement."""
    begins: frozenset[int] = frozenset()
    """Offsets at which runs are known to begin, when a range is read for the second time."""


class ReplayQueue:
    """Tracks the replays of one partition. Only one pass is read at a time."""

    def __init__(self, slots: WorkflowStore, contracts: PartitionContracts, config: PartitionConfig) -> None:
        self._slots = slots
        self._contracts = contracts
        self._config = config
        self._wanted: list[QueuedReplay] = []
        self._alone: list[RunReplay] = []
        """Replays with their own idle gaps. Each needs its own pass; these alternate with the shared passes."""
        self._was_alone = False
        self._reading: ReplayPass | None = None
        self._index: KeyIndex | None = None
        self._index_used_at_ms = 0

    @property
    def is_wanted(self) -> bool:
        """Whether a replay is queued and no pass is being read."""
        return self._reading is None and bool(self._wanted or self._alone)

    def enqueue(self, record: LedgerRecord) -> Slot:
        """Queue a replay of the run that `record` names, and return its slot.

        The replay ends at this record. If the record had to wait and a newer run has begun since, it ends at that run's
        start, so that the rebuilt run is marked as superseded.
        """
        event = read_event(record)
        key = record.key or b""
        named = event.workflow_offset
        held = self._slots.find(key, named)
        slot = self._slots.add(key, named) if held is None else held
        slot.workflow = None
        slot.header = None
        slot.sent = None
        slot.pending_replay = PendingReplay(
            named, record.offset, was_gone=held is not None, skips=listed_skips(event, record.offset)
        )
        self.want(slot, max(record.offset, self._slots.of(key)[-1].started))
        return slot

    def enqueue_child(self, record: LedgerRecord) -> Slot:
        """Queue a ledger search for the child whose rollback `record` requests, and return a placeholder slot."""
        request = read_event(record)
        assert isinstance(request, WorkflowEvent)
        slot = self._slots.add(record.key or b"", record.offset)
        skips = find_child_skips(request, record.offset)
        slot.pending_replay = PendingReplay(
            record.offset, record.offset, from_ms=child_side.since_ms(request), skips=skips
        )
        self.want(slot, record.offset)
        return slot

    def want(self, slot: Slot, to_offset: int) -> None:
        self._wanted.append(QueuedReplay(slot, to_offset))

    def wait(self, record: LedgerRecord) -> None:
        """Buffer a record until the pending replay of its workflow id has finished."""
        for slot in self._slots.of(record.key or b""):
            if slot.pending_replay is not None:
                slot.pending_replay.wait(record)
                return

    def next_pass(self, at_ms: int) -> ReplayPass | None:
        """Return the next pass, or None if nothing is queued or a pass is being read. `at_ms` is the ledger's time."""
        if not self.is_wanted:
            if self._reading is not None:  # a first scan can take long
                self._index_used_at_ms = at_ms
            elif at_ms - self._index_used_at_ms > INDEX_KEPT_MS:
                self._index = None
            return None
        self._index = self._index or KeyIndex()
        self._index_used_at_ms = at_ms
        self._was_alone = bool(self._alone) and not (self._was_alone and self._wanted)
        made = [self._alone.pop(0)] if self._was_alone else self._dequeue_shared()
        self._reading = ReplayPass(made, self._index) if made else None
        return self._reading

    def _dequeue_shared(self) -> list[RunReplay]:
        """Dequeue the replays for one shared pass.

        Only the first replay of each workflow id is included, because its result decides which run the buffered events
        belong to.
        """
        idle_gaps = IdleGaps()
        wanted: dict[bytes, QueuedReplay] = {}
        later: list[QueuedReplay] = []
        for each in self._wanted[:RUNS_PER_PASS_MAX]:
            if wanted.setdefault(each.slot.workflow_key, each) is not each:
                later.append(each)
        self._wanted[:RUNS_PER_PASS_MAX] = later
        made: list[RunReplay] = []
        for slot, to_offset, announced_at_ms, begins in wanted.values():
            if slot.pending_replay is not None:
                key = slot.workflow_key
                pending = slot.pending_replay
                replay = RunReplay(key, pending, to_offset, self._config, idle_gaps, begins=begins)
                made.append(replay if announced_at_ms is None else replay.from_announcement(announced_at_ms))
        return made

    def ended(self, replay_pass: ReplayPass, applied_to: int) -> Iterator[RunReplay]:
        """Yield the finished replays of a pass, and requeue those that need another pass."""
        if replay_pass is not self._reading:
            return
        self._reading = None
        for replay in replay_pass.gatherings:
            snapshot = replay.snapshots.newest(replay.from_offset) if replay.is_gone else None
            if replay.withdraw_skips():
                if (slot := self._waiting_slot(replay)) is not None:
                    self.want(slot, replay.to_offset)
            elif snapshot is not None:
                to_offset = max(replay.to_offset, snapshot.applied_to)
                again = RunReplay(
                    replay.key, replay.pending_replay, to_offset, self._config, snapshot.idle_gaps, snapshot
                )
                again.unplaced = [record for record in replay.unplaced if record.offset <= snapshot.applied_to]
                self._alone.append(again)
            elif replay.pending_replay.overflowed:
                replay.pending_replay.overflowed = False
                self._alone.append(replay.extended(applied_to))
            elif (announced_at_ms := replay.announced_at_ms()) is not None or replay.misread():
                pending = self._waiting_slot(replay)
                if pending is not None:
                    self._wanted.append(QueuedReplay(pending, replay.to_offset, announced_at_ms, replay.misread()))
            else:
                yield replay

    def adopt(self, replay: RunReplay, applied_to: int, at_ms: int) -> tuple[list[Slot], Slot | None]:
        """Move the rebuilt runs into the partition's store.

        Args:
            applied_to: The offset of the partition's last record.
            at_ms: The append time of that record.

        Returns:
            The adopted slots, some of which may need another replay, and the placeholder slot to drop, if any. A
            placeholder is dropped when no run begins at its offset.
        """
        pending = self._waiting_slot(replay)
        if pending is None:
            return [], None
        for _, data in replay.contracts.take_new():
            self._contracts.add(data)
        if replay.pending_replay.from_ms is not None:
            return self._adopt_child(replay, pending, applied_to, at_ms)
        if replay.is_gone:
            pending.workflow = Workflow(Header(replay.key.decode(), pending.started), self._contracts.by_digest)
            pending.sent = SentRecords()
            pending.pending_replay = None
            return [pending], None
        adopted: list[Slot] = []
        for found in replay.slots:
            workflow = found.workflow
            if workflow is None or workflow.header.phase is NOT_STARTED:
                continue
            if found.started == pending.started:
                slot = pending
            elif self._began_meanwhile(replay, found) and not self._is_refused(found):
                slot = self._slots.add(found.workflow_key, found.started)
            elif (placeholder := self._outdated_placeholder(found, workflow)) is not None:
                slot = placeholder
            else:
                continue
            slot.workflow = self._attach(workflow)
            slot.sent = SentRecords()
            slot.pending_replay = None
            adopted.append(slot)
        return adopted, pending if pending.pending_replay is not None else None

    def _adopt_child(
        self, replay: RunReplay, pending: Slot, applied_to: int, at_ms: int
    ) -> tuple[list[Slot], Slot | None]:
        """Adopt the result of a search for a child: the child itself, or a placeholder if it had not started."""
        record, request = self._triggering_request(replay)
        adopted: list[Slot] = []
        is_found = False
        for found in replay.slots:
            workflow = found.workflow
            if workflow is None or workflow.header.phase is NOT_STARTED or self._is_refused(found):
                continue
            parent_link = workflow.header.parent_link
            is_child = (
                parent_link is not None and not parent_link.is_placeholder and child_side.is_asked(parent_link, request)
            )
            if not self._is_requested_child(found, is_child=is_child) and not self._began_meanwhile(replay, found):
                continue
            is_found = is_found or is_child
            slot = self._slots.add(found.workflow_key, found.started)
            slot.workflow = self._attach(workflow)
            slot.sent = SentRecords()
            adopted.append(slot)
        placeholder = self._child_placeholder(replay, record, request, is_found=is_found)
        if placeholder is None:
            return adopted, pending
        resumed = self._resumed_meanwhile(replay.key, request, adopted)
        pending.workflow = self._attach(placeholder)
        pending.sent = SentRecords()
        pending.pending_replay = None
        for slot in resumed:
            workflow = self._slots.hot(slot)
            if not replay.is_gone:  # the ledger reaches back to the announcement, so it has the child's start
                self._replay_again(slot, applied_to)
                continue
            child_side.asked(workflow, request, record.offset)
            workflow_events.roll_back_requested_child(workflow, placeholder.header, workflow.header.applied_to, at_ms)
        return [*adopted, pending, *resumed], None

    def overtaken(self, replay: RunReplay, record: LedgerRecord, applied_to: int) -> Slot | None:
        """Return the child that was resumed while `record`, its parent's rollback request, was buffered.

        The child is queued for replay, because its rollback began at the resume. If its start is not known to be in the
        ledger, this returns None and the parent's next request rolls it back.
        """
        request = read_parent_request(record)
        if request is None or replay.is_gone or replay.is_from_snapshot:
            return None
        for slot in self._slots.of(replay.key):
            found = replay.slots.find(replay.key, slot.started)
            if slot.pending_replay is not None or found is None:
                continue
            workflow = self._slots.hot(slot)
            parent_link = workflow.header.parent_link
            if parent_link is None or parent_link.is_placeholder or not child_side.is_asked(parent_link, request):
                continue
            has_seen_request = workflow is found.workflow and record.offset <= replay.pending_replay.since_offset
            if not has_seen_request and record.offset < workflow.header.applied_to:
                self._replay_again(slot, applied_to)
                return slot
        return None

    def _replay_again(self, slot: Slot, applied_to: int) -> None:
        """Discard the state of a loaded run, which does not match the ledger's order, and queue its replay."""
        slot.workflow = None
        slot.header = None
        slot.sent = None
        slot.pending_replay = PendingReplay(slot.started, applied_to + 1)
        self.want(slot, applied_to)

    @staticmethod
    def _child_placeholder(
        replay: RunReplay, record: LedgerRecord, request: WorkflowEvent, *, is_found: bool
    ) -> Workflow | None:
        """Return the placeholder for a child that had not started when its rollback was requested, otherwise None."""
        gathered = replay.slots.find(replay.key, record.offset)
        if gathered is not None:
            return gathered.workflow
        if is_found:
            return None
        if all(waits.offset != record.offset for waits in replay.unplaced):
            replay.unplaced.insert(0, record)
        at_ms = record.appended_at_ms
        return child_side.placeholder_child(replay.key.decode(), request, record.offset, at_ms, is_gone=replay.is_gone)

    def _resumed_meanwhile(self, key: bytes, request: WorkflowEvent, adopted: list[Slot]) -> list[Slot]:
        """Return the children that were resumed under the requested announcement during the ledger search.

        Such a child was loaded under another announcement, so its STARTED saw no rollback request. Its rollback dates
        from that STARTED, and everything that it has done since belongs to the ended epoch.
        """
        held = (slot for slot in self._slots.of(key) if slot.pending_replay is None and slot not in adopted)
        return [slot for slot in held if child_side.is_asked(self._slots.hot(slot).header.parent_link, request)]

    def _triggering_request(self, replay: RunReplay) -> tuple[LedgerRecord, WorkflowEvent]:
        assert replay.named_by is not None  # the record lies at or before the end of the range
        request = read_event(replay.named_by)
        assert isinstance(request, WorkflowEvent)
        return replay.named_by, request

    def _is_refused(self, found: Slot) -> bool:
        """Whether the id was in use at this apparent start, so the STARTED was rejected or resumed another run."""
        before = (
            s for s in self._slots.of(found.workflow_key) if s.pending_replay is None and s.started < found.started
        )
        return any(is_in_use_at(self._slots.hot(slot).header, found.started) for slot in before)

    def followers(self, replay: RunReplay) -> list[LedgerRecord]:
        """Return the records to apply after the replay, in order.

        These include records that a previous owner had buffered, and records of other evicted runs.
        """
        unapplied = (record for started, record in replay.of_others if not self._slots.find(replay.key, started))
        return [
            *sorted((*replay.unplaced, *unapplied), key=lambda record: record.offset),
            *replay.pending_replay.waiting,
        ]

    def looked_for(self, replay: RunReplay, record: LedgerRecord) -> int | None:
        """Return the start offset of the run that must receive a buffered record, or None to route it normally.

        If the replay found no start, this is the run whose start has expired, or `NOWHERE` if the run never existed.
        Orphan events also get `NOWHERE`.
        """
        started = replay.pending_replay.workflow_offset
        if replay.pending_replay.from_ms is not None:
            return None
        if record.offset in replay.orphans:
            return NOWHERE
        if record.offset > replay.to_offset and replay.is_gone:
            return None
        if not replay.is_gone and replay.slots.find(replay.key, started) is not None:
            return None
        try:
            named = read_event(record).workflow_offset
        except UnreadableRecord:
            return None
        if named != started:
            return None
        return started if replay.is_gone else NOWHERE

    def _waiting_slot(self, replay: RunReplay) -> Slot | None:
        held = self._slots.of(replay.key)
        return (
            next((s for s in held if s.pending_replay is replay.pending_replay), None)
            if has_pending_replay(held)
            else None
        )

    def _is_requested_child(self, found: Slot, *, is_child: bool) -> bool:
        """Whether this is the requested child and it is not loaded yet.

        Even a long-closed child is adopted, because only its state says whether it closed with a loss. It is evicted
        again after it has replied.
        """
        return is_child and self._slots.find(found.workflow_key, found.started) is None

    def _began_meanwhile(self, replay: RunReplay, found: Slot) -> bool:
        """Whether this run began during the replay, so that only the pass has seen it.

        Its grace period may have ended by now but still applies to the buffered records. Earlier runs that are not
        loaded were evicted and stay so.
        """
        is_held = self._slots.find(found.workflow_key, found.started) is not None
        return not is_held and found.started > replay.pending_replay.since_offset

    def _outdated_placeholder(self, found: Slot, workflow: Workflow) -> Slot | None:
        """Return the placeholder of a child that had not started, if the pass has a newer state of it.

        This happens when the parent repeated its request within the range, and the partition routed that request to the
        run that was resumed under the same announcement.
        """
        held = self._slots.find(found.workflow_key, found.started)
        if held is None or held.pending_replay is not None:
            return None
        header = self._slots.hot(held).header
        is_placeholder = header.parent_link is not None and header.parent_link.is_placeholder
        return held if is_placeholder and header.applied_to < workflow.header.applied_to else None

    def _attach(self, workflow: Workflow) -> Workflow:
        """Link a rebuilt workflow to the partition's contract cache and mark all of it for the next checkpoint."""
        workflow.contracts = self._contracts.by_digest
        workflow.changed = {None, *range(len(workflow.steps))}
        return workflow
