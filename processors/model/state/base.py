"""What the header, the steps and their undos have in common."""

from __future__ import annotations

from amends.schemas._record import Record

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


def truncate_text(text: str) -> str:
    """Truncate `text` for use in state, incidents and pages. Text from other components can be of any size."""
    return text if len(text) <= STORED_TEXT_MAX else text[: STORED_TEXT_MAX - 1] + "…"
