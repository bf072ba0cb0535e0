"""Describes each rollback, undo and incident in one line, and counts the unfinished work. No I/O.

A line has only names, ids and exception types. Arguments, results and error messages may contain secrets.
"""

from __future__ import annotations

from amends.console.views.read_model import LatestByKey
from amends.kafka.records import Record
from amends.schemas.commands import Incident, IncidentState, Phase, StatusRecord
from amends.schemas.facts import UndoEvent, UndoStatus
from amends.schemas.keys import incident_id_of
from amends.schemas.later_updates import read_warnings
from amends.schemas.serialization.codec import UnreadableRecord, decode
from amends.schemas.text import escape_line, format_count, shell_command
from amends.schemas.topics import Topics

_ROLLED_BACK = (Phase.TURNED, Phase.COMPENSATED, Phase.CLOSED_WITH_LOSS)
_OUTCOMES = {
    UndoStatus.UNDONE: "is undone",
    UndoStatus.NOTHING_TO_UNDO: "left nothing to undo",
    UndoStatus.FAILED: "was not undone by this attempt",
    UndoStatus.UNKNOWN: "may not be undone",
}


class Activity:
    """The workflows and incidents of one ledger."""

    def __init__(self, topics: Topics) -> None:
        self._topics = topics
        self._workflows = LatestByKey(StatusRecord)
        self._incidents = LatestByKey(Incident)

    def apply(self, record: Record) -> str:
        """Apply a ledger, workflow or incident record, and return its line, or "" if it reports nothing new."""
        key = (record.key or b"").decode(errors="replace")
        if record.topic == self._topics.workflows:
            status = self._workflows.get(key)
            self._workflows.apply_record(record)
            return escape_line(_describe_rollback(status, self._workflows.get(key)))
        if record.topic == self._topics.incidents:
            key = incident_id_of(key.encode()).decode()
            incident = self._incidents.get(key)
            self._incidents.apply_record(record)
            return escape_line(_describe_incident(incident, self._incidents.get(key)))
        try:
            event = decode(record.value, record)
        except UnreadableRecord:  # the processor opens an incident for it
            return ""
        return escape_line(_describe_undo(event)) if isinstance(event, UndoEvent) else ""

    def describe_pending(self) -> str:
        """Return a text such as "2 pending undos, 1 open incident", or "" if everything is finished."""
        workflows = self._workflows.rows()
        counts = {
            "pending undo": sum(each.open_undos for each in workflows),
            "open incident": sum(each.state is IncidentState.OPEN for each in self._incidents.rows()),
            "running workflow": sum(each.phase in (Phase.RUNNING, Phase.FINISHING) for each in workflows),
        }
        return ", ".join(format_count(count, noun) for noun, count in counts.items() if count)


def _last_rollback(status: StatusRecord | None) -> object:
    if status is None or not (status.turns or status.phase in _ROLLED_BACK):
        return None
    return status.workflow_offset, status.turns[-1:]


def _describe_rollback(before: StatusRecord | None, now: StatusRecord | None) -> str:
    if now is None or _last_rollback(now) in (None, _last_rollback(before)):
        return ""
    return f"rollback  {now.workflow_id}" + (f": to the savepoint {now.savepoint}" if now.savepoint else "")


def _describe_undo(event: UndoEvent) -> str:
    if event.status not in _OUTCOMES:
        return ""
    line = f"undo      {event.workflow_id}: {event.tool_name or event.step_id} {_OUTCOMES[event.status]}"
    result = event.evidence if event.error is None else event.error.message
    update, recount = read_warnings(result, event.attributes)
    if event.error is not None:
        line += f" ({event.error.type})"
    if update:
        line += ", but needs a check" if event.error is None else ". The restored part needs a check"
    see = "" if event.error is None else f"See: {shell_command('amends workflows show', event.workflow_id)}"
    return ". ".join(filter(None, [line, update, recount, see]))


def _describe_incident(before: Incident | None, now: Incident | None) -> str:
    if now is None or (before is not None and before.state is now.state):
        return ""
    subject = ": ".join(filter(None, (now.workflow_id, now.tool_name or now.lane, now.kind)))
    if now.state is IncidentState.CLOSED:
        return f"closed    {subject}"
    return f"incident  {subject}. See: amends incidents show {now.incident_id[:8]}"
