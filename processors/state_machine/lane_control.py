"""The part of a partition's state machine that concerns whole lanes, tools and agents: pauses, blocks and health."""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import replace
from decimal import Decimal

from amends.processors.aggregate.workflow import Workflow
from amends.processors.model.config import PartitionConfig
from amends.processors.model.messages import LedgerRecord, OutputRecord
from amends.processors.model.state.base import truncate_text
from amends.processors.model.state.undo import UNDO_DEAD
from amends.processors.output.outbox import Outbox, open_incident_keys
from amends.processors.store.shared_incidents import SharedIncidents
from amends.processors.store.workflow_store import Slot, WorkflowStore
from amends.processors.throttling.admission import Admission
from amends.processors.throttling.circuit_breaker import build_breaker_incident, is_failing
from amends.processors.throttling.failed_checks import FailedChecks
from amends.processors.throttling.pauses import Pauses, withdrawals
from amends.processors.throttling.unreadable_commands import UnreadableCommands
from amends.processors.throttling.unserved_lanes import UnservedLanes
from amends.schemas.attributes.decisions import BREAKER_RESET_TOOL, INCIDENT_ID
from amends.schemas.attributes.lanes import CHECKS, REPORT, REPORTED_LANE, UNSERVED
from amends.schemas.attributes.undos import CALLBACK, UNAVAILABLE
from amends.schemas.attributes.workflows import BLOCKED
from amends.schemas.commands import Incident
from amends.schemas.contract import lane_of
from amends.schemas.facts import (
    LedgerEvent,
    Party,
    Resolution,
    Snapshot,
    StepEvent,
    Timeout,
    UndoEvent,
    WorkflowEvent,
    WorkflowStatus,
)
from amends.schemas.keys import PAUSE_SNAPSHOT_KEY, breaker_reset_key
from amends.schemas.rules.amounts import Money, money_attributes
from amends.schemas.rules.lane_reports import NO_HANDLER, STOPPED, UNREADABLE, lane_report_key, parse_check_report
from amends.schemas.rules.operator_actions import AGENT, SWITCHES, Action, action_of, target_of
from amends.schemas.serialization.codec import UnreadableRecord, decode
from amends.schemas.signing.decisions import deciding_operator

_WITHOUT_HANDLER_CALL = frozenset({"STARTED", "HEARTBEAT", "RELEASED", "NOT_EXECUTED"})
"""The statuses of a compensator's events that do not show whether it has the handler."""


