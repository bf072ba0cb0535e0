"""Decode a ledger record, route it to its workflow run and apply it. Bad input never raises."""

from __future__ import annotations

from collections.abc import Iterable, Sequence, Set
from typing import Final

from amends.processors.aggregate.later_runs import discount_later_runs
from amends.processors.aggregate.workflow import Workflow
from amends.processors.model.config import PartitionConfig
from amends.processors.model.idle_gaps import IdleGaps
from amends.processors.model.messages import LedgerRecord
from amends.processors.model.state.base import truncate_text
from amends.processors.model.state.header import Header
from amends.processors.model.state.step import Step
from amends.processors.model.state.undo import UNDO_DEAD, UNDO_DUE
from amends.processors.output.outbox import open_incident_keys
from amends.processors.state_machine.decode import is_workflow_key, original_offset, read_breaker_retry, read_event
from amends.processors.state_machine.lane_control import LaneControl
from amends.processors.state_machine.routing import (
    Unrouted,
    find_child_placeholder,
    find_later_runs,
    find_newest_run,
    find_redrive_target,
    route_event,
    route_unreadable,
)
from amends.processors.state_machine.undo_outcomes import UndoOutcomeListener
from amends.processors.steps.operator_decisions import names_waiting_attempt
from amends.processors.store.contract_cache import PartitionContracts
from amends.processors.store.workflow_store import Slot, WorkflowStore
from amends.processors.transitions import child_side, parent_side, reducer, workflow_events
from amends.schemas._record import replace
from amends.schemas.attributes.decisions import BREAKER_RESET_TOOL
from amends.schemas.facts import (
    Decision,
    LedgerEvent,
    Party,
    Resolution,
    StepEvent,
    Timeout,
    UndoEvent,
    UndoStatus,
    WorkflowEvent,
    WorkflowStatus,
)
from amends.schemas.keys import BREAKER_RESET_PREFIX
from amends.schemas.serialization.codec import UnreadableRecord

_NEW: Final = Unrouted.NEW
_WAITING: Final = Unrouted.WAITING
_CHILD_STARTED: Final = WorkflowStatus.CHILD_STARTED
_UNDO_STARTED: Final = UndoStatus.STARTED
_COMPENSATOR: Final = Party.COMPENSATOR
_PERSON: Final = Party.PERSON
_NO_STEPS: Final[Sequence[Step]] = ()


