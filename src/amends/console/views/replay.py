"""Replays the ledger records of one workflow id through the processor's state machine. No I/O."""

from __future__ import annotations

import logging
from collections import deque
from collections.abc import Iterable, Sequence, Set
from contextlib import suppress
from dataclasses import dataclass, field
from typing import NamedTuple

from amends.console.views.decision_outcomes import RunState, find_outcome, is_operator_decision
from amends.console.views.money import Money, read_amount
from amends.console.views.steps import LedgerEntry
from amends.processors.aggregate.workflow import Workflow
from amends.processors.model.config import PartitionConfig
from amends.processors.model.idle_gaps import IdleGaps
from amends.processors.model.messages import Headers, LedgerRecord
from amends.processors.model.state.base import NOWHERE, StoredIncident, truncate_text
from amends.processors.model.state.step import Step
from amends.processors.output.outbox import SentRecords
from amends.processors.state_machine.apply import EventApplier
from amends.processors.state_machine.decode import read_event
from amends.processors.state_machine.routing import Unrouted, find_newest_run
from amends.processors.store.contract_cache import PartitionContracts
from amends.processors.store.snapshots import SnapshotAssembler
from amends.processors.store.workflow_store import Slot, WorkflowStore
from amends.processors.transitions import child_side, reducer
from amends.processors.transitions.acknowledgements import incident_version
from amends.schemas.attributes.workflows import RELEASE, TENANT
from amends.schemas.commands import StatusRecord
from amends.schemas.facts import (
    UNKNOWN_OFFSET,
    LedgerEvent,
    Snapshot,
    StepEvent,
    Timeout,
    TimeoutKind,
    WorkflowEvent,
    WorkflowStatus,
)
from amends.schemas.serialization.codec import UnreadableRecord, encode_value

log = logging.getLogger(__name__)

Gaps = Sequence[tuple[int, int]]
IncidentKey = tuple[str | None, str, int]
"""The step, the kind and the version of an incident."""
DEFAULT_CONFIG = PartitionConfig()


class StoredRecord(NamedTuple):
    """A ledger record, with the facts from outside its workflow that decide its effect."""

    offset: int
    appended_at_ms: int
    key: bytes
    value: bytes | None
    headers: Headers = ()
    gaps: Gaps = ()  # for a heartbeat timeout: the partition's idle gaps that extend the lease
    ignored: str = ""  # why the signature check rejected it


def parse_event(record: LedgerRecord) -> LedgerEvent | None:
    """Return a record's event, or None if the processor would find it unreadable."""
    try:
        return read_event(record)
    except UnreadableRecord:
        return None


