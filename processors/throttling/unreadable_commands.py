"""Turn compensators' reports of unreadable commands into one incident per lane.

The processor repeats commands, so the incident closes once a compensator has acted for each workflow that the records
named. A record that names no waiting workflow keeps it open until an operator redrives the lane.
"""

from __future__ import annotations

from dataclasses import replace

from amends.processors.model.state.base import truncate_text
from amends.processors.output.summaries import what_to_do
from amends.processors.store.shared_incidents import SharedIncidents
from amends.schemas.attributes.lanes import COMMAND_KEY, KEYS, KEYS_JSON
from amends.schemas.commands import Incident, IncidentState
from amends.schemas.facts import Resolution
from amends.schemas.keys import incident_id
from amends.schemas.rules.incident_decisions import UNREADABLE_COMMAND
from amends.schemas.text import escape_line

KEYS_MAX = 64


class UnreadableCommands:
    """The `unreadable_command` incidents of one partition."""

    def __init__(self, partition: int, incidents: SharedIncidents) -> None:
        self._partition = partition
        self._incidents = incidents
        self._keys: dict[str, list[str]] = {}

    def restored(self) -> None:
        for incident in self._incidents.open_of_kind(UNREADABLE_COMMAND):
            self._keys[incident.lane] = KEYS_JSON.decode(incident.attributes[KEYS])

    def reported(self, lane: str, event: Resolution, offset: int, at_ms: int) -> None:
        """Open the lane's incident, or add the record's key to it."""
        keys = self._keys.setdefault(lane, [])
        key = truncate_text(event.attributes.get(COMMAND_KEY, ""))
        if key not in keys and len(keys) >= KEYS_MAX:
            key = ""
        if key in keys:
            return
        keys.append(key)
        incident = self._incident(lane) or Incident(
            incident_id=incident_id("", -1, UNREADABLE_COMMAND, lane),
            kind=UNREADABLE_COMMAND,
            state=IncidentState.OPEN,
            version=1,
            summary=f"a compensator of lane {lane} could not read a command",
            detail=f"{escape_line(truncate_text(event.by))} dead-lettered a record of lane {lane} without running it: "
            f"{escape_line(truncate_text(event.reason))}.\n"
            f"To do: {what_to_do(UNREADABLE_COMMAND)} To find the dead letter:\n"
            f"amends dead-letters list --lane {lane}",
            lane=lane,
            partition=self._partition,
            folded_to=offset,
            opened_at_ms=at_ms,
        )
        self._incidents.put(replace(incident, attributes={KEYS: KEYS_JSON.encode(keys)}))

    def served(self, lane: str, workflow_id: str, at_ms: int) -> None:
        """Note that a compensator has acted on a command of this workflow."""
        keys = self._keys.get(lane)
        if keys is None or workflow_id not in keys or (incident := self._incident(lane)) is None:
            return
        keys.remove(workflow_id)
        if keys:
            self._incidents.put(replace(incident, attributes={KEYS: KEYS_JSON.encode(keys)}))
        else:
            self.close(lane, "the processor", at_ms)

    def close(self, lane: str, by: str, at_ms: int) -> None:
        """Close the lane's incident, if it is open."""
        self._keys.pop(lane, None)
        if (incident := self._incident(lane)) is not None:
            summary = f"the unreadable commands of lane {lane} have been replaced"
            without_keys = {name: value for name, value in incident.attributes.items() if name != KEYS}
            self._incidents.close(replace(incident, attributes=without_keys), summary, by, at_ms)

    def _incident(self, lane: str) -> Incident | None:
        return self._incidents.get(incident_id("", -1, UNREADABLE_COMMAND, lane))
