"""The sandbox's records, in the form in which the console's planners read them."""

from __future__ import annotations

from collections.abc import Collection, Sequence

from amends.console.views.read_model import WorkflowFilter
from amends.console.views.steps import LedgerEntry
from amends.schemas.commands import Incident, IncidentState, StatusRecord
from amends.testing._processor import Processor


class SandboxState:
    """A `StateView`. The sandbox keeps no dead letters, and every record of its ledger is readable."""

    def __init__(self, processor: Processor) -> None:
        self._processor = processor

    def incident(self, incident_id: str) -> Incident | None:
        return next((each for each in self._processor.incidents() if each.incident_id == incident_id), None)

    def open_incidents(self, workflow_id: str | None = None) -> list[Incident]:
        found = self._processor.incidents()
        return [each for each in found if each.state is IncidentState.OPEN and workflow_id in (None, each.workflow_id)]

    def status(self, workflow_id: str) -> StatusRecord | None:
        return self._processor.statuses().get(workflow_id)

    def names(self, kind: str) -> Sequence[str]:
        """Return no names, so that a test can stop a tool or an agent before its first call."""
        return ()

    def statuses(self, wanted: WorkflowFilter) -> Sequence[StatusRecord]:
        return list(self._processor.statuses().values())

    def dead_letter(self, dead_letter_id: str) -> None:
        return None

    def count_evicted(self, wanted: object) -> int | None:
        return None

    def find_later_calls(self, since_ms: int, own: object) -> None:
        return None

    def unread_offsets(self, workflow_id: str) -> Collection[int]:
        return ()

    def entries(self, key: str) -> Sequence[LedgerEntry]:
        return [LedgerEntry(each.offset, each.appended_at_ms, each.event) for each in self._processor.records(key)]

    def offsets(self, workflow_id: str) -> tuple[Sequence[int], int]:
        """Return none, because a replay in memory has nothing to gain from them."""
        return (), 0

    def prefetch(self, keys: Collection[str]) -> None:
        """Do nothing, because everything is in memory."""
