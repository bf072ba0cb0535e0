"""Write and read snapshots, which preserve an open workflow whose start is about to expire.

- Applying a snapshot to a loaded run only records that the snapshot exists.
- A snapshot plus the later events gives the same state as a replay from the start. It holds the header, all steps,
  their contracts and the idle gaps that still matter, as of the partition's `applied_to` offset.
- A snapshot is compressed and split into parts, so a workflow of any length fits. The parts share the digest of the
  whole.

A part holds up to 600 kB. A full rebuild (`--refold`) of a truncated ledger reads it twice, snapshots first, so that a
resume is not mistaken for a start.
"""

from __future__ import annotations

import base64
import json
import zlib
from collections.abc import Iterator
from dataclasses import dataclass, field

from amends.processors.aggregate.workflow import Workflow
from amends.processors.model.idle_gaps import IdleGaps
from amends.processors.model.messages import LedgerRecord
from amends.processors.model.state.header import Header
from amends.processors.model.state.step import Step
from amends.processors.store import changelog
from amends.processors.store.contract_cache import PartitionContracts
from amends.processors.store.workflow_store import Slot, WorkflowStore
from amends.processors.transitions import child_side
from amends.schemas.attributes.lookups import DIGEST, PART, PARTS
from amends.schemas.facts import UNKNOWN_OFFSET, LedgerEvent, Snapshot, WorkflowEvent, WorkflowStatus
from amends.schemas.keys import digest
from amends.schemas.serialization.codec import UnreadableRecord, decode

PART_BYTES_MAX = 600_000
"""Well below the ledger's maximum record size."""


@dataclass(frozen=True, slots=True)
class RunSnapshot:
    """The decoded state in a snapshot."""

    applied_to: int
    header: Header
    steps: list[Step]
    contracts: list[bytes]
    idle_gaps: IdleGaps

    def put_into(self, slots: WorkflowStore, contracts: PartitionContracts, key: bytes, started: int) -> Slot:
        """Add this state to `slots` as a run."""
        for data in self.contracts:
            contracts.add(data)
        workflow = Workflow(self.header, contracts.by_digest, self.steps)
        workflow.reindex()
        slot = slots.add(key, started)
        slot.workflow = workflow
        return slot


def build_snapshot_events(
    workflow: Workflow, contracts: PartitionContracts, idle_gaps: IdleGaps, applied_to: int, now_ms: int
) -> list[Snapshot]:
    """Return a workflow's snapshot as one or more events. `applied_to` is the partition's last applied offset."""
    header = workflow.header
    named = {step.contract for step in workflow.steps if step.contract}
    counting = IdleGaps(idle_gaps.last_at_ms, [gap for gap in idle_gaps.gaps if gap[0] > header.armed_at_ms])
    state = {
        "header": changelog.encode_header(header).decode(),
        "steps": [changelog.encode_step(step).decode() for step in workflow.steps],
        "contracts": [base64.b64encode(data).decode() for data in contracts.data_of(named)],
        "silences": changelog.encode_partition(counting, set()).decode(),
    }
    packed = zlib.compress(json.dumps(state, separators=(",", ":"), ensure_ascii=False).encode())
    parts = [packed[at : at + PART_BYTES_MAX] for at in range(0, len(packed), PART_BYTES_MAX)]
    name = digest(packed)[:16]
    return [
        Snapshot(
            workflow_id=header.workflow_id,
            workflow_offset=header.started_offset,
            folded_to=applied_to,
            state=part,
            timestamp_ms=now_ms,
            attributes={PART: str(number), PARTS: str(len(parts)), DIGEST: name},
        )
        for number, part in enumerate(parts)
    ]


@dataclass(slots=True)
class SnapshotAssembler:
    """Reassembles the snapshots of one run from ledger records."""

    key: bytes
    workflow_offset: int
    _parts: dict[str, dict[str, bytes]] = field(default_factory=dict)
    _whole: dict[int, bytes] = field(default_factory=dict)

    def take(self, record: LedgerRecord) -> None:
        """Process a record of this workflow id, ignoring anything but this run's snapshots."""
        try:
            snapshot = decode(record.value, record)
        except UnreadableRecord:
            return
        if (
            not isinstance(snapshot, Snapshot)
            or snapshot.workflow_offset != self.workflow_offset
            or not has_valid_parts(snapshot)
        ):
            return
        parts = self._parts.setdefault(snapshot.attributes.get(DIGEST, ""), {})
        parts[snapshot.attributes.get(PART, "0")] = snapshot.state
        if len(parts) == int(snapshot.attributes.get(PARTS, "1")):
            whole = b"".join(parts[number] for number in sorted(parts, key=int))
            self._whole = {snapshot.folded_to: whole}  # only the newest is needed
            self._parts.clear()

    def newest(self, ledger_start: int) -> RunSnapshot | None:
        """Return the newest complete snapshot, or None if there is none or events after it have expired."""
        for applied_to, whole in self._whole.items():
            if applied_to + 1 >= ledger_start:
                return _unpack_snapshot(applied_to, whole)
        return None


