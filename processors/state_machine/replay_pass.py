"""Rebuild evicted workflow runs from the ledger while the partition keeps processing.

One pass reads an offset range once, for up to 1,000 runs queued before it began. The pass has its own workflow store,
contracts and idle gaps, so an engine can run it in another thread; the partition then adopts the result. Every event of
the workflow id from the run's start is applied by the normal rules, which gives the evicted state plus the events that
have arrived since.

If the run's start has expired from the ledger, the pass only looks for a snapshot. If it finds one, a second
pass continues from there.

A pass does not read skips, which are ranges without a record of the id. An operator's request can list them, and the
`KeyIndex` knows them from earlier passes. The pass is repeated without the listed skips if they do not match the
ledger. It is also repeated without any skips before a heartbeat timeout, whose effect depends on the idle gaps between
all earlier records of the partition.
"""

from __future__ import annotations

from collections.abc import Sequence

from amends.processors.model.config import PartitionConfig
from amends.processors.model.idle_gaps import IdleGaps
from amends.processors.model.messages import LedgerRecord
from amends.processors.model.state.header import NOT_STARTED
from amends.processors.output.outbox import SentRecords
from amends.processors.state_machine.apply import EventApplier
from amends.processors.state_machine.decode import read_event
from amends.processors.state_machine.key_index import KeyIndex
from amends.processors.state_machine.routing import Unrouted, find_newest_run, is_past_grace
from amends.processors.state_machine.undo_outcomes import UndoOutcomeBuffer
from amends.processors.store.contract_cache import PartitionContracts
from amends.processors.store.pending_replay import PendingReplay
from amends.processors.store.snapshots import RunSnapshot, SnapshotAssembler
from amends.processors.store.workflow_store import Slot, WorkflowStore
from amends.processors.transitions import child_side
from amends.schemas.facts import UNKNOWN_OFFSET, Timeout, TimeoutKind, WorkflowEvent
from amends.schemas.rules.lookups import Skips, ranges_to_read
from amends.schemas.serialization.codec import UnreadableRecord

RUNS_PER_PASS_MAX = 1_000
"""Maximum number of runs rebuilt in one pass."""


