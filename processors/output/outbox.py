"""Build the records that a partition's state calls for, and track which of them have been sent.

The records are commands, status records, incidents, dead letters, and events for the ledger.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass, field, replace
from typing import NamedTuple

from amends.processors.aggregate.safeguards.last_copies import find_destroyer
from amends.processors.aggregate.workflow import Workflow
from amends.processors.model.amounts import step_attributes
from amends.processors.model.config import PartitionConfig
from amends.processors.model.messages import LedgerRecord, OutputName, OutputRecord
from amends.processors.model.state.base import NOWHERE, StoredIncident
from amends.processors.model.state.header import CLOSED_PHASES, NOT_STARTED
from amends.processors.model.state.relatives import ParentLink, ParentRequest
from amends.processors.model.state.step import Step
from amends.processors.model.state.undo import UNDO_DEAD
from amends.processors.model.step_queries import undo_arguments_for
from amends.processors.output import summaries
from amends.processors.output.status import StatusSignature, build_status_record, status_signature
from amends.processors.output.status_routes import route_status
from amends.processors.planning.compensation_plan import Plan, entry, probe_name
from amends.processors.steps.call_attempts import OUTCOME_KNOWN, PROVEN_ABSENT
from amends.processors.steps.undo_attempts import ABANDONED_KINDS
from amends.processors.transitions import approvals, child_side, parent_side, two_person_rule, undo_order
from amends.processors.transitions.acknowledgements import incident_version
from amends.schemas.attributes.decisions import INCIDENT_ID, INCIDENT_VERSION, KIND, OFFSET, OPENED_AT_MS
from amends.schemas.attributes.incidents import ACKNOWLEDGED_BY, AGENT_ID, DECIDED_BY, OUTSTANDING_UNDO
from amends.schemas.attributes.undos import UNCHANGED
from amends.schemas.attributes.workflows import RETENTION, TENANT
from amends.schemas.commands import (
    Command,
    DeadLetter,
    Incident,
    IncidentState,
    ProbeCommand,
    ResendCommand,
    StatusRecord,
    UndoCommand,
)
from amends.schemas.contract import lane_of
from amends.schemas.facts import Resolution, Snapshot, Timeout, WorkflowEvent
from amends.schemas.keys import archive_key, digest, incident_id, partition_copy_key
from amends.schemas.rules.approvals import APPROVAL_INCIDENT
from amends.schemas.rules.lookups import LOOKUP_KEY
from amends.schemas.rules.threads import Task, build_report, partition_of_thread
from amends.schemas.serialization.codec import Record, encode, encode_value
from amends.schemas.serialization.headers import headers_of

REQUEST_BACKOFF_MAX_MS = 300_000
REPORTED_BYTES_MAX = 8_192
"""A larger status record is not copied to its thread's index, so readers look it up."""


class IncidentSignature(NamedTuple):
    """The properties of an incident that cause it to be published again when they change."""

    state: IncidentState
    version: int
    named: int  # the version that a decision must name; 0 once closed
    waits_from: int  # the offset of a decision that awaits confirmation
    is_outstanding: bool  # it is open and concerns an unknown call that is marked for compensation
    acknowledged_by: str = ""
    older_tasks: tuple[str, ...] = ()  # those that wait for its workflow's rollback


@dataclass(slots=True)
class SentRecords:
    """What has been sent for one workflow. It is kept only in memory, because sending again is harmless."""

    status: StatusSignature | None = None
    incidents: dict[tuple[str, str], IncidentSignature] = field(default_factory=dict)  # by kind and step id
    commands: dict[OutputName, int] = field(default_factory=dict)  # when to repeat each command
    dead: set[tuple[str, int]] = field(default_factory=set)  # dead letters, as (step id, incident version)
    proposed: dict[OutputName, int] = field(default_factory=dict)  # when to repeat each Timeout
    asks: dict[int, ParentRequest] = field(default_factory=dict)  # the parent's requests that were answered
    decided: dict[tuple[str, str], str] = field(default_factory=dict)  # who closed an incident, until it is published
    destroyers: dict[str, str] = field(default_factory=dict)  # by step id, the `destroyed_by` last sent to a child
    notices: Sequence[undo_order.Notice] = ()  # what the older tasks of its undo have been told


