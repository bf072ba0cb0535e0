"""Says in a few words what became of a call, for someone who has to answer a customer. No I/O."""

from __future__ import annotations

from amends.console.views.money import Money
from amends.console.views.run_detail import CallSummary
from amends.schemas._record import Record

_OF_UNDO = {"undone": "undone", "nothing": "nothing to undo", "loss": "left in effect"}
_OF_CALL = {"present": "done and stays", "open": "in progress", "absent": "failed"}


class CallOutcome(Record):
    """A call in a search result."""

    tool: str
    outcome: str
    amount: Money | None
    records: tuple[str, ...]


def describe_outcome(call: CallSummary, waiting_state: str, *, has_incident: bool, is_running: bool) -> str:
    """Return what became of a call. `waiting_state` is the state of its outstanding undo, or "" if it has none."""
    if has_incident or waiting_state == "dead":
        return "waits for an operator"
    if waiting_state:
        return "being undone" + call.share
    if call.status != "absent" and call.undo_state in _OF_UNDO:
        return _OF_UNDO[call.undo_state] + call.share
    if call.status == "present" and is_running:
        return "done so far"
    return _OF_CALL.get(call.status, "unknown")