class RunReplay:
    """The replay of one run: applies the records of its workflow id from the run's start to `to_offset`.

    Args:
        idle_gaps: The idle gaps of the pass, which sees every record of the partition.
        snapshot: A snapshot to start from. Only the records after it are read.
        begins: Offsets at which runs are known to begin, when a range is read for the second time.
    """

    def __init__(
        self,
        key: bytes,
        pending: PendingReplay,
        to_offset: int,
        config: PartitionConfig,
        idle_gaps: IdleGaps,
        snapshot: RunSnapshot | None = None,
        begins: frozenset[int] = frozenset(),
    ) -> None:
        self.key = key
        self.pending_replay = pending
        self.from_offset = pending.workflow_offset if snapshot is None else snapshot.applied_to + 1
        self.from_ms = pending.from_ms
        """Append time to read from, or None to read from `from_offset`."""
        if self.from_ms is not None:
            self.from_offset = 0  # until `located` supplies the offset
        self.to_offset = to_offset
        self.idle_gaps = idle_gaps if snapshot is None else snapshot.idle_gaps
        self.is_from_snapshot = snapshot is not None
        self.contracts = PartitionContracts()
        self.slots = WorkflowStore(self.contracts, lambda _: SentRecords())
        self.unplaced: list[LedgerRecord] = []
        """Records from `since_offset` on that belong to none of the rebuilt runs."""
        self.orphans: set[int] = set()
        """Offsets of the `unplaced` records that came after the newest run's grace period. They are orphans."""
        self.of_others: list[tuple[int, LedgerRecord]] = []
        """Records from `since_offset` on that belong to other, earlier runs, each with that run's start offset."""
        self.named_by: LedgerRecord | None = None
        """The record that triggered the replay."""
        self.snapshots = SnapshotAssembler(key, pending.workflow_offset)
        self.is_gone = False
        """True if the run's start has, or may have, expired from the ledger."""
        self.skips: Skips = ()
        self._listed = tuple(skip for skip in pending.skips if snapshot is None and skip[0] > pending.unskipped_to)
        self._unconfirmed = {first - 1 if first else last + 1 for first, last in self._listed}  # records of this id
        self._first_skipped: int | None = None
        self._lease_timeout_offset = -1
        self._begins = begins
        self._starts: set[int] = set()
        self._named: set[int] = set()
        self._is_misread = False
        self._config = config
        self._start: LedgerRecord | None = None
        self._requests_to = 0
        """Before this offset, only rollback requests from parents are applied."""
        self.heard = UndoOutcomeBuffer(pending.since_offset)
        """Undo outcomes that this replay is the first to see. The partition has already counted the earlier ones."""
        self._applier = EventApplier(self.slots, self.contracts, self.idle_gaps, config, self.heard)
        if snapshot is not None:
            snapshot.put_into(self.slots, self.contracts, key, pending.workflow_offset)

    def located(self, offset: int) -> None:
        """Set the offset of the first record appended at or after `from_ms`."""
        if self.from_ms is not None:
            self.from_offset = min(offset, self.pending_replay.workflow_offset)

    def begins_at(self, offset: int, index: KeyIndex) -> None:
        """Given the offset of the ledger's oldest record, note whether the run's start has expired, and find skips."""
        is_known = self.pending_replay.from_ms is None  # whether the run's start offset is known
        may_be_gone = self.from_ms is not None and not is_known and 0 < offset == self.from_offset
        needed_from = self.pending_replay.workflow_offset if self.from_ms is not None and is_known else self.from_offset
        if offset > needed_from or may_be_gone:
            self.is_gone = True
            self._listed = ()
        self.from_offset = max(self.from_offset, offset)
        if self.is_from_snapshot:  # the partition learns this replay's idle gaps, and a skip would look like one
            return
        unlisted = ranges_to_read(
            max(self.from_offset, self.pending_replay.unskipped_to + 1), self.to_offset, self._listed
        )
        indexed = (skip for first, last in unlisted for skip in index.find_skips(self.key, first, last))
        self.skips = tuple(sorted((*self._listed, *indexed)))
        if self.skips and self._first_skipped is None:
            self._first_skipped = self.skips[0][0]

    def extended(self, to_offset: int) -> RunReplay:
        """Extend the replay from its previous end to `to_offset`."""
        self.from_offset = self.to_offset + 1
        self.to_offset = to_offset
        self.from_ms = None
        return self

    def withdraw_skips(self) -> bool:
        """Withdraw the skips that should have been read, and return whether there were any.

        If so, the result cannot be relied on, and the replay must be repeated.
        """
        if self._first_skipped is None or self.is_gone:
            return False
        if self._unconfirmed:
            self.pending_replay.skips = ()
        self.pending_replay.unskipped_to = max(self.pending_replay.unskipped_to, self._lease_timeout_offset)
        return bool(self._unconfirmed) or self._first_skipped < self._lease_timeout_offset

    def announced_at_ms(self) -> int | None:
        """Return when the parent announced this child if the replay must be repeated from there, otherwise None.

        A parent can request the rollback before the child starts. That request lies before the child's STARTED, so a
        replay from the STARTED misses it, even if the parent has repeated it since.
        """
        found = self.slots.find(self.key, self.pending_replay.workflow_offset)
        parent_link = None if found is None or found.workflow is None else found.workflow.header.parent_link
        if self._start is None or parent_link is None or self.is_gone:
            return None
        return child_side.announced_at_ms(read_event(self._start))

    def from_announcement(self, announced_at_ms: int) -> RunReplay:
        """Start the replay at the parent's announcement of the child.

        Only rollback requests are applied before the child's start. A STARTED in that range belongs to an earlier run
        or was rejected because of one, and applying it would begin a run that hides this one.
        """
        self.from_ms = child_side.looked_for_from_ms(announced_at_ms)
        self.from_offset = 0
        self._requests_to = self.pending_replay.workflow_offset
        return self

    def misread(self) -> frozenset[int]:
        """Return the true start offsets if this pass misread a STARTED, otherwise an empty set.

        A search for a child does not know whether the id was in use at the start of the range. A rejected STARTED then
        appears to begin a run, and a real start soon after appears to resume that run. Later events tell them apart: a
        rejected agent writes no steps, and a running agent names its start offset.
        """
        return frozenset(self._starts & self._named) if self._is_misread and not self._begins else frozenset()

    def take(self, record: LedgerRecord) -> None:
        """Process the next record of this workflow id."""
        if not self.from_offset <= record.offset <= self.to_offset:
            return
        if record.offset < self._requests_to and read_parent_request(record) is None:
            return
        if self._first_skipped is not None:
            self._unconfirmed.discard(record.offset)
            if _is_lease_timeout(record):
                self._lease_timeout_offset = record.offset
        if record.offset == self.pending_replay.since_offset:
            self.named_by = record
        if self.is_gone:
            self.snapshots.take(record)
            found = None
        else:
            self.heard.offset = record.offset
            found = (
                self._apply_known_start(record) if record.offset in self._begins else self._applier.apply_record(record)
            )
            if self.pending_replay.from_ms is not None:
                self._note_misread(record, found)
            if found is Unrouted.UNSEEN and record.offset <= self.pending_replay.since_offset:
                found = self._add_child_placeholder(record)
            if self.from_ms is None and record.offset == self.from_offset == self.pending_replay.workflow_offset:
                self._start = record
            self._applier.dead.clear()  # the partition dead-lettered them when it first read them
            self._applier.nobodys.clear()
            self._applier.touched.clear()
        if record.offset < self.pending_replay.since_offset:
            return
        if not isinstance(found, Slot):
            self.unplaced.append(record)
            if found is Unrouted.NOBODY and find_newest_run(self.slots, self.key, record.offset) is not None:
                self.orphans.add(record.offset)
        elif found.started < self.pending_replay.since_offset and found.started != self.pending_replay.workflow_offset:
            self.of_others.append((found.started, record))

    def _apply_known_start(self, record: LedgerRecord) -> Slot | Unrouted | None:
        """Apply a known start, dropping any apparent earlier run that blocks it.

        A blocking run that no event names came from a rejected STARTED. A run that is named is real and is kept,
        because the agent that resumed it may have named the wrong start.
        """
        held = (slot for slot in self.slots.of(self.key) if self._blocks_new_run(slot, record.appended_at_ms))
        refused = list(held)
        if any(slot.started in self._begins for slot in refused):
            return self._applier.apply_record(record)
        for slot in refused:
            self.slots.drop(slot)
        return self._applier.begin(record)

    def _blocks_new_run(self, slot: Slot, at_ms: int) -> bool:
        workflow = self.slots.hot(slot)
        header = workflow.header
        if header.phase is NOT_STARTED or header.superseded:  # includes placeholders of children
            return False
        return not is_past_grace(workflow, at_ms, self._config.grace_ms)

    def _note_misread(self, record: LedgerRecord, found: Slot | Unrouted | None) -> None:
        """Collect the evidence for `misread`."""
        try:
            event = read_event(record)
        except UnreadableRecord:
            return
        if child_side.may_begin(event):
            self._starts.add(record.offset)
        elif event.workflow_offset != UNKNOWN_OFFSET:
            self._named.add(event.workflow_offset)
            self._is_misread |= found is Unrouted.FORGOTTEN and event.workflow_offset in self._starts

    def _add_child_placeholder(self, record: LedgerRecord) -> Slot:
        """Add a placeholder for a child whose parent requested its rollback before it started."""
        request = read_event(record)
        assert isinstance(request, WorkflowEvent)
        slot = self.slots.add(self.key, record.offset)
        at_ms = record.appended_at_ms
        slot.workflow = child_side.placeholder_child(self.key.decode(), request, record.offset, at_ms, is_gone=False)
        return self._applier.apply_to_workflow(record.offset, record)


