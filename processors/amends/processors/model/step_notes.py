"""Notes on a step. Each is stored as a draft incident, which is never published and needs no new state layout."""

from __future__ import annotations

from collections.abc import Mapping

from amends.processors.model.state import DRAFT, Step, StoredIncident, replace
from amends.schemas.rules.amounts import AMOUNT, CURRENCY, money_attributes, money_of

UNDONE_ALONE = "note_undone_alone"
"""The call was abandoned, which marks it for compensation."""
LEFT_IN_PLACE = "note_left_in_place"
"""The call was abandoned, but cannot be undone on its own. The note's text says why."""
OUTCOME_WANTED = "note_outcome_wanted"
"""The agent has asked whether the call took effect."""
PROBE_AT_ONCE = "note_probe_at_once"
"""The agent has asked for a probe before the visibility delay, which has not answered yet."""
PROBE_REFUSED = "note_probe_refused"
"""A restricted compensator refused to send the probe. The note's text says why."""
AT_STAKE = "note_amount"
"""The call's amount and currency, separated by a space."""


def find_note(step: Step, kind: str) -> str | None:
    """Return the text of the step's note of this kind, or None if it has none."""
    return next((note.reason for note in step.incidents if note.kind == kind), None)


def has_note(step: Step, kind: str) -> bool:
    return bool(step.incidents) and find_note(step, kind) is not None


def with_note(step: Step, kind: str, offset: int, at_ms: int, text: str = "") -> Step:
    if has_note(step, kind):
        return step
    return replace(step, incidents=(*step.incidents, StoredIncident(kind, DRAFT, text, offset, 0, at_ms)))


def with_amount(step: Step, attributes: Mapping[str, str], offset: int, at_ms: int) -> Step:
    """Return the step with the amount in an event's attributes, if that is valid."""
    text = " ".join(money_attributes(money_of(attributes)).values())
    if not text or find_note(step, AT_STAKE) == text:
        return step
    return with_note(without_note(step, AT_STAKE), AT_STAKE, offset, at_ms, text)


def amount_attributes(step: Step | None) -> dict[str, str]:
    """Return the attributes that give a step's amount, if it has one."""
    amount, _, currency = ("" if step is None else find_note(step, AT_STAKE) or "").partition(" ")
    return money_attributes(money_of({AMOUNT: amount, CURRENCY: currency}))


def without_note(step: Step, kind: str) -> Step:
    if not has_note(step, kind):
        return step
    return replace(step, incidents=tuple(note for note in step.incidents if note.kind != kind))
