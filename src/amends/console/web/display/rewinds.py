"""The words and colours of a rewind's pages."""

from __future__ import annotations

from amends.console.rewind.labels import MEMBERS as MEMBERS
from amends.console.rewind.labels import has_started as has_started
from amends.console.rewind.labels import label_status as label_status
from amends.console.rewind.model import (
    CANNOT_UNDO,
    ENDED,
    FATE_TEXTS,
    GONE,
    Fate,
    Member,
    MemberStatus,
    Rewind,
    RewindStatus,
    Selection,
)
from amends.console.views.times import format_timestamp
from amends.console.web.display.text import capitalize, shorten
from amends.console.web.display.times import format_count
from amends.console.web.display.words import Label


def count_ended(rewind: Rewind) -> int:
    """Return the number of workflows whose rollback has ended."""
    return sum(rewind.states.get(status, 0) for status in ENDED)


def label_member(rewind: Rewind, status: MemberStatus, member: Member | None = None) -> Label:
    """Return a member's state. One that has not begun waits only while the rewind can still reach it."""
    if (
        status == MemberStatus.PARTLY_UNDONE
        and member
        and member.results
        and not any(r.fate in GONE for r in member.results)
    ):
        return "Nothing undone", "warn"
    if status == MemberStatus.READY and rewind.status is RewindStatus.STOPPED:
        return "Not rewound", "plain"
    if status == MemberStatus.READY and not has_started(rewind):
        return "Included", "info"
    return MEMBERS[status]


def label_fate(fate: Fate) -> Label:
    """Return what has become, or will become, of a call's effect."""
    tone = "good" if fate in GONE else "warn" if fate in CANNOT_UNDO else "plain"
    return ("Kept by an operator", "warn") if fate is Fate.LOST else (capitalize(FATE_TEXTS[fate]), tone)


def describe_selection(rewind: Rewind) -> str:
    """Describe the conditions other than the period, such as "Agent billing · release v42"."""
    names = ("agent", "release", "tenant", "tool")
    parts = [f"{name} {shorten(value, 60)}" for name in names if (value := getattr(rewind.selection, name))]
    if rewind.ids_count:
        parts.append(format_count(rewind.ids_count, "listed id"))
    if rewind.is_interrupted and rewind.selection.since_ms is None:
        parts.append("selection not fully recorded")
    return capitalize(" · ".join(parts) or "all agents")


def describe_period(selection: Selection) -> str:
    """Describe the period, such as "started from 2026-11-27 16:00 UTC", or return "" if there is none."""
    ends = {"from": selection.since_ms, "before": selection.before_ms}
    parts = [
        f"{word} {format_timestamp(max(at, 1))[:19].removesuffix(':00')}" for word, at in ends.items() if at is not None
    ]
    return f"started {' and '.join(parts)} UTC" if parts else ""
