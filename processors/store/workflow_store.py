"""The workflow runs of a partition, held as encoded bytes and, while in use ("hot"), as objects.

Given a `RunStorage`, the store moves the bytes of closed runs there and keeps only their slots in memory.
"""

from __future__ import annotations

from collections.abc import Callable, Container, Iterator, Sequence
from dataclasses import dataclass, field
from itertools import islice

from msgspec import msgpack

from amends.processors.aggregate.workflow import Workflow
from amends.processors.model.state.base import NOWHERE
from amends.processors.model.state.header import CLOSED_PHASES, NOT_STARTED, SUCCEEDED, Header
from amends.processors.output.outbox import SentRecords
from amends.processors.store import changelog
from amends.processors.store.contract_cache import PartitionContracts
from amends.processors.store.pending_replay import PendingReplay
from amends.processors.store.run_storage import RunStorage

HOT_MAX = 256
"""Maximum number of closed runs kept decoded for late events, which usually arrive within moments. Older runs are kept
as bytes, at a sixth of the size.
"""
RESTORE_BATCH = 256
"""How many runs a restore moves to the storage at once. As many newer ones stay, because more records may follow."""

_decode_stored = msgpack.Decoder(tuple[bytes, list[bytes | None]]).decode


@dataclass(slots=True, eq=False)
class Slot:
    """One workflow run in memory."""

    workflow_key: bytes
    started: int
    """Offset of the run's STARTED, or `NOWHERE` for the slot that collects an id's orphan events."""
    key: bytes
    """Changelog key of the run's header."""
    header: bytes | None = None
    steps: list[bytes | None] = field(default_factory=list)
    workflow: Workflow | None = None
    sent: SentRecords | None = None
    pending_replay: PendingReplay | None = None
    """Set while the run awaits a replay. Its state is unknown until then."""
    is_finished: bool = False
    """Whether nothing in the run was open when its decoded form was last dropped. Restored runs are not marked."""
    stored: int | None = None
    """The run's number in the `RunStorage`. While it is set, `header` and `steps` are empty."""