class WorkflowReplay:
    """The runs of one workflow id, as the processor computes them.

    Args:
        starts: Offsets that later events name as the start of their run. A STARTED there begins a run even if the
            processor's grace period is shorter than the one in `config`.
    """

    def __init__(
        self,
        workflow_id: str,
        contracts: PartitionContracts | None = None,
        config: PartitionConfig = DEFAULT_CONFIG,
        starts: Set[int] = frozenset(),
    ) -> None:
        self.workflow_id = workflow_id
        self._key = workflow_id.encode()
        self._contracts = contracts or PartitionContracts()
        self._slots = WorkflowStore(self._contracts, lambda _: SentRecords())
        self._applier = EventApplier(self._slots, self._contracts, IdleGaps(), config)
        self._starts = starts
        self._amounts: dict[tuple[int, str], Money] = {}
        self._tenants: dict[int, str] = {}
        self._releases: dict[int, frozenset[str]] = {}

    def restore(self, started: int, records: Iterable[LedgerRecord]) -> None:
        """Restore a run whose start has expired from the newest snapshot among `records`, if there is one."""
        assembler = SnapshotAssembler(self._key, started)
        for record in records:
            with suppress(ValueError):  # its parts are not numbered, so no processor wrote it
                assembler.take(record)
        if (snapshot := assembler.newest(0)) is not None:
            snapshot.put_into(self._slots, self._contracts, self._key, started)

    def apply(self, record: LedgerRecord, event: LedgerEvent | None, gaps: Gaps = ()) -> Workflow | None:
        """Apply the next record, whose `parse_event` is `event`. Return its run, or None if that run is not known."""
        applier = self._applier
        applier.idle_gaps.gaps = list(gaps)
        found: Slot | Unrouted | None
        if record.offset in self._starts and event is not None and child_side.may_begin(event):
            found = self._slots.find(self._key, record.offset) or applier.begin(record)
        else:
            found = applier.apply_record(record, event)
        if found is Unrouted.UNSEEN and isinstance(event, WorkflowEvent):
            self._slots.add(self._key, record.offset).workflow = child_side.placeholder_child(
                self.workflow_id, event, record.offset, record.appended_at_ms, is_gone=False
            )
            found = applier.apply_to_workflow(record.offset, record)
        elif found is Unrouted.NOBODY:
            found = applier.apply_to_workflow(NOWHERE, record)
        self._finish(record.offset, event)
        if not isinstance(found, Slot):
            return None
        workflow = self._slots.hot(found)
        if isinstance(event, StepEvent):
            if event.attributes and (money := read_amount(event.attributes)) is not None:
                self._amounts[workflow.header.started_offset, event.step_id] = money
        elif isinstance(event, WorkflowEvent) and event.status is WorkflowStatus.STARTED:
            run = workflow.header.started_offset
            if TENANT in event.attributes:
                self._tenants.setdefault(run, truncate_text(event.attributes[TENANT]))
            if RELEASE in event.attributes and workflow.header.armed_offset == record.offset:  # not a rejected start
                self._releases[run] = self.releases(workflow) | {truncate_text(event.attributes[RELEASE])}
        return workflow

    def apply_entry(self, started: int, entry: LedgerEntry) -> Workflow | None:
        """Apply a decoded record to the run that began at `started`. Return the run, or None if the rules raised."""
        slot = self._slots.find(self._key, started) or self._slots.add(self._key, started)
        if entry.event is None:
            reducer.apply_unreadable(self._slots.hot(slot), entry.offset, entry.appended_at_ms, "")
        else:
            record = StoredRecord(entry.offset, entry.appended_at_ms, self._key, None)
            self._applier.apply_decoded(slot, entry.event, record)
        return self._slots.hot(slot) if self._finish(entry.offset, entry.event) else None

    def _finish(self, offset: int, event: LedgerEvent | None) -> bool:
        """Drain the applier. Log an error that a readable event caused, and return whether there was none."""
        errors = [] if event is None else [reason for _, reason in self._applier.dead]
        for reason in errors:
            cause = reason.partition(":")[0]  # the rest is the exception's message, which may quote users' data
            log.warning("cannot replay the event at offset %d of workflow %r: %s", offset, self.workflow_id, cause)
        self._applier.dead.clear()
        self._applier.touched.clear()
        return not errors

    def runs(self) -> list[Workflow]:
        """Return the runs, oldest first. Orphan events form a run with the offset -1."""
        return [self._slots.hot(slot) for slot in self._slots.of(self._key)]

    def find_run(self, workflow_offset: int | None = None) -> Workflow | None:
        """Return the run that began at `workflow_offset`, or by default the newest."""
        if workflow_offset is not None:
            slot = self._slots.find(self._key, workflow_offset)
        else:
            slot = find_newest_run(self._slots, self._key, 2**63) or next(reversed(self._slots.of(self._key)), None)
        return None if slot is None else self._slots.hot(slot)

    def amount(self, workflow: Workflow, step: Step) -> Money | None:
        """Return the amount that a step's tool declared, if any."""
        return self._amounts.get((workflow.header.started_offset, step.step_id))

    def tenant(self, workflow: Workflow) -> str:
        """Return the tenant that a run named, or ""."""
        return self._tenants.get(workflow.header.started_offset, "")

    def releases(self, workflow: Workflow) -> frozenset[str]:
        """Return the release labels with which a run was started or resumed."""
        return self._releases.get(workflow.header.started_offset, frozenset())