@dataclass(slots=True)
class Outbox:
    """Collects the output records of one partition."""

    config: PartitionConfig
    partition: int
    lanes_missing: set[tuple[str, str]] = field(default_factory=set)
    """The (workflow id, lane) of each open `lane_missing` incident.

    This depends on the settings, so it is stored separately from workflow state. That lets a processor that restarts
    with the lane configured close the incident.
    """
    _records: list[OutputRecord] = field(default_factory=list)

    def add(self, output: OutputRecord) -> None:
        self._records.append(output)

    def take(self) -> list[OutputRecord]:
        taken, self._records = self._records, []
        return taken

    def as_sent(self, workflow: Workflow) -> SentRecords:
        """Return what a restored workflow has certainly sent: the output, except commands, of checkpointed events."""
        sent = SentRecords(status=status_signature(workflow))
        if workflow.header.undo_request.order is not None:
            sent.notices = undo_order.list_notices(workflow)
        parent_link = workflow.header.parent_link
        if parent_link is not None:
            sent.asks = {ask.announced: ask for ask in parent_link.asks}
        for step, incident in _all_incidents(workflow):
            sent.incidents[incident.kind, _subject(step)] = _signature(workflow, step, incident)
            if step is not None and incident.kind in ABANDONED_KINDS and step.undo is not None:
                sent.dead.add((step.step_id, incident.version))
        sent.destroyers = {step.step_id: find_destroyer(workflow, step) for step in _waiting_children(workflow)}
        return sent

    def fill(self, workflow: Workflow, sent: SentRecords, made: Plan | None, now_ms: int) -> int | None:
        """Queue the records that the workflow's state calls for and that have not been sent.

        Return when to check again, or None if only an event can change the result.

        Args:
            made: The workflow's plan, or None if there is nothing to plan.
        """
        self._publish_status(workflow, sent, now_ms)
        header = workflow.header
        if workflow.with_incidents or header.incidents:
            self._incidents(workflow, sent, now_ms)
        if header.parent_link is not None:
            self._answers(workflow, header.parent_link, sent, now_ms)
        if header.undo_request.order is not None:
            self._tell_older_tasks(workflow, sent, now_ms)
        wake_ms = None if made is None else self._commands(workflow, sent, made, now_ms)
        if header.phase in CLOSED_PHASES and (made is None or not made.commands):
            sent.commands.clear()
            for lane in [lane for key, lane in self.lanes_missing if key == header.workflow_id]:
                self._lane_missing(workflow, lane, IncidentState.CLOSED, now_ms)  # no undo waits for the lane any more
        return wake_ms

    def _commands(self, workflow: Workflow, sent: SentRecords, made: Plan, now_ms: int) -> int | None:
        wake_ms = made.wake_at_ms
        for command in made.commands:
            again_ms = self._command(workflow, sent, command, now_ms)
            wake_ms = again_ms if wake_ms is None else min(wake_ms, again_ms)
        for child in made.children:
            again_ms = self._request(workflow, sent, child, now_ms)
            wake_ms = again_ms if wake_ms is None else min(wake_ms, again_ms)
        for child in _waiting_children(workflow) if workflow.abandoned else ():
            if sent.destroyers.get(child.step_id) != find_destroyer(workflow, child):
                self._send_request(workflow, sent, child, now_ms)
        return wake_ms

    # --- status records ---------------------------------------------------------------------------------------------

    def _publish_status(self, workflow: Workflow, sent: SentRecords, now_ms: int) -> None:
        header = workflow.header
        signature = status_signature(workflow)
        if signature == sent.status or header.phase is NOT_STARTED or header.superseded:
            return  # only the newest run of an id publishes its status
        sent.status = signature
        status = build_status_record(workflow, now_ms)
        retention_ms = self.config.reported_retention_ms
        if retention_ms is not None and not workflow.is_rolled_back and header.phase not in CLOSED_PHASES:
            status = replace(status, attributes={**status.attributes, RETENTION: str(retention_ms)})
        record = self._build(self.config.topics.workflows, status, header.workflow_id, now_ms, self.partition)
        self._records += route_status(workflow, record, self.config)
        if workflow.guest_shards and not status.open_undos:  # a query may be waiting for the end of the rollback
            workflow.guest_shards = frozenset()
        if header.chat.thread and self.config.status_shards:
            self._report_to_thread(header.chat.thread, status, now_ms)

    def _report_to_thread(self, thread: str, status: StatusRecord, now_ms: int) -> None:
        """Report a task to its thread. A sub-agent matters there only if its returned errors are being rechecked."""
        is_closed = status.phase in CLOSED_PHASES
        if status.parent_workflow_id and not (is_closed and UNCHANGED in status.attributes):
            return
        data = encode(status) if is_closed else b""
        task = Task(status.workflow_id, status.folded_to, data if len(data) <= REPORTED_BYTES_MAX else b"", now_ms)
        partition = partition_of_thread(thread, self.config.partitions)
        self._send(self.config.topics.ledger, build_report(thread, task), LOOKUP_KEY.decode(), now_ms, partition)

    # --- incidents and dead letters ---------------------------------------------------------------------------------

    def _incidents(self, workflow: Workflow, sent: SentRecords, now_ms: int) -> None:
        header = workflow.header
        for step, incident in _all_incidents(workflow):
            kind = incident.kind
            subject = _subject(step)
            signature = _signature(workflow, step, incident)
            if sent.incidents.get((kind, subject)) == signature:
                continue
            sent.incidents[kind, subject] = signature
            name = incident_id(header.workflow_id, header.started_offset, kind, subject)
            self._incident(workflow, step, incident, name, now_ms, sent.decided.pop((kind, subject), ""))
            if step is not None and incident.kind in ABANDONED_KINDS and incident.closed_at_ms is None:
                self._dead_letter(workflow, step, incident, name, sent, now_ms)

    def _incident(
        self, workflow: Workflow, step: Step | None, incident: StoredIncident, name: str, now_ms: int, by: str = ""
    ) -> None:
        header = workflow.header
        waiting = two_person_rule.waiting_on(workflow, step, incident)
        signature = _signature(workflow, step, incident)
        detail = summaries.incident_detail(workflow, step, incident, name)
        asked = approvals.attributes_of(step) if step is not None and incident.kind == APPROVAL_INCIDENT else {}
        if signature.is_outstanding:
            asked = {OUTSTANDING_UNDO: "true"}
        if signature.acknowledged_by:
            asked[ACKNOWLEDGED_BY] = signature.acknowledged_by
        if by and incident.closed_at_ms is not None:
            asked[DECIDED_BY] = by
        if header.tenant:
            asked[TENANT] = header.tenant
        contract = workflow.contract_of(step) if step is not None else None
        record = Incident(
            incident_id=name,
            kind=incident.kind,
            state=signature.state,
            version=incident_version(step, incident),
            summary=summaries.incident_summary(header, step, incident),
            detail=detail if waiting is None else f"{detail}\n{two_person_rule.describe_unconfirmed(waiting)}",
            workflow_id=header.workflow_id,
            workflow_offset=header.started_offset,
            step_id=step.step_id if step is not None else None,
            tool_name=step.tool_name if step is not None else "",
            lane=lane_of(contract) if contract is not None else "",
            agent_id=header.agent_id,
            partition=self.partition,
            folded_to=header.applied_to,
            opened_at_ms=incident.opened_at_ms,
            closed_at_ms=incident.closed_at_ms,
            closed_by=_closed_by(incident, by),
            attributes={**asked, **two_person_rule.attributes_of(waiting), **step_attributes(step)},
        )
        self.tell(record, now_ms)

    def _dead_letter(
        self, workflow: Workflow, step: Step, incident: StoredIncident, name: str, sent: SentRecords, now_ms: int
    ) -> None:
        undo = step.undo
        contract = workflow.contract_of(step)
        if undo is None or undo.state is not UNDO_DEAD or contract is None:
            return
        if (step.step_id, incident.version) in sent.dead:
            return
        sent.dead.add((step.step_id, incident.version))
        header = workflow.header
        lane = lane_of(contract)
        command = UndoCommand(
            workflow_id=header.workflow_id,
            workflow_offset=header.started_offset,
            epoch=header.epoch,
            lane=lane,
            as_of=header.applied_to,
            entries=(entry(workflow, step, contract, now_ms),),
            timestamp_ms=now_ms,
        )
        letter = DeadLetter(
            workflow_id=header.workflow_id,
            workflow_offset=header.started_offset,
            step_id=step.step_id,
            tool_name=step.tool_name,
            lane=lane,
            incident_id=name,
            reason=incident.reason,
            text=summaries.incident_detail(workflow, step, incident, name),
            generation=undo.generation,
            attempt=undo.attempt,
            attempts_spent=undo.failures.counted,
            key=summaries.find_sent_key(step, contract),
            arguments=undo_arguments_for(step) or b"{}",
            original=encode(command),
            last_error=undo.failures.last_error,
            folded_to=header.applied_to,
            timestamp_ms=now_ms,
            attributes={
                INCIDENT_VERSION: str(incident_version(step, incident)),
                KIND: incident.kind,
                AGENT_ID: header.agent_id,
                TENANT: header.tenant,
                **step_attributes(step),
            },
        )
        if lane not in self.config.lanes:
            return
        headers = (
            # The processor never learns a command's offset, so these locate the ledger event that ended the undo.
            *dead_letter_headers(
                self.config.topics.ledger,
                self.partition,
                incident.opened_offset,
                self.config.group,
                undo.failures.counted,
                incident.reason,
            ),
            ("amends-workflow-id", header.workflow_id.encode()),
            ("amends-step-id", step.step_id.encode()),
            ("amends-lane", lane.encode()),
            ("amends-tool", step.tool_name.encode()),
            ("amends-incident-id", name.encode()),
            ("amends-idempotency-key", letter.key.encode()),
        )
        self._send(self.config.topics.undo_dead_letters(lane), letter, header.workflow_id, now_ms, headers=headers)

    def partition_incident(self, partition: int, record: LedgerRecord, reason: str) -> None:
        """Open an incident for a record that cannot be attributed to any workflow."""
        incident = _unattributed_record(partition, record.offset, record.appended_at_ms, reason)
        self.tell(incident, record.appended_at_ms)

    def close_partition_incident(self, acknowledgement: Resolution, by: str, offset: int, at_ms: int) -> None:
        """Close the incident of a record of no workflow, if the acknowledgement names one of this partition."""
        numbers = [acknowledgement.attributes.get(name, "") for name in (OFFSET, OPENED_AT_MS)]
        if not all(number.isdecimal() and len(number) < 19 for number in numbers):
            return
        opened = _unattributed_record(self.partition, int(numbers[0]), int(numbers[1]), "it could not be read")
        if opened.incident_id == acknowledgement.attributes.get(INCIDENT_ID):
            closed = replace(opened, state=IncidentState.CLOSED, closed_at_ms=at_ms, closed_by=by)
            self.tell(replace(closed, folded_to=offset, attributes={DECIDED_BY: by}), at_ms)

    def tell(self, incident: Incident, now_ms: int) -> None:
        """Publish an incident under its id."""
        self._send(self.config.topics.incidents, incident, incident.incident_id, now_ms, None)

    def tell_shared(self, incident: Incident, now_ms: int) -> None:
        """Publish this partition's record of an incident that all partitions share, and a copy under its own key.

        Under the incident's id, compaction keeps only the last record of any partition. One partition's closing would
        then hide another's open incident.
        """
        self.tell(incident, now_ms)
        if self.config.partitions > 1:
            key = partition_copy_key(incident.incident_id, self.partition)
            self._send(self.config.topics.incidents, incident, key.decode(), now_ms, None)

    # --- commands ---------------------------------------------------------------------------------------------------

    def _command(self, workflow: Workflow, sent: SentRecords, command: Command, now_ms: int) -> int:
        """Send a command unless it was sent recently, and return when to repeat it."""
        name = command_name(command)
        until_ms = sent.commands.get(name, 0)
        if until_ms > now_ms:
            return until_ms
        if command.lane not in self.config.lanes:
            self._lane_missing(workflow, command.lane, IncidentState.OPEN, now_ms)
            again_ms = sent.commands[name] = now_ms + self.config.lane_again_ms
            return again_ms
        if self.lanes_missing:
            self._lane_missing(workflow, command.lane, IncidentState.CLOSED, now_ms)
        again_ms = now_ms + self.config.command_repeat_ms
        if isinstance(command, UndoCommand):
            for member in command.entries:
                sent.commands[(member.step_id, member.generation, member.attempt)] = again_ms
        else:
            sent.commands[name] = again_ms
        topic = self.config.topics.undo(command.lane)
        self._send(topic, command, command.workflow_id, now_ms)
        return again_ms

    # --- parents and children ---------------------------------------------------------------------------------------

    def _request(self, workflow: Workflow, sent: SentRecords, child: Step, now_ms: int) -> int:
        """Send a child a rollback request unless one was sent recently, and return when to repeat it."""
        assert child.undo is not None
        name = (child.step_id, child.undo.generation, child.undo.attempt)
        until_ms = sent.commands.get(name, 0)
        if until_ms > now_ms:
            return until_ms
        # A child may wait for hours during an outage, and answers by itself when it is done.
        backoff_ms = min(REQUEST_BACKOFF_MAX_MS, (now_ms - child.undo.not_before_ms) // 20)
        again_ms = sent.commands[name] = now_ms + max(self.config.command_repeat_ms, backoff_ms)
        self._send_request(workflow, sent, child, now_ms)
        return again_ms

    def _send_request(self, workflow: Workflow, sent: SentRecords, child: Step, now_ms: int) -> None:
        request = parent_side.build_rollback_request(workflow, child, now_ms)
        sent.destroyers[child.step_id] = request.destroyed_by
        self._send(self.config.topics.ledger, request, request.workflow_id, now_ms, None)

    def _answers(self, workflow: Workflow, parent_link: ParentLink, sent: SentRecords, now_ms: int) -> None:
        """Answer the parent once for each repeat of its request, and whenever the answer changes."""
        for ask in parent_link.asks:
            if ask.answer and sent.asks.get(ask.announced) != ask:
                sent.asks[ask.announced] = ask
                answer = child_side.build_answer(workflow, parent_link, ask, now_ms)
                self._send(self.config.topics.ledger, answer, parent_link.parent_id, now_ms, None)

    def _tell_older_tasks(self, workflow: Workflow, sent: SentRecords, now_ms: int) -> None:
        notices = undo_order.list_notices(workflow)
        for notice in (each for each in notices if each not in sent.notices):
            for event in undo_order.build_events(workflow.header, notice, now_ms):
                self._send(self.config.topics.ledger, event, event.workflow_id, now_ms, None)
        sent.notices = notices

    def _lane_missing(self, workflow: Workflow, lane: str, state: IncidentState, now_ms: int) -> None:
        """Open or close a `lane_missing` incident, unless it is already in that state."""
        header = workflow.header
        subject = (header.workflow_id, lane)
        if (state is IncidentState.OPEN) == (subject in self.lanes_missing):
            return
        if state is IncidentState.OPEN:
            self.lanes_missing.add(subject)
        else:
            self.lanes_missing.discard(subject)
        closed_at_ms = now_ms if state is IncidentState.CLOSED else None
        self._publish_lane_missing(workflow, lane, closed_at_ms, "", now_ms)

    def acknowledge_lane_missing(self, workflow: Workflow, name: str, by: str, now_ms: int) -> None:
        """Publish the workflow's open `lane_missing` incident of this id again, as acknowledged."""
        for workflow_id, lane in self.lanes_missing:
            if workflow_id == workflow.header.workflow_id and name == _lane_missing_id(workflow, lane):
                self._publish_lane_missing(workflow, lane, None, by, now_ms)

    def _publish_lane_missing(self, workflow: Workflow, lane: str, closed_ms: int | None, by: str, now_ms: int) -> None:
        header = workflow.header
        reason = f"there is no undo lane {lane!r}: its undos wait"
        incident = StoredIncident("lane_missing", 1, reason, header.applied_to, header.rollback.at_ms, closed_ms, by)
        self._incident(workflow, None, incident, _lane_missing_id(workflow, lane), now_ms)

    # --- eviction and snapshots -------------------------------------------------------------------------------------

    def forget(self, workflow: Workflow, applied_to: int, now_ms: int) -> None:
        """Write the tombstone for an evicted workflow's status record, and close its `lane_missing` incidents.

        The tombstone carries the last applied offset, so that readers can recognise a stale one.
        """
        header = workflow.header
        for lane in [lane for workflow_id, lane in self.lanes_missing if workflow_id == header.workflow_id]:
            self._lane_missing(workflow, lane, IncidentState.CLOSED, now_ms)
        if header.phase is NOT_STARTED or header.superseded:
            return
        headers = (
            ("amends-workflow-offset", str(header.started_offset).encode()),
            ("amends-folded-to", str(applied_to).encode()),
        )
        key = header.workflow_id.encode()
        self.add(OutputRecord(self.config.topics.workflows, key, None, self.partition, headers))

    def archive_status(self, workflow: Workflow, now_ms: int) -> None:
        """Write a copy of the workflow's status record that its tombstone does not delete."""
        key = archive_key(workflow.header.workflow_id).decode()
        status = build_status_record(workflow, now_ms)
        self.add(self._build(self.config.topics.workflows, status, key, now_ms, self.partition))

    def delete_archived_status(self, workflow_id: str) -> None:
        self.add(OutputRecord(self.config.topics.workflows, archive_key(workflow_id), None, self.partition, ()))

    def start_from_snapshot(self, workflow: Workflow, now_ms: int) -> None:
        """Close a workflow's `start_gone` incident, because a snapshot of it was found."""
        header = workflow.header
        reason = "the ledger no longer holds its start; its state was restored from a snapshot"
        incident = StoredIncident(
            "start_gone", 1, reason, header.applied_to, header.started_at_ms, now_ms, "a snapshot"
        )
        name = incident_id(header.workflow_id, header.started_offset, "start_gone", "")
        self._incident(workflow, None, incident, name, now_ms)

    def snapshot_record(self, snapshot: Snapshot, key: str = "") -> OutputRecord:
        """Return the ledger record for one part of a snapshot, without queueing it."""
        return self._build(
            self.config.topics.ledger, snapshot, key or snapshot.workflow_id, snapshot.timestamp_ms, self.partition
        )

    # --- writing ----------------------------------------------------------------------------------------------------

    def ledger_record(self, event: Timeout | WorkflowEvent, now_ms: int) -> OutputRecord:
        """Return the ledger record for an event of the processor, without queueing it."""
        return self._build(self.config.topics.ledger, event, event.workflow_id, now_ms, self.partition)

    def _send(
        self,
        topic: str,
        record: Record,
        key: str,
        now_ms: int,
        partition: int | None = -1,
        headers: tuple[tuple[str, bytes], ...] = (),
    ) -> None:
        self.add(self._build(topic, record, key, now_ms, self.partition if partition == -1 else partition, headers))

    def _build(
        self,
        topic: str,
        record: Record,
        key: str,
        now_ms: int,
        partition: int | None,
        headers: tuple[tuple[str, bytes], ...] = (),
    ) -> OutputRecord:
        value = encode_value(record)
        # The id is derived from the content, because processors can share a source and have no randomness.
        event_id = f"{self.partition}-{now_ms}-{digest(value)[:24]}"
        cloud = headers_of(record, source=self.config.source, event_id=event_id, time_ms=now_ms)
        return OutputRecord(topic, key.encode(), value, partition, [*cloud, *headers] if headers else cloud)


def command_name(command: Command) -> OutputName:
    """Return a command's identity. Commands with equal names are repeats of one another."""
    match command:
        case UndoCommand():
            first = command.entries[0]
            return (first.step_id, first.generation, first.attempt)
        case ProbeCommand():
            return probe_name(command.step_id, command.number, command.attempts)
        case ResendCommand():
            return ("resend", command.step_id, command.number, command.attempts)


def dead_letter_headers(
    topic: str, partition: int, offset: int, group: str, deliveries: int, message: str
) -> tuple[tuple[str, bytes], ...]:
    """Return the standard dead-letter headers of KIP-1191, with UTF-8 values."""
    return (
        ("__dlq.errors.topic", topic.encode()),
        ("__dlq.errors.partition", str(partition).encode()),
        ("__dlq.errors.offset", str(offset).encode()),
        ("__dlq.errors.group", group.encode()),
        ("__dlq.errors.delivery.count", str(deliveries).encode()),
        ("__dlq.errors.message", message.encode()),
    )


def dead_record(config: PartitionConfig, partition: int, record: LedgerRecord, reason: str) -> OutputRecord:
    """Return a byte-for-byte dead letter of a ledger record that could not be read or applied."""
    headers = (
        *record.headers,
        *dead_letter_headers(config.topics.ledger, partition, record.offset, config.group, 1, reason),
        ("amends-original-timestamp", str(record.appended_at_ms).encode()),
    )
    return OutputRecord(config.topics.ledger_dead_letters, record.key, record.value, partition, headers)


def _unattributed_record(partition: int, offset: int, at_ms: int, reason: str) -> Incident:
    return Incident(
        incident_id=incident_id("", offset, "unreadable_key", str(partition)),
        kind="unreadable",
        state=IncidentState.OPEN,
        version=1,
        summary=f"a record of partition {partition} belongs to no workflow",
        detail=f"The record at offset {offset}: {reason}. It is in the dead-letter topic, byte for byte.\n"
        "To do: find out who wrote it, then acknowledge this incident to close it. No workflow waits for it.",
        partition=partition,
        folded_to=offset,
        opened_at_ms=at_ms,
    )


def _lane_missing_id(workflow: Workflow, lane: str) -> str:
    return incident_id(workflow.header.workflow_id, workflow.header.started_offset, "lane_missing", lane)


def open_incident_keys(workflow: Workflow) -> set[tuple[str, str]]:
    """Return the kind and subject of each open incident, as `SentRecords` names them."""
    return {(incident.kind, _subject(step)) for step, incident in workflow.list_open_incidents()}


def _subject(step: Step | None) -> str:
    """Return an incident's subject: the step id, or "" for the workflow itself."""
    return "" if step is None else step.step_id


def _closed_by(incident: StoredIncident, operator: str) -> str:
    """Return who or what closed an incident. `operator` wrote the event that closed it, or is ""."""
    if incident.closed_at_ms is None:
        return ""
    is_closed_by_evidence = incident.closed_by in (PROVEN_ABSENT, OUTCOME_KNOWN)
    return operator if operator and is_closed_by_evidence else incident.closed_by


def _signature(workflow: Workflow, step: Step | None, incident: StoredIncident) -> IncidentSignature:
    waiting = two_person_rule.waiting_on(workflow, step, incident)
    waits_from = NOWHERE if waiting is None else waiting.offset
    if incident.closed_at_ms is not None:
        return IncidentSignature(IncidentState.CLOSED, incident.version, 0, waits_from, is_outstanding=False)
    is_marked_step = step is not None and step.number in workflow.marked and not workflow.header.observe
    is_outstanding = is_marked_step and incident.kind == "unknown"
    return IncidentSignature(
        IncidentState.OPEN,
        incident.version,
        incident_version(step, incident),
        waits_from,
        is_outstanding,
        incident.closed_by,
        order.older if (order := workflow.header.undo_request.order) else (),
    )


def _waiting_children(workflow: Workflow) -> list[Step]:
    """Return the children that wait for an operator. Their requests are repeated only if `destroyed_by` changes."""
    return [step for number in sorted(workflow.abandoned) if (step := workflow.steps[number]).child is not None]


def _all_incidents(workflow: Workflow) -> list[tuple[Step | None, StoredIncident]]:
    found: list[tuple[Step | None, StoredIncident]] = [(None, t) for t in workflow.header.incidents]
    found.extend((step, t) for step in workflow.steps_with_incidents() for t in step.incidents)
    return found