class LaneControl:
    """Applies the ledger records that belong to no workflow, and watches the events that compensators write."""

    def __init__(
        self, config: PartitionConfig, partition: int, slots: WorkflowStore, outbox: Outbox, admission: Admission
    ) -> None:
        self._lanes = config.lanes
        self._slots = slots
        self._outbox = outbox
        self._partition = partition
        self._admission = admission
        self.incidents = SharedIncidents()
        self.pauses = Pauses(config, partition, self.incidents)
        self.unserved = UnservedLanes(
            config, partition, self.incidents, self.pauses, admission.waiting_in, self._at_stake
        )
        self._unreadable = UnreadableCommands(partition, self.incidents)
        self.checks = FailedChecks(partition, self.incidents)
        self.replanned: list[Slot] = []
        """The runs whose commands must be computed again. The caller drains this list."""

    def recall(self, record: LedgerRecord) -> None:
        """Scan one record of a truncated ledger for the snapshot of a pause."""
        if record.key == PAUSE_SNAPSHOT_KEY and isinstance(found := _decoded(record), Snapshot):
            self.pauses.recall(found)

    def restored(self, applied_to: int) -> None:
        self.incidents.unsent += self.incidents.list_open()  # compaction may have removed a record that had no copy
        self.pauses.restored(applied_to)
        self.unserved.restored(self._runs())
        self._unreadable.restored()
        self.checks.restored()

    def apply_record(self, record: LedgerRecord) -> bool:
        """Apply a record whose key is no workflow id, and return whether it is one of the records handled here."""
        event = _decoded(record)
        key = record.key
        if isinstance(event, Snapshot) and key == PAUSE_SNAPSHOT_KEY:
            self.pauses.snapshot_written(event, record.appended_at_ms)
            return True
        if not isinstance(event, Resolution):
            return False
        if key == breaker_reset_key(event.attributes.get(BREAKER_RESET_TOOL, "")) and (action := action_of(event)):
            self._apply_action(action, event, record.offset, record.appended_at_ms)
            return True
        lane = event.attributes.get(REPORTED_LANE, "")
        if key != lane_report_key(lane) or event.writer is not Party.COMPENSATOR:
            return False
        if event.attributes.get(REPORT) in (CHECKS, STOPPED):  # neither shows that commands are picked up
            if lane in self._lanes and (found := parse_check_report(event, key, record.appended_at_ms)):
                self.checks.reported(*found, record.offset)
        elif lane in self._lanes and event.attributes.get(REPORT) == UNREADABLE:
            self._unreadable.reported(lane, event, record.offset, record.appended_at_ms)
        else:
            self.unserved.served(lane, record.offset, record.appended_at_ms)
        return True

    def _apply_action(self, action: Action, event: Resolution, offset: int, at_ms: int) -> None:
        target = target_of(event)
        by = truncate_text(event.by)
        if action is Action.ACKNOWLEDGE:
            self.incidents.acknowledge(event.attributes.get(INCIDENT_ID, ""), by)
            self._outbox.close_partition_incident(event, by, offset, at_ms)
        if target is None or action not in (*SWITCHES, Action.REDRIVE):
            return
        if action is Action.REDRIVE:
            self._unreadable.close(target.name, by, at_ms)
        elif not self.pauses.apply(event, target, offset, at_ms) or target.kind == AGENT:
            return
        for slot, workflow in self._runs():
            if not workflow.outstanding and not workflow.unsure:
                continue
            self.replanned.append(slot)
            if action is Action.PAUSE:
                for timeout in withdrawals(workflow, target, at_ms):
                    self._outbox.add(self._outbox.ledger_record(timeout, at_ms))
            elif slot.sent is not None:
                slot.sent.commands.clear()

    def refuse_if_blocked(self, workflow: Workflow, started: WorkflowEvent, at_ms: int) -> None:
        """Refuse a run that has just begun, if an operator has blocked its agent."""
        header = workflow.header
        reason = self.pauses.find_refusal(started)
        if not reason or header.observe:
            return
        workflow.update_rollback(refusal=reason)
        refusal = WorkflowEvent(
            workflow_id=header.workflow_id,
            epoch=header.epoch,
            status=WorkflowStatus.FAILED,
            workflow_offset=header.started_offset,
            writer=Party.PROCESSOR,
            reason=reason,
            timestamp_ms=at_ms,
            attributes={BLOCKED: "true"},
        )
        self._outbox.add(self._outbox.ledger_record(refusal, at_ms))

    def observe(self, slot: Slot, event: LedgerEvent, record: LedgerRecord) -> None:
        """Note a Timeout or a compensator's event that has been applied to a run."""
        if type(event) is Timeout:
            if UNSERVED in event.attributes:
                self.unserved.apply_proposal(event, record.offset, record.appended_at_ms)
            return
        assert isinstance(event, (UndoEvent, StepEvent, Resolution))
        workflow = slot.workflow or self._slots.hot(slot)
        step = workflow.find(event.step_id or "")
        contract = None if step is None else workflow.contract_of(step)
        is_callback = CALLBACK in event.attributes if type(event) is not Resolution else event.probe_number is None
        if step is None or contract is None or is_callback:
            return
        if UNAVAILABLE in event.attributes and event.error is not None:
            self._admission.outages.errors[step.tool_name] = truncate_text(f"{event.error.type}: {event.error.message}")
        lane = lane_of(contract)
        at_ms = record.appended_at_ms
        self.unserved.served(lane, record.offset, at_ms)
        self._unreadable.served(lane, event.workflow_id, at_ms)
        if isinstance(event, Resolution) or event.status not in _WITHOUT_HANDLER_CALL:
            has_handler = event.error is None or event.error.type != NO_HANDLER
            self.unserved.answered(lane, slot, step, at_ms, has_handler=has_handler)

    def observe_operator(
        self, slot: Slot, event: Resolution | WorkflowEvent, open_before: set[tuple[str, str]], at_ms: int
    ) -> None:
        """Note an operator's event that has been applied to a run, for the incidents that it closed or acknowledged."""
        workflow = self._slots.hot(slot)
        by = truncate_text(deciding_operator(event))
        if action_of(event) is Action.ACKNOWLEDGE:
            self._outbox.acknowledge_lane_missing(workflow, event.attributes.get(INCIDENT_ID, ""), by, at_ms)
        elif slot.sent is not None:
            slot.sent.decided.update(dict.fromkeys(open_before - open_incident_keys(workflow), by))

    def put_breaker_incident(self, incident: Incident) -> None:
        """Queue a circuit breaker's incident, with the amount that waits behind the breaker."""
        amount = self._at_stake(incident.lane, incident.tool_name) if incident.closed_at_ms is None else {}
        self.incidents.put(replace(incident, attributes={**incident.attributes, **amount}))

    def close_unknown_outage(self, tool: str, by: str, at_ms: int) -> None:
        """Close a `breaker_open` incident that this partition does not know, because an operator has retried it.

        A replaced processor of the Faust engine or of 0.8.0 may have left it open, and nothing else would close it.
        """
        breaker = self._admission.breaker(tool)
        if not breaker.announced and not is_failing(breaker):
            closed_at_ms = at_ms - 1  # it must not end an outage that becomes overdue with this very record
            reset = replace(breaker, mended_by=by)
            self.incidents.put(build_breaker_incident(tool, "", reset, 0, self._partition, closed_at_ms))

    def _at_stake(self, lane: str, tool: str = "") -> dict[str, str]:
        """Return the attributes for the total of the outstanding steps of a tool or lane, if it has one currency."""
        amounts: list[Money] = []
        for _, workflow in self._runs():
            for step in (workflow.steps[number] for number in workflow.outstanding):
                if step.amount is None:
                    continue
                contract = workflow.contract_of(step)
                if contract is None or (step.tool_name != tool if tool else lane_of(contract) != lane):
                    continue
                is_abandoned = step.undo_state is UNDO_DEAD  # it has its own incident
                if not is_abandoned:
                    amounts.append(step.amount)
        if len({money.currency for money in amounts}) != 1:
            return {}
        return money_attributes(Money(sum((money.amount for money in amounts), Decimal()), amounts[0].currency))

    def publish(self, now_ms: int) -> None:
        """Queue the shared incidents that have changed."""
        self.unserved.update(now_ms)
        for incident in self.incidents.unsent:
            self._outbox.tell_shared(incident, now_ms)
        self.incidents.unsent.clear()

    def timeouts(self, applied_to: int, now_ms: int) -> Iterator[OutputRecord]:
        """Yield the ledger records that are due: proposals of `lane_unserved` incidents, and snapshots of pauses."""
        self.checks.forget(now_ms)
        for timeout in self.unserved.proposals(applied_to, now_ms):
            yield self._outbox.ledger_record(timeout, now_ms)
        for snapshot in self.pauses.snapshots(applied_to, now_ms):
            yield self._outbox.snapshot_record(snapshot, PAUSE_SNAPSHOT_KEY.decode())

    def _runs(self) -> Iterator[tuple[Slot, Workflow]]:
        """Yield the decoded runs. Every run that may need a command is one."""
        return (
            (slot, slot.workflow) for slot in self._slots if slot.workflow is not None and slot.pending_replay is None
        )


def _decoded(record: LedgerRecord) -> object:
    try:
        return decode(record.value, record)
    except UnreadableRecord:
        return None