class EventApplier:
    """Applies ledger records to the workflow runs in `slots`.

    Args:
        idle_gaps: The partition's idle gaps. The caller adds each record's append time before applying it.
        admission: Receives undo outcomes for the circuit breakers, if given.
        lanes: Receives compensators' events and the records that belong to no workflow, if given.
    """

    def __init__(
        self,
        slots: WorkflowStore,
        contracts: PartitionContracts,
        idle_gaps: IdleGaps,
        config: PartitionConfig,
        admission: UndoOutcomeListener | None = None,
        lanes: LaneControl | None = None,
    ) -> None:
        self.slots = slots
        self.contracts = contracts
        self.idle_gaps = idle_gaps
        self._config = config
        self._admission = admission
        self._lanes = lanes
        self.dead: list[tuple[LedgerRecord, str]] = []
        """Records that could not be read or applied, with the reason. The caller drains this list."""
        self.nobodys: list[tuple[LedgerRecord, str]] = []
        """The subset of `dead` whose workflow cannot be identified."""
        self.touched: list[Slot] = []
        """Runs that changed in addition to the one returned. The caller drains this list."""
        self.refused: Set[int] = frozenset()
        """Offsets of rejected STARTEDs, and of their heartbeats, where the run that caused the rejection is gone."""

    def apply_record(self, record: LedgerRecord, event: LedgerEvent | None = None) -> Slot | Unrouted | None:
        """Apply a record and return the run that it changed. Pass its `event` if it has been decoded already.

        Returns a `Unrouted` if the record belongs to no loaded run, and None if nothing is left to do with it.
        """
        try:
            event = read_event(record) if event is None else event
        except UnreadableRecord as error:
            return self._handle_unreadable(record, str(error))
        key = record.key or b""
        offset = record.offset
        found = route_event(self.slots, key, event, offset, record.appended_at_ms, self._config.grace_ms)
        if not isinstance(found, Slot):
            if offset in self.refused:
                return None if found in (_NEW, Unrouted.NOBODY) else found
            if found is _WAITING and child_side.may_begin(event):
                # Supersede at once: events that name the old run do not wait for the replay and could reopen it.
                self._supersede(key, offset)
            if found is not _NEW:
                return found
            found = self._add_run(key, offset)
        workflow = found.workflow or self.slots.hot(found)
        if offset <= workflow.header.applied_to:  # the run's snapshot already includes it
            return found
        if type(event) is WorkflowEvent and event.parent_workflow_id is not None:
            self._apply_child_event(found, event, record)
        else:
            self._apply_to_run(found, event, record)
        if found.started == offset and self._lanes is not None and self._lanes.pauses.active:
            assert isinstance(event, WorkflowEvent)
            self._lanes.refuse_if_blocked(workflow, event, record.appended_at_ms)
        return found

    def begin(self, record: LedgerRecord) -> Slot:
        """Apply a STARTED that is known to have begun a run, regardless of the other runs of its id."""
        event = read_event(record)
        assert isinstance(event, WorkflowEvent)
        slot = self._add_run(record.key or b"", record.offset)
        state_machine = self._apply_to_run if event.parent_workflow_id is None else self._apply_child_event
        state_machine(slot, event, record)
        return slot

    def apply_to_workflow(self, started: int, record: LedgerRecord) -> Slot:
        """Apply a record to the run that began at offset `started`.

        With `NOWHERE`, the record belongs to no run and only opens an incident.
        """
        key = record.key or b""
        slot = self.slots.find(key, started) or self.slots.add(key, started)
        try:
            event = read_event(record)
        except UnreadableRecord as error:
            reducer.apply_unreadable(self.slots.hot(slot), record.offset, record.appended_at_ms, str(error))
        else:
            self._apply_to_run(slot, event, record)
        return slot

    def apply_decoded(self, slot: Slot, event: LedgerEvent, record: LedgerRecord) -> None:
        """Apply an event that the caller has decoded and knows to belong to this run."""
        self._apply_to_run(slot, event, record)

    def _apply_child_event(self, slot: Slot, event: WorkflowEvent, record: LedgerRecord) -> None:
        """Apply a child workflow's event that names its parent.

        A child's STARTED may arrive after the parent has requested its rollback, or so late that such a request may
        have been evicted. The child then starts out rolled back. The exception is a STARTED that was unreadable and is
        redriven after a later one: the child continues under the later STARTED.
        """
        workflow = self.slots.hot(slot)
        late = child_side.is_late(event, record.appended_at_ms, self._config.grace_ms)
        parent_link = workflow.header.parent_link
        late = late and not child_side.is_known(parent_link, event)
        outrun = original_offset(record) is not None and child_side.is_outrun(parent_link, event)
        self._apply_to_run(slot, event, record)
        asked = find_child_placeholder(self.slots, slot.workflow_key, event)
        if outrun and (late or asked is not None):
            workflow_events.restore_parent_link(workflow, parent_link)
        elif late:
            workflow_events.roll_back_late_child(workflow, event, parent_link, record.offset, record.appended_at_ms)
        elif asked is not None and asked is not slot:
            workflow_events.roll_back_requested_child(
                workflow, self.slots.hot(asked).header, record.offset, record.appended_at_ms
            )

    def _add_run(self, key: bytes, offset: int) -> Slot:
        """Add a slot for a new run."""
        self._supersede(key, offset)
        return self.slots.add(key, offset)

    def _supersede(self, key: bytes, offset: int) -> None:
        """Mark the newest run as superseded by a STARTED that begins the next one."""
        before = find_newest_run(self.slots, key, offset)
        if before is not None:
            workflow = self.slots.hot(before)
            workflow.update_header(superseded=True)
            workflow.update_replay(superseded_offset=offset)
            self.touched.append(before)

    def _apply_to_run(self, slot: Slot, event: LedgerEvent, record: LedgerRecord) -> None:
        workflow = slot.workflow or self.slots.hot(slot)
        before = workflow.header
        steps = _NO_STEPS
        contract = ""
        decided = None
        if isinstance(event, StepEvent):
            concerns_lanes = event.writer is _COMPENSATOR
            if event.contract is not None:
                contract = self.contracts.of(event.contract)
        elif type(event) is UndoEvent or type(event) is Timeout:
            concerns_lanes = True
            steps = _steps_with_affected_undos(workflow, event)
        else:
            if isinstance(event, WorkflowEvent) and event.status is _CHILD_STARTED:
                original = original_offset(record)
                event = event if original is None else parent_side.redriven(event, original)
            if type(event) is Resolution and event.probe_number is not None:
                later_runs = find_later_runs(self.slots, slot, record.appended_at_ms, self._config.grace_ms)
                event = discount_later_runs(workflow, event, later_runs)
            concerns_lanes = type(event) is Resolution and event.writer is _COMPENSATOR
            if isinstance(event, (WorkflowEvent, Resolution)) and event.writer is _PERSON:
                steps = _steps_with_affected_undos(workflow, event)
                decided = (event, open_incident_keys(workflow))
        try:
            reducer.apply_event(workflow, event, contract, record.offset, record.appended_at_ms, self.idle_gaps)
        except Exception as error:  # a bug must not stop the partition, so the workflow gets an incident instead
            self._handle_reducer_error(
                before, workflow, record, f"the processor raised {type(error).__name__}: {error}"
            )
            return
        if steps and self._admission is not None:
            for step in steps:
                self._report_undo_outcome(self._admission, slot, workflow, step, event, record.appended_at_ms)
        if concerns_lanes and self._lanes is not None:
            self._lanes.observe(slot, event, record)
        if decided is not None and self._lanes is not None:
            self._lanes.observe_operator(slot, *decided, record.appended_at_ms)
        if workflow.header.replay.unread or len(self.slots.of(slot.workflow_key)) > 1:
            self._resolve_redrive(record)

    def _report_undo_outcome(
        self,
        admission: UndoOutcomeListener,
        slot: Slot,
        workflow: Workflow,
        before: Step,
        event: LedgerEvent,
        at_ms: int,
    ) -> None:
        after = workflow.steps[before.number]
        if type(event) is not Resolution:
            admission.ended(slot, before, after, workflow.contract_of(after), event, at_ms)
        elif _is_retried(before, after) or names_waiting_attempt(event, before.undo):
            admission.repaired(before.tool_name, truncate_text(event.by), at_ms)

    def _resolve_redrive(self, record: LedgerRecord) -> None:
        """If this record is a redrive, release the run that was waiting for the unreadable original."""
        original = original_offset(record)
        blocked = None if original is None else find_redrive_target(self.slots, record.key or b"", original)
        if blocked is not None and original is not None:
            reducer.was_read(self.slots.hot(blocked), original, record.appended_at_ms, "redrive")
            self.touched.append(blocked)

    def _handle_unreadable(self, record: LedgerRecord, reason: str) -> Slot | Unrouted | None:
        key = record.key
        if self._lanes is not None and self._lanes.apply_record(record):
            return None
        if key is not None and key.startswith(BREAKER_RESET_PREFIX) and self._apply_breaker_retry(record):
            return None
        self.dead.append((record, reason))
        if key is None or not is_workflow_key(key):
            self.nobodys.append((record, reason))
            return None
        found = route_unreadable(self.slots, key, record.offset, record.appended_at_ms, self._config.grace_ms)
        if isinstance(found, Slot):
            reducer.apply_unreadable(self.slots.hot(found), record.offset, record.appended_at_ms, reason)
        return found

    def _apply_breaker_retry(self, record: LedgerRecord) -> bool:
        """Apply the record if it is an operator's `retry` of a circuit breaker, and return whether it was."""
        resolution = read_breaker_retry(record)
        if resolution is None:
            return False
        tool = resolution.attributes.get(BREAKER_RESET_TOOL, "")
        by = truncate_text(resolution.by)
        if self._admission is not None:
            self._admission.repaired(tool, by, record.appended_at_ms)
        if self._lanes is not None and resolution.version:  # the reset that follows a bulk retry names no incident
            self._lanes.close_unknown_outage(tool, by, record.appended_at_ms)
        return True

    def _handle_reducer_error(self, before: Header, workflow: Workflow, record: LedgerRecord, reason: str) -> None:
        """Handle an exception from the reducer: restore the previous header and open an incident."""
        workflow.put_header(replace(before, steps=len(workflow.steps)))
        self.dead.append((record, reason))
        reducer.apply_unreadable(workflow, record.offset, record.appended_at_ms, reason)
        workflow.with_incident("poisoned", reason, record.offset, record.appended_at_ms)


def _steps_with_affected_undos(workflow: Workflow, event: LedgerEvent) -> Sequence[Step]:
    """Return the steps whose undo this event may end or retry, as they are before the event."""
    if isinstance(event, UndoEvent):
        step = None if event.status is _UNDO_STARTED else workflow.find(event.step_id)
        return _NO_STEPS if step is None else (step,)
    named: Iterable[str | None] = ()
    if isinstance(event, Timeout):
        named = () if event.generation is None else (event.step_id,)
    elif isinstance(event, Resolution) and event.writer is Party.PERSON:
        if event.decision is Decision.RETRY:
            named = (event.step_id,)
        elif event.decision is Decision.REPLAY_PLAN:
            named = (shown.step_id for shown in event.shown)
    return [step for name in named if name is not None and (step := workflow.find(name)) is not None]


def _is_retried(before: Step, after: Step) -> bool:
    """Whether an abandoned undo is due again. A `retry` may be stale or still need a second operator."""
    was = before.undo
    undo = after.undo
    return was is not None and was.state is UNDO_DEAD and undo is not None and undo.state is UNDO_DUE
