"""What the header, the steps and their undos have in common."""

from __future__ import annotations

from amends.schemas._record import Record, replace

NOWHERE = -1
"""An unknown or unset offset. Also used for unset step and attempt numbers."""

STORED_TEXT_MAX = 500


class Row(Record, array_like=True, gc=False):
    """A record that is stored by field position.

    It holds only immutable values, so it cannot form a cycle and the garbage collector need not track it.
    """


class StoredIncident(Row):
    """An incident, as stored in a step or header."""

    kind: str
    version: int
    reason: str
    opened_offset: int
    opened_at_ms: int
    closed_at_ms: int | None = None
    closed_by: str = ""  # while it is open, the operator who acknowledged its page


Incidents = tuple[StoredIncident, ...]
"""The incidents of a step or a header, open or closed: the latest of each kind."""


def with_opened(
    incidents: Incidents, kind: str, reason: str, offset: int, at_ms: int, version_min: int = 1
) -> Incidents:
    """Return the incidents with a new one, which replaces any earlier one of its kind and has a higher version."""
    version = max([version_min, *(each.version + 1 for each in incidents if each.kind == kind)])
    kept = (each for each in incidents if each.kind != kind)
    return (*kept, StoredIncident(kind, version, reason, offset, at_ms))


def with_closed(incidents: Incidents, kind: str, at_ms: int, by: str) -> Incidents:
    """Return the incidents with the one of this kind closed, if it is open."""
    return tuple(
        replace(each, closed_at_ms=at_ms, closed_by=by) if each.kind == kind and each.closed_at_ms is None else each
        for each in incidents
    )


def truncate_text(text: str) -> str:
    """Truncate `text` for use in state, incidents and pages. Text from other components can be of any size."""
    return text if len(text) <= STORED_TEXT_MAX else text[: STORED_TEXT_MAX - 1] + "…"
