"""The action service's reads, from the console's database."""

from __future__ import annotations

from collections.abc import Collection, Sequence

from amends.console.actions.interfaces import DECIDING_PARTITION
from amends.console.actions.kafka_state import original_offsets
from amends.console.store import DeadLetterQuery, Store
from amends.console.views.read_model import DeadLetterRow, IncidentFilter, WorkflowFilter
from amends.console.views.steps import LedgerEntry
from amends.kafka.errors import ReadTimedOut
from amends.schemas.commands import Incident, Phase, StatusRecord
from amends.schemas.keys import BREAKER_RESET_PREFIX

CATCH_UP_S = 15


class StoredState:
    """Adapts the store. Everything is indexed, so nothing needs to be fetched in advance."""

    def __init__(self, store: Store) -> None:
        self._store = store

    def refresh(self) -> None:
        if not self._store.catch_up(timeout_s=CATCH_UP_S):
            why = self._store.freshness().error or "it is still reading the topics"
            raise ReadTimedOut(f"the console cannot get the latest state from Kafka ({why})")

    def poll(self) -> None:
        """Do nothing, because the follower keeps the store up to date."""

    def incident(self, incident_id: str) -> Incident | None:
        found = (
            self._store.incident_records(IncidentFilter(closed_too=True, id_prefix=incident_id)) if incident_id else []
        )
        return next((incident for incident in found if incident.incident_id == incident_id), None)

    def open_incidents(self, workflow_id: str | None = None) -> Sequence[Incident]:
        return self._store.incident_records(IncidentFilter(workflow=workflow_id))

    def status(self, workflow_id: str) -> StatusRecord | None:
        return self._store.status(workflow_id)

    def statuses(self, wanted: WorkflowFilter) -> Sequence[StatusRecord]:
        """Also return the workflows that are rolling back, which undo their own children."""
        filters = (wanted, WorkflowFilter(phases=frozenset({Phase.TURNED})))
        return list(
            {row.workflow_id: row for f in filters for row in self._store.statuses(f, limit=None).rows}.values()
        )

    def names(self, kind: str) -> Sequence[str]:
        return self._store.names(kind)

    def dead_letter(self, dead_letter_id: str) -> DeadLetterRow | None:
        return self._store.dead_letter(dead_letter_id)

    def unread_offsets(self, workflow_id: str) -> Collection[int]:
        return original_offsets(
            self._store.dead_letters(DeadLetterQuery("ledger", workflow=workflow_id), limit=1_000).rows
        )

    def entries(self, key: str) -> Sequence[LedgerEntry]:
        if key.encode().startswith(BREAKER_RESET_PREFIX):
            return self._store.control_entries(key.encode(), DECIDING_PARTITION)
        return self._store.ledger_entries(key)

    def offsets(self, workflow_id: str) -> tuple[Sequence[int], int]:
        found = self._store.ledger_offsets(workflow_id)
        return ((), 0) if found is None else (found.offsets, found.complete_to)

    def prefetch(self, keys: Collection[str]) -> None:
        """Do nothing."""
