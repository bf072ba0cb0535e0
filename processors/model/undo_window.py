"""The undo window: how long after its STARTED a step can be undone (`UndoTerms.window_ms`).

A step whose window has closed becomes an incident, like an irreversible one. A warning incident opens first, if the
undo is still waiting when a quarter of the window remains. Both are triggered by Timeouts in the ledger.
"""

from __future__ import annotations

from bisect import bisect_left, bisect_right, insort

from msgspec import Struct, field

from amends.processors.model.state.base import StoredIncident
from amends.processors.model.state.step import Step
from amends.processors.model.state.undo import CLOSED_UNDO, UNDO_DEAD, UNDO_OPEN
from amends.processors.model.step_queries import find_open_incident
from amends.schemas.contract import Contract

CLOSING = "window_closing"
CLOSED = "window_closed"
_WARNED_PART = 4


def closes_at_ms(step: Step, contract: Contract | None) -> int | None:
    """Return when the window closes, or None if there is no window or an operator has overridden it."""
    if contract is None or contract.undo is None or contract.undo.window_ms is None:
        return None
    if step.undo is not None and step.undo.decision.late:
        return None
    return step.first_at_ms + contract.undo.window_ms


def is_closed(step: Step, contract: Contract | None, at_ms: int) -> bool:
    closed_ms = closes_at_ms(step, contract)
    return closed_ms is not None and at_ms >= closed_ms


def warning(step: Step) -> StoredIncident | None:
    """Return the open incident that warns that the window is about to close, if any."""
    return find_open_incident(step.incidents, CLOSING)


def warned_at_ms(step: Step, contract: Contract | None) -> int | None:
    """Return when the warning is due, or None if no window applies."""
    closed_ms = closes_at_ms(step, contract)
    if closed_ms is None or contract is None or contract.undo is None or contract.undo.window_ms is None:
        return None
    return closed_ms - contract.undo.window_ms // _WARNED_PART


def next_at_ms(step: Step, contract: Contract | None) -> int | None:
    """Return when the next window Timeout of an outstanding step is due, or None if none is.

    There is none while the undo is open or abandoned. Before the undo is due there is only the warning, because
    reconciliation decides what happens to the step.
    """
    undo = step.undo
    if undo is not None and undo.state in (UNDO_OPEN, UNDO_DEAD):
        return None
    if warning(step) is None:
        return warned_at_ms(step, contract)
    awaits_reconciliation = undo is None or undo.state in CLOSED_UNDO
    return None if awaits_reconciliation else closes_at_ms(step, contract)


def armed_offset(step: Step) -> int:
    """Return the offset of the event that arms the next window timer: first the STARTED, then the warning."""
    warned = warning(step)
    return step.first_offset if warned is None else warned.opened_offset


class Timetable(Struct, gc=False):
    """Step numbers sorted by due time, with at most one entry per step."""

    entries: list[tuple[int, int]] = field(default_factory=list)  # (at_ms, number)
    _at_ms: dict[int, int] = field(default_factory=dict)

    def has(self, number: int) -> bool:
        return number in self._at_ms

    def set(self, number: int, at_ms: int | None) -> None:
        before = self._at_ms.get(number)
        if before == at_ms:
            return
        if before is not None:
            del self.entries[bisect_left(self.entries, (before, number))]
            del self._at_ms[number]
        if at_ms is not None:
            insort(self.entries, (at_ms, number))
            self._at_ms[number] = at_ms

    def upcoming(self, now_ms: int) -> list[tuple[int, int]]:
        """Return the entries that are due, and the next one."""
        return self.entries[: bisect_right(self.entries, (now_ms + 1, -1)) + 1]