class WorkflowStore:
    """The runs of one partition, by workflow id and in order of their start offsets.

    Args:
        as_sent: Returns the output that a restored workflow is certain to have sent.
        storage: Where to keep closed runs. Any method that reads one may raise StorageLostError.
    """

    def __init__(
        self,
        contracts: PartitionContracts,
        as_sent: Callable[[Workflow], SentRecords],
        storage: RunStorage | None = None,
    ) -> None:
        self._storage = storage
        self._contracts = contracts
        self._as_sent = as_sent
        self._held: dict[bytes, tuple[Slot, ...]] = {}
        self._restoring: dict[bytes, Slot] = {}
        self._recently_restored: dict[Slot, None] = {}
        self._cool: dict[Slot, None] = {}

    def __iter__(self) -> Iterator[Slot]:
        for held in self._held.values():
            yield from held

    def __len__(self) -> int:
        return sum(len(held) for held in self._held.values())

    def of(self, workflow_key: bytes) -> tuple[Slot, ...]:
        """Return the loaded runs of a workflow id, newest last."""
        return self._held.get(workflow_key, ())

    def find(self, workflow_key: bytes, started: int) -> Slot | None:
        for slot in self._held.get(workflow_key, ()):
            if slot.started == started:
                return slot
        return None

    def workflow_keys(self) -> list[bytes]:
        return list(self._held)

    def add(self, workflow_key: bytes, started: int) -> Slot:
        """Add an empty slot for a run that is not loaded."""
        slot = Slot(workflow_key, started, changelog.header_key(workflow_key, started))
        self._insert(slot)
        return slot

    def changelog_keys(self, slot: Slot) -> list[bytes]:
        """Return the keys of the run's header and steps."""
        self._fetch(slot)
        return [slot.key, *(changelog.step_key(slot.key, number) for number in range(len(slot.steps)))]

    def drop(self, slot: Slot) -> None:
        """Remove a run. The slot is also emptied, because heap entries may refer to it for a while."""
        self._fetch(slot)
        left = tuple(s for s in self._held[slot.workflow_key] if s is not slot)
        if left:
            self._held[slot.workflow_key] = left
        else:
            del self._held[slot.workflow_key]
        self._cool.pop(slot, None)
        slot.header = slot.workflow = slot.sent = slot.pending_replay = None
        slot.steps = []

    def _insert(self, slot: Slot) -> None:
        others = self._held.get(slot.workflow_key, ())
        self._held[slot.workflow_key] = tuple(sorted((*others, slot), key=lambda s: s.started)) if others else (slot,)

    # --- restore ----------------------------------------------------------------------------------------------------

    def restore(self, key: bytes, value: bytes | None) -> None:
        """Load one changelog record of a workflow. The last record of a key wins.

        A run is dropped as soon as all of its keys are deleted, so evicted runs take no memory.
        """
        header_key, number = changelog.split_key(key)
        slot = self._restoring.get(header_key)
        if slot is None:
            if value is None:
                return
            workflow_key, started = changelog.split_header_key(header_key)
            slot = self._restoring[header_key] = Slot(workflow_key, started, header_key)
        if self._storage is not None and (number is None or slot.stored is not None):
            self._fetch(slot)
            self._recently_restored[slot] = None
        if number is None:
            slot.header = value
        elif number == len(slot.steps):
            slot.steps.append(value)
        else:
            slot.steps.extend([None] * (number + 1 - len(slot.steps)))
            slot.steps[number] = value
        if value is None:
            while slot.steps and slot.steps[-1] is None:
                slot.steps.pop()
            if slot.header is None and not slot.steps:
                del self._restoring[header_key]
                self._recently_restored.pop(slot, None)
        if len(self._recently_restored) > 2 * RESTORE_BATCH:
            self._put_away_restored(RESTORE_BATCH)

    def _put_away_restored(self, count: int) -> None:
        oldest = list(islice(self._recently_restored, count))
        for slot in oldest:
            del self._recently_restored[slot]
        self.put_away([slot for slot in oldest if slot.header is not None and changelog.is_closed(slot.header)])

    def restored(self) -> Iterator[tuple[Slot, Header | None]]:
        """Finish the restore and yield each run with its header, or with None if it awaits a replay.

        A stored run has its encoded header and steps until the next run is requested.
        """
        restoring, self._restoring = self._restoring, {}
        for slot in restoring.values():
            if slot.stored is not None:
                slot.header, slot.steps = self._read(slot.stored)
            if slot.header is None:
                continue
            slot.pending_replay = changelog.decode_pending_replay(slot.header)
            header = None
            if slot.pending_replay is not None:
                slot.header = None
            else:
                header = changelog.decode_header(slot.header)
                if slot.started == NOWHERE:  # 0.1.0 stored a run under the bare workflow id
                    slot.started = header.started_offset
            self._insert(slot)
            yield slot, header
            if slot.stored is not None:
                slot.header = None
                slot.steps = []
        self._put_away_restored(len(self._recently_restored))

    # --- hot and cold -----------------------------------------------------------------------------------------------

    def hot(self, slot: Slot) -> Workflow:
        """Return the run's workflow, decoding it if necessary."""
        workflow = slot.workflow
        if workflow is not None:
            return workflow
        self._fetch(slot)
        if slot.header is None:
            workflow = Workflow(Header(slot.workflow_key.decode()), self._contracts.by_digest)
            slot.sent = SentRecords()
        else:
            workflow = Workflow(changelog.decode_header(slot.header), self._contracts.by_digest)
            workflow.steps = [changelog.decode_step(data) for data in slot.steps if data is not None]
            workflow.reindex()
            if slot.sent is None:
                slot.sent = self._as_sent(workflow)
        slot.workflow = workflow
        return workflow

    def outline(self, slot: Slot) -> Workflow:
        """Return the run's workflow for an eviction, without its steps if they are known not to prevent one."""
        self._fetch(slot)
        if slot.workflow is None and slot.is_finished and slot.header is not None:
            return Workflow(changelog.decode_header(slot.header), self._contracts.by_digest)
        return self.hot(slot)

    def cool(self, slot: Slot) -> None:
        """Mark a closed run as a candidate for `chill`."""
        self._cool.pop(slot, None)
        self._cool[slot] = None

    def chill(self, busy: Container[Slot]) -> Iterator[tuple[Slot, Workflow]]:
        """Drop the decoded form of closed runs beyond the latest `HOT_MAX`, and yield each with what was dropped.

        Call it after encoding their changes.
        """
        for slot in list(islice(self._cool, max(0, len(self._cool) - HOT_MAX))):
            del self._cool[slot]
            workflow = slot.workflow
            if workflow is not None and slot not in busy and is_settled(workflow):
                slot.workflow = None
                slot.sent = None
                yield slot, workflow

    # --- storage ----------------------------------------------------------------------------------------------------

    def put_away(self, slots: Sequence[Slot]) -> None:
        """Move the runs that are not decoded to the storage. They stay in memory if it has no room."""
        if self._storage is None:
            return
        cold = [slot for slot in slots if slot.workflow is None and slot.header is not None]
        numbers = self._storage.write([msgpack.encode((slot.header, slot.steps)) for slot in cold])
        for slot, number in zip(cold, numbers, strict=False):
            slot.stored = number
            slot.header = None
            slot.steps = []

    def close(self) -> None:
        """Discard the storage. The store cannot be used afterwards."""
        if self._storage is not None:
            self._storage.close()

    def _fetch(self, slot: Slot) -> None:
        """Move a run back from the storage, if it is there."""
        if slot.stored is not None and self._storage is not None:
            slot.header, slot.steps = self._read(slot.stored)
            self._storage.discard(slot.stored)
            slot.stored = None

    def _read(self, number: int) -> tuple[bytes, list[bytes | None]]:
        assert self._storage is not None
        return _decode_stored(self._storage.read(number))


def may_unwind(header: Header) -> bool:
    """Whether a successful workflow may still need undos, because a call from an ended epoch can land late.

    Any closed workflow whose calls are still being probed must be watched too.
    """
    return header.is_reviewing or (header.phase is SUCCEEDED and bool(header.rollbacks))


def is_settled(workflow: Workflow) -> bool:
    """Whether the workflow is closed or never began, and has no rollback or probe in progress."""
    settled = workflow.header.phase in CLOSED_PHASES or workflow.header.phase is NOT_STARTED
    return (
        settled and not workflow.header.is_reviewing and not (may_unwind(workflow.header) and workflow.is_compensating)
    )