@dataclass(slots=True)
class SnapshotScan:
    """A preliminary scan of a truncated ledger for snapshots and rejected STARTEDs.

    Without the scan, a rebuild would mistake a STARTED that resumed a run for the start of a new one, until an event
    named the real start. The same would happen to a STARTED that was rejected because of a run that closed without a
    snapshot. Such a STARTED is recognised because no event names it, while a later run of its id is named.
    """

    first_at_ms: int = 0
    """Append time of the oldest record."""
    refused: set[int] = field(default_factory=set)
    """Offsets of STARTEDs that began no run, and of the heartbeats sent while their agents awaited the reply."""
    _parts: dict[tuple[bytes, int], SnapshotAssembler] = field(default_factory=dict)
    _unnamed: dict[bytes, list[int]] = field(default_factory=dict)  # STARTEDs that no event has named yet

    def take(self, record: LedgerRecord) -> None:
        """Process the partition's next record, whatever its key."""
        if not self.first_at_ms:
            self.first_at_ms = record.appended_at_ms
        try:
            event = decode(record.value, record)
        except UnreadableRecord:
            return
        if not isinstance(event, LedgerEvent) or record.key is None:
            return
        self._note_start(record.key, event, record.offset)
        if isinstance(event, Snapshot):
            name = record.key, event.workflow_offset
            self._parts.setdefault(name, SnapshotAssembler(*name)).take(record)

    def _note_start(self, key: bytes, event: LedgerEvent, offset: int) -> None:
        named = event.workflow_offset
        if child_side.may_begin(event):
            self._unnamed.setdefault(key, []).append(offset)
        elif named == UNKNOWN_OFFSET and isinstance(event, WorkflowEvent) and event.status is WorkflowStatus.HEARTBEAT:
            self._unnamed.get(key, []).append(offset)  # from an agent that awaits the reply to its STARTED
        elif named == UNKNOWN_OFFSET:  # the event could belong to any of them
            self._unnamed.pop(key, None)
        elif named in self._unnamed.get(key, ()):
            self.refused.update(start for start in self._unnamed.pop(key) if start < named)
        else:
            self.refused.discard(named)

    def idle_gaps_before(self, snapshot: RunSnapshot, applied_to: int) -> IdleGaps:
        """Return the snapshot's idle gaps up to the ledger's oldest record.

        Args:
            applied_to: The offset just before the oldest record.
        """
        known = IdleGaps(snapshot.idle_gaps.last_at_ms, list(snapshot.idle_gaps.gaps))
        if snapshot.applied_to == applied_to:
            known.record(self.first_at_ms)
        return IdleGaps(gaps=[gap for gap in known.gaps if gap[0] <= self.first_at_ms])

    def begun_before(self, ledger_start: int) -> Iterator[tuple[bytes, int, RunSnapshot]]:
        """Yield the workflow key, start offset and newest snapshot of each run whose start has expired."""
        for (key, started), snapshots in sorted(self._parts.items(), key=lambda each: each[0]):
            snapshot = snapshots.newest(ledger_start) if started < ledger_start else None
            if snapshot is not None:
                yield key, started, snapshot


def has_valid_parts(snapshot: Snapshot) -> bool:
    """Whether a snapshot's part number and part count, if it has them, are numbers."""
    numbers = snapshot.attributes.get(PART, "0"), snapshot.attributes.get(PARTS, "1")
    return all(text.isdecimal() and len(text) < 10 for text in numbers)


def _unpack_snapshot(applied_to: int, packed: bytes) -> RunSnapshot | None:
    try:
        state = json.loads(zlib.decompress(packed))
        idle_gaps, _ = changelog.decode_partition(state["silences"].encode())
        return RunSnapshot(
            applied_to,
            changelog.decode_header(state["header"].encode()),
            [changelog.decode_step(data.encode()) for data in state["steps"]],
            [base64.b64decode(data) for data in state["contracts"]],
            idle_gaps,
        )
    except (ValueError, TypeError, KeyError, IndexError, zlib.error):  # written by another program
        return None
