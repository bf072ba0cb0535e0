"""Turns ledger and status records into lines for the demo's timeline, and tracks each workflow's state. No I/O."""

from __future__ import annotations

from dataclasses import dataclass, field

from amends.schemas.attributes.undos import REPORTED_DONE
from amends.schemas.commands import DeadLetter, Incident, IncidentState, Phase, StatusRecord
from amends.schemas.facts import (
    Decision,
    Resolution,
    StepEvent,
    StepStatus,
    Timeout,
    TimeoutKind,
    UndoEvent,
    UndoStatus,
    WorkflowEvent,
    WorkflowStatus,
)
from amends.schemas.serialization.codec import Record

CLOSED = frozenset({Phase.SUCCEEDED, Phase.COMPENSATED, Phase.CLOSED_WITH_LOSS})


@dataclass(frozen=True, slots=True)
class Line:
    """One line of the timeline: the actor, the workflow and what happened."""

    who: str
    workflow_id: str
    what: str


@dataclass(slots=True)
class Narrator:
    """Describes records as they arrive, and remembers the phases, incidents and dead letters seen so far."""

    statuses: dict[str, StatusRecord] = field(default_factory=dict)
    incidents: dict[str, Incident] = field(default_factory=dict)
    dead_letters: list[DeadLetter] = field(default_factory=list)
    step_tools: dict[str, str] = field(default_factory=dict)
    seen: set[object] = field(default_factory=set)

    def see(self, record: Record) -> Line | None:
        """Apply a record from any amends topic, and return a timeline line if the record deserves one."""
        match record:
            case StepEvent():
                self.step_tools[record.step_id] = record.tool_name
                return _of_step(record)
            case WorkflowEvent():
                return _of_workflow(record)
            case UndoEvent() if REPORTED_DONE not in record.attributes or record.status is not UndoStatus.STARTED:
                begun = record.status is UndoStatus.STARTED
                again = begun and self._again((record.step_id, record.generation, record.attempt))
                return _of_undo(record, self.step_tools.get(record.step_id, record.tool_name), again)
            case Resolution():
                return _of_resolution(record, self.step_tools.get(record.step_id or "", "a step"))
            case Timeout():
                proposed = (record.workflow_id, record.epoch, record.kind, record.attempt, record.undo_attempt)
                if self._again(proposed):
                    return None  # the processor repeats a timeout proposal until it is accepted
                return _of_timeout(record, self.step_tools.get(record.step_id or "", "a step"))
            case StatusRecord():
                return self._describe_status(record)
            case Incident():
                return self._incident(record)
            case DeadLetter():
                self.dead_letters.append(record)
                return Line(
                    "processor", record.workflow_id, f"gives up on undoing {record.tool_name} and writes a dead letter"
                )
            case _:
                return None

    def phase(self, workflow_id: str) -> Phase:
        """Return the last seen phase of a workflow."""
        status = self.statuses.get(workflow_id)
        return Phase.NONE if status is None else status.phase

    def settled(self, workflow_id: str) -> bool:
        """Return whether a workflow is closed or has an open incident."""
        return self.phase(workflow_id) in CLOSED or bool(self.open_incidents(workflow_id))

    def open_incidents(self, workflow_id: str) -> list[Incident]:
        """Return a workflow's open incidents."""
        return [
            found
            for found in self.incidents.values()
            if found.workflow_id == workflow_id and found.state is IncidentState.OPEN
        ]

    def _again(self, what: object) -> bool:
        """Remember `what`, and return whether it had been seen before."""
        known = what in self.seen
        self.seen.add(what)
        return known

    def _describe_status(self, status: StatusRecord) -> Line | None:
        before = self.statuses.get(status.workflow_id)
        if before is not None and before.folded_to > status.folded_to:
            return None
        self.statuses[status.workflow_id] = status
        if before is not None and before.phase is status.phase:
            return None
        text = {
            Phase.RUNNING: "registers the workflow",
            Phase.TURNED: "starts the rollback",
            Phase.FINISHING: "waits for unresolved calls",
            Phase.SUCCEEDED: "closes the workflow: SUCCEEDED",
            Phase.COMPENSATED: "closes the workflow: COMPENSATED, everything is undone",
            Phase.CLOSED_WITH_LOSS: "closes the workflow: CLOSED_WITH_LOSS",
        }
        return Line("processor", status.workflow_id, text[status.phase]) if status.phase in text else None

    def _incident(self, incident: Incident) -> Line | None:
        known = self.incidents.get(incident.incident_id)
        self.incidents[incident.incident_id] = incident
        if known is not None and known.state is incident.state:
            return None
        verb = "opens an incident" if incident.state is IncidentState.OPEN else "closes the incident"
        return Line("processor", incident.workflow_id, f"{verb}: {incident.summary}")