@dataclass(frozen=True, slots=True)
class ReplayedRun:
    """A run's events and the state that they lead to. `workflow` is None if they cannot be replayed."""

    entries: Sequence[LedgerEntry]
    workflow: Workflow | None = None
    outcomes: dict[int, str] = field(default_factory=dict)  # of the operators' decisions, by offset
    ever_open: frozenset[IncidentKey] = frozenset()


def replay_entries(
    workflow_id: str, started: int, entries: Sequence[LedgerEntry], status: StatusRecord | None = None
) -> ReplayedRun:
    """Replay the run that began at offset `started`, from its start or, if that has expired, from its snapshot.

    Args:
        entries: The decoded ledger records of the workflow id.
        status: The latest status record. It shows which heartbeat timeouts the processor has rejected after an idle
            gap of the partition, which one run's events do not show.
    """
    named = (UNKNOWN_OFFSET, started)
    own = [e for e in entries if e.offset >= started and (e.event is None or e.event.workflow_offset in named)]
    if status is not None and status.workflow_offset == started:
        own = [entry for entry in own if not is_heartbeat_timeout(entry, status.epoch)]
    replay = WorkflowReplay(workflow_id)
    workflow = None
    outcomes = dict[int, str]()
    ever_open = set[IncidentKey]()
    if not own or own[0].offset != started:
        replay.restore(started, _encode_snapshots(workflow_id, own))
        if (workflow := replay.find_run(started)) is None:
            return ReplayedRun(own)
        ever_open.update(index_open_incidents(workflow))
    later = _list_later_runs_entries(entries, started)  # a retry's calls can explain what a recheck finds
    for entry in own:
        while later and later[0][1].offset < entry.offset:
            replay.apply_entry(*later.popleft())
        if workflow is not None and entry.offset <= workflow.header.applied_to:  # the snapshot includes it
            continue
        before = RunState.capture(workflow) if workflow is not None and is_operator_decision(entry.event) else None
        if (workflow := replay.apply_entry(started, entry)) is None:
            return ReplayedRun(own)  # the processor has opened a `poisoned` incident, which must stay decidable
        if before is not None and entry.event is not None:
            outcomes[entry.offset] = find_outcome(entry.event, entry.offset, before, workflow)[0]
        ever_open.update(index_open_incidents(workflow))
    return ReplayedRun(own, workflow, outcomes, frozenset(ever_open))


def _list_later_runs_entries(entries: Sequence[LedgerEntry], started: int) -> deque[tuple[int, LedgerEntry]]:
    """Return the entries of the runs that began after the offset `started`, each with the start of its run."""
    runs = {entry.offset: entry.event.workflow_offset for entry in entries if entry.event is not None}
    runs |= {start: start for start in runs.values()}
    return deque((runs[entry.offset], entry) for entry in entries if runs.get(entry.offset, started) > started)


def index_open_incidents(workflow: Workflow) -> dict[IncidentKey, StoredIncident]:
    """Return a run's open incidents, by the values that identify them in a published incident."""
    return {
        (step.step_id if step else None, incident.kind, incident_version(step, incident)): incident
        for step, incident in workflow.list_open_incidents()
    }


def is_heartbeat_timeout(entry: LedgerEntry, epoch_min: int = 0) -> bool:
    """Return whether an entry proposes that the agent of this epoch, or of a later one, has missed its heartbeats."""
    event = entry.event
    if not isinstance(event, Timeout) or event.attributes:  # with attributes, it is a report about a lane
        return False
    return event.kind is TimeoutKind.HEARTBEAT and event.epoch >= epoch_min


def _encode_snapshots(workflow_id: str, entries: Iterable[LedgerEntry]) -> list[StoredRecord]:
    return [
        StoredRecord(entry.offset, entry.appended_at_ms, workflow_id.encode(), encode_value(entry.event))
        for entry in entries
        if isinstance(entry.event, Snapshot)
    ]