def read_parent_request(record: LedgerRecord) -> WorkflowEvent | None:
    """Return the parent's rollback request in this record, or None if it holds anything else."""
    try:
        event = read_event(record)
    except UnreadableRecord:
        return None
    return event if isinstance(event, WorkflowEvent) and child_side.is_request(event) else None


def _is_lease_timeout(record: LedgerRecord) -> bool:
    try:
        event = read_event(record)
    except UnreadableRecord:
        return False
    return isinstance(event, Timeout) and event.kind is TimeoutKind.HEARTBEAT


class ReplayPass:
    """One pass over the ledger, fed by an engine. Implements `ReplayRange`.

    The engine calls `located` if `from_ms` is set, then `begins_at`, then `take` for each record from `from_offset` to
    `to_offset` inclusive, except in `skips`, and finally hands the pass back to the partition.
    """

    def __init__(self, gatherings: Sequence[RunReplay], index: KeyIndex) -> None:
        self.gatherings = gatherings
        self._index = index
        self.from_offset = min(g.from_offset for g in gatherings)
        self.to_offset = max(g.to_offset for g in gatherings)
        self._by_key = {g.key: g for g in gatherings}
        assert len(self._by_key) == len(gatherings), "a pass replays at most one run per workflow id"
        self._idle_gaps = tuple({id(g.idle_gaps): g.idle_gaps for g in gatherings}.values())

    @property
    def from_ms(self) -> int | None:
        """The earliest append time to read from, or None if only `from_offset` applies."""
        return min((g.from_ms for g in self.gatherings if g.from_ms is not None), default=None)

    @property
    def skips(self) -> Skips:
        """The ranges that no replay of this pass needs."""
        needed = (part for g in self.gatherings for part in ranges_to_read(g.from_offset, g.to_offset, g.skips))
        return tuple(ranges_to_read(self.from_offset, self.to_offset, sorted(needed)))

    def located(self, offset: int) -> None:
        """Set the offset of the first record appended at or after `from_ms`."""
        for replay in self.gatherings:
            replay.located(offset)
        self.from_offset = min(replay.from_offset for replay in self.gatherings)

    def begins_at(self, offset: int) -> None:
        """Set the offset of the ledger's oldest record. Reading starts no earlier."""
        for replay in self.gatherings:
            replay.begins_at(offset, self._index)
        self.from_offset = max(self.from_offset, offset)

    def take(self, record: LedgerRecord) -> None:
        """Process the partition's next record, whatever its key."""
        self._index.take(record)
        for idle_gaps in self._idle_gaps:
            idle_gaps.record(record.appended_at_ms)
        replay = self._by_key.get(record.key or b"")
        if replay is not None:
            replay.take(record)