def _of_step(event: StepEvent) -> Line | None:
    who = str(event.writer.value)
    match event.status:
        case StepStatus.STARTED:
            return Line(who, event.workflow_id, f"calls {event.tool_name} (recorded in the ledger first)")
        case StepStatus.SUCCEEDED:
            return Line(who, event.workflow_id, f"{event.tool_name} succeeded")
        case StepStatus.FAILED:
            return Line(who, event.workflow_id, f"{event.tool_name} failed with no effect")
        case StepStatus.UNKNOWN:
            return Line(who, event.workflow_id, f"{event.tool_name}: outcome unknown")
        case _:
            return None


def _of_workflow(event: WorkflowEvent) -> Line | None:
    match event.status:
        case WorkflowStatus.STARTED:
            return Line("agent", event.workflow_id, "starts the workflow")
        case WorkflowStatus.SUCCEEDED:
            return Line("agent", event.workflow_id, "reports success")
        case WorkflowStatus.FAILED:
            return Line("agent", event.workflow_id, "reports failure")
        case WorkflowStatus.ROLLBACK_REQUESTED:
            return Line(str(event.writer.value), event.workflow_id, "requests a rollback")
        case _:
            return None


def _of_undo(event: UndoEvent, tool: str, again: bool) -> Line | None:
    if again:
        # A compensator that finds another's STARTED for the same attempt before its own does not run the undo.
        return Line("compensator", event.workflow_id, f"skips an undo of {tool} that another compensator has started")
    attempt = f", attempt {event.attempt + 1}" if event.attempt else ""
    text = {
        UndoStatus.STARTED: f"starts to undo {tool}{attempt}",
        UndoStatus.UNDONE: f"{tool} is undone{' (verified)' if event.verified else ''}{_because(event.evidence)}",
        UndoStatus.NOTHING_TO_UNDO: f"{tool}: nothing to undo",
        UndoStatus.FAILED: f"undo of {tool} failed{_because(event.error.message if event.error else '')}",
        UndoStatus.UNKNOWN: f"undo of {tool}: outcome unknown{_because(event.error.message if event.error else '')}",
        UndoStatus.RELEASED: f"releases the undo of {tool} without running it",
        UndoStatus.DEFERRED: f"defers the undo of {tool}",
    }
    return Line("compensator", event.workflow_id, text[event.status])


def _of_resolution(event: Resolution, tool: str) -> Line | None:
    text = {
        Decision.PRESENT: f"checked with the service: {tool} took effect{_because(event.evidence)}",
        Decision.ABSENT: f"checked with the service: {tool} had no effect{_because(event.evidence)}",
        Decision.UNKNOWN: f"checked with the service: the outcome of {tool} is still unknown",
    }
    return Line(str(event.writer.value), event.workflow_id, text.get(event.decision, f"decides {event.decision.value}"))


def _of_timeout(event: Timeout, tool: str) -> Line | None:
    text = {
        TimeoutKind.HEARTBEAT: "the agent's heartbeat lease has expired",
        TimeoutKind.DEADLINE: "the workflow has missed its deadline",
        TimeoutKind.STEP: f"the lease of {tool} has expired without a result",
        TimeoutKind.UNDO: f"the lease of the undo of {tool} has expired without a result",
        TimeoutKind.WINDOW: f"the undo window of {tool} is closing",
        TimeoutKind.RECONCILIATION: f"has no probe or re-send left to try for {tool}",
    }
    return Line("processor", event.workflow_id, text[event.kind])


def _because(why: str) -> str:
    return f": {why[:100]}" if why else ""
