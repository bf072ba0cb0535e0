"""Reads the details that releases up to 0.5.0 recorded only in a decision's note or warning. No I/O.

Those releases wrote an entry as prose, and this one needs separate fields. A migration could not convert all such
entries, because they also arrive from the audit topic. The phrases here are copies of what those releases wrote, so
they never change.
"""

from __future__ import annotations

from msgspec.structs import replace

from amends.console.decisions.planning.retry_risk import HELD_BACK, UNDONE_TWICE
from amends.console.store.audit.entries import DecisionEntry, summarize_risk
from amends.console.views.decision_outcomes import UNVERIFIED

_RISK_PHRASES = {HELD_BACK: "held this undo back", UNDONE_TWICE: "undo the call twice"}
_WAITS_FOR_ATTEMPT = "it waits for the running attempt of the undo, whose success would take precedence"
_CANNOT_TELL = ", and the console cannot tell whether the processor ignored it"
_OPERATOR_PREFIXES = ("started by", "confirmed by", "confirms the decision of")
_NOTE_PARTS = "'; ' || note || ';'"

OLDER_NOTE_NAMES_OPERATOR = (
    f"NOT has_facts AND {_NOTE_PARTS} != "
    f"replace(replace({_NOTE_PARTS}, '; confirmed by ' || ? || ';', ''), '; started by ' || ? || ';', '')"
)
"""The SQL condition that stands in for `confirmed_by` and `started_by`. Both parameters are the operator's name."""


def parse_risk_kinds(warning: str) -> list[str]:
    """Return the kinds of risk that a warning or its summary names."""
    return [kind for kind, phrase in _RISK_PHRASES.items() if phrase in warning]


def with_older_facts(entry: DecisionEntry) -> DecisionEntry:
    """Fill in the fields that an older entry lacks, except for its operators, which only queries need."""
    if entry.has_facts:
        return entry
    return replace(
        entry,
        risk_summary=summarize_risk(entry.action, entry.accepted_risk, parse_risk_kinds(entry.accepted_risk)),
        was_deferred=entry.note == _WAITS_FOR_ATTEMPT,
        lasting_note=_parse_lasting_note(entry),
    )


def _parse_lasting_note(entry: DecisionEntry) -> str:
    if entry.outcome == UNVERIFIED:
        return entry.note.removesuffix(_CANNOT_TELL)
    return "; ".join(part for part in entry.note.split("; ") if part.startswith(_OPERATOR_PREFIXES))
