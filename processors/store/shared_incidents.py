"""The partition's latest record of each incident that all partitions report under one id (`SHARED_KINDS`).

The records are the state: an open `paused` incident is the pause. They have changelog keys of their own.
"""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import replace

from amends.processors.model.messages import StateRecord
from amends.processors.store.changelog import INCIDENT_PREFIX
from amends.schemas.attributes.incidents import ACKNOWLEDGED_BY
from amends.schemas.commands import Incident, IncidentState
from amends.schemas.rules.incident_decisions import BLOCKED_KIND, PAUSED_KIND
from amends.schemas.serialization.codec import decode_as, encode


class SharedIncidents:
    """Keeps the open incidents, and the closed ones of pauses and blocks, whose version orders later ones."""

    def __init__(self) -> None:
        self._latest: dict[str, Incident] = {}
        self._changed: dict[str, None] = {}
        self.unsent: list[Incident] = []
        """The records to publish. The caller drains this list."""

    def restore(self, key: bytes, value: bytes | None) -> None:
        """Load one changelog record."""
        if value is None:
            self._latest.pop(key.removeprefix(INCIDENT_PREFIX).decode(), None)
        else:
            incident = decode_as(Incident, value)
            self._latest[incident.incident_id] = incident

    def get(self, incident_id: str) -> Incident | None:
        return self._latest.get(incident_id)

    def list_open(self) -> list[Incident]:
        return [each for each in self._latest.values() if each.state is IncidentState.OPEN]

    def open_of_kind(self, kind: str) -> list[Incident]:
        return [each for each in self._latest.values() if each.kind == kind and each.state is IncidentState.OPEN]

    def put(self, incident: Incident) -> None:
        """Store and publish a record. An acknowledgement lasts as long as the incident stays open."""
        name = incident.incident_id
        is_open = incident.state is IncidentState.OPEN
        before = self._latest.pop(name, None)
        is_same = before is not None and is_open and before.opened_at_ms == incident.opened_at_ms
        if before is not None and is_same and (by := before.attributes.get(ACKNOWLEDGED_BY)):
            incident = replace(incident, attributes={**incident.attributes, ACKNOWLEDGED_BY: by})
        if is_open or incident.kind in (PAUSED_KIND, BLOCKED_KIND):
            self._latest[name] = incident
        self._changed[name] = None
        self.unsent.append(incident)

    def close(self, incident: Incident, summary: str, by: str, at_ms: int) -> None:
        """Publish an open incident as closed. The record keeps its `folded_to`, because a closed record wins a tie."""
        closed = IncidentState.CLOSED
        self.put(replace(incident, state=closed, summary=summary, detail=summary, closed_at_ms=at_ms, closed_by=by))

    def acknowledge(self, incident_id: str, by: str) -> None:
        """Note the first operator who acknowledges an open incident."""
        incident = self._latest.get(incident_id)
        if incident is not None and incident.state is IncidentState.OPEN and ACKNOWLEDGED_BY not in incident.attributes:
            self.put(replace(incident, attributes={**incident.attributes, ACKNOWLEDGED_BY: by}))

    def changes(self) -> Iterator[StateRecord]:
        """Yield the changelog records of the incidents that changed since the last call."""
        changed, self._changed = self._changed, {}
        for name in changed:
            incident = self._latest.get(name)
            yield INCIDENT_PREFIX + name.encode(), None if incident is None else encode(incident)
