"""The words for a rewind's state that the pages and the commands share, each with its colour on a page. No I/O."""

from __future__ import annotations

from collections.abc import Mapping

from amends.console.rewind.model import MemberStatus, Rewind, RewindStatus

MEMBERS: Mapping[str, tuple[str, str]] = {
    MemberStatus.UNDONE: ("Undone", "good"),
    MemberStatus.PARTLY_UNDONE: ("Partly undone", "warn"),
    MemberStatus.NEEDS_CHECK: ("Needs a check", "bad"),
    MemberStatus.STUCK: ("Needs an operator", "bad"),
    MemberStatus.ROLLING_BACK: ("Rolling back", "info"),
    MemberStatus.READY: ("Waiting", "plain"),
    MemberStatus.LEFT_OUT: ("Left out", "plain"),
    MemberStatus.SKIPPED: ("Skipped", "warn"),
}
_STATUSES: Mapping[RewindStatus, tuple[str, str]] = {
    RewindStatus.PREVIEW: ("Preview", "plain"),
    RewindStatus.NEEDS_SECOND: ("Needs a second person", "warn"),
    RewindStatus.RUNNING: ("Running", "info"),
    RewindStatus.PAUSED: ("Paused", "warn"),
    RewindStatus.STOPPED: ("Stopped", "plain"),
    RewindStatus.FINISHED: ("Finished", "good"),
}


def has_started(rewind: Rewind) -> bool:
    """Return whether the rewind has progress to show, and no longer a preview."""
    return rewind.started_at_ms > 0


def is_open(rewind: Rewind) -> bool:
    """Return whether a rewind is under way, or waits for an operator."""
    if rewind.is_interrupted:
        return not rewind.ended_at_ms  # an operator dismisses it by stopping it
    is_over = rewind.status in (RewindStatus.PREVIEW, RewindStatus.FINISHED, RewindStatus.STOPPED)
    return not is_over or bool(rewind.states.get(MemberStatus.STUCK))


def label_status(rewind: Rewind) -> tuple[str, str]:
    """Return a rewind's state. It is green only if no effect of its workflows remains."""
    if rewind.is_interrupted:
        return "Interrupted", "warn"
    is_held_up = rewind.status is RewindStatus.RUNNING and rewind.is_idle
    if is_held_up and rewind.states.get(MemberStatus.STUCK):
        return MEMBERS[MemberStatus.STUCK]
    if rewind.status is RewindStatus.STOPPED and not has_started(rewind):
        return "Cancelled", "plain"
    if rewind.status is RewindStatus.FINISHED:
        if rewind.states.get(MemberStatus.NEEDS_CHECK):
            return "Finished, needs a check", "bad"
        if rewind.remaining.calls or MemberStatus.PARTLY_UNDONE in rewind.states:
            return "Finished, effects remain", "warn"
    return _STATUSES[rewind.status]
