"""The state that planning reads, which both Kafka and the console's database provide."""

from __future__ import annotations

from collections.abc import Collection, Iterable, Sequence
from dataclasses import dataclass, field
from typing import Protocol

from amends.console.decisions.planning.history import RunHistory, replay_run
from amends.console.decisions.planning.plan import NotFound
from amends.console.views.read_model import DeadLetterRow, WorkflowFilter
from amends.console.views.replay import is_heartbeat_timeout
from amends.console.views.steps import LedgerEntry
from amends.schemas.commands import Incident, StatusRecord
from amends.schemas.facts import UNKNOWN_OFFSET


class StateView(Protocol):
    """The published state and the ledger."""

    def incident(self, incident_id: str) -> Incident | None:
        """Return an incident, open or closed, by its whole id."""

    def open_incidents(self, workflow_id: str | None = None) -> Sequence[Incident]:
        """Return the open incidents of one workflow, or all of them."""

    def status(self, workflow_id: str) -> StatusRecord | None:
        """Return a workflow's latest status record."""

    def statuses(self, wanted: WorkflowFilter) -> Sequence[StatusRecord]:
        """Return the status records that match, and possibly others."""

    def names(self, kind: str) -> Iterable[str]:
        """Return the names of the "tool", "lane" or "agent" kind that amends has seen, possibly with repeats."""

    def dead_letter(self, dead_letter_id: str) -> DeadLetterRow | None:
        """Return the dead letter at LANE:PARTITION:OFFSET."""

    def unread_offsets(self, workflow_id: str) -> Collection[int]:
        """Return the offsets of a workflow's ledger records that the processor has dead-lettered."""

    def entries(self, key: str) -> Sequence[LedgerEntry]:
        """Return the ledger records with a key, from one partition, without forged decisions."""

    def offsets(self, workflow_id: str) -> tuple[Sequence[int], int]:
        """Return the offsets of all records of a workflow id before some offset, and that offset. It may be 0."""

    def prefetch(self, keys: Collection[str]) -> None:
        """Announce calls of `entries`, so that a partition is read once for all of them."""


@dataclass(frozen=True, slots=True)
class Context:
    """Who acts, when, and on what state. It replays each run only once, so use it for one operation."""

    state: StateView
    by: str
    now_ms: int
    _histories: dict[tuple[str, int], RunHistory] = field(default_factory=dict)

    def history(self, key: str, started_offset: int = UNKNOWN_OFFSET) -> RunHistory:
        """Return the history of a workflow run, or of a ledger key that belongs to no workflow."""
        if (key, started_offset) not in self._histories:
            self._histories.clear()  # a bulk action visits thousands of runs, one after the other
            entries = self.state.entries(key)
            status = self.state.status(key) if any(map(is_heartbeat_timeout, entries)) else None
            self._histories[key, started_offset] = replay_run(key, started_offset, entries, status)
        return self._histories[key, started_offset]

    def find_incident(self, incident_id: str) -> Incident:
        """Return the incident with this whole id. Raises NotFound."""
        incident = self.state.incident(incident_id)
        if incident is None:
            raise NotFound(f"there is no incident {incident_id[:100]!r}")
        return incident

    def history_of(self, incident: Incident) -> RunHistory:
        """Return the history of an incident's run."""
        if not incident.workflow_id:
            return RunHistory((), ())
        return self.history(incident.workflow_id, incident.workflow_offset).about(incident)
