"""The sentences that tell an operator what a rewind is doing, and what to do next. No I/O."""

from __future__ import annotations

from dataclasses import replace

from amends.console.rewind.model import (
    MemberStatus,
    Rewind,
    RewindStatus,
)
from amends.console.rewind.progress import IN_PROGRESS, count_begun
from amends.schemas.text import format_count


def with_message(rewind: Rewind) -> Rewind:
    """Return the rewind with the sentences that say what is happening and what to do next."""
    why = "a check, because someone else may have used the same resource."
    check = _count(rewind.states.get(MemberStatus.NEEDS_CHECK, 0), "workflow needs", "workflows need", why)
    risk = "a counter that another writer may have set to an absolute value. The CSV report says where."
    recount = _count(rewind.recounted, "rollback has restored", "rollbacks have restored", risk)
    return replace(rewind, message=" ".join(filter(None, [*_describe(rewind), check, recount])))


def _describe(rewind: Rewind) -> list[str]:
    rolling, stuck, ready = (rewind.states.get(each.value, 0) for each in (*IN_PROGRESS, MemberStatus.READY))
    in_flight = _count(rolling, "rollback is", "rollbacks are", "still going on.")
    needs = _count(stuck, "workflow needs", "workflows need", "an operator: decide the incidents.")
    not_begun = _count(ready, "workflow has", "workflows have", "not been rolled back.")
    match rewind.status:
        case RewindStatus.PREVIEW if not rewind.states:
            return ["No workflow matches this selection. Check the spelling of the names, and the period."]
        case RewindStatus.PREVIEW if not rewind.count:
            return ["There is nothing to rewind: every workflow that matches is skipped or left out."]
        case RewindStatus.PREVIEW:
            return ["This is a preview. Nothing has been undone."]
        case RewindStatus.NEEDS_SECOND:
            rest = "The successful workflows wait" if count_begun(rewind) else "Nothing is undone"
            return [f"{rewind.started_by} has started it. {rest} until a second operator confirms it."]
        case RewindStatus.RUNNING:
            waiting = _count(rewind.blocked, "older workflow waits", "older workflows wait", "for a stuck rollback.")
            return ["" if rewind.is_idle else "It is running.", needs, waiting]
        case RewindStatus.PAUSED:
            return [rewind.pause_reason or f"{rewind.changed_by} has paused it.", in_flight, needs, not_begun]
        case RewindStatus.STOPPED:
            return [f"{rewind.changed_by} has stopped it.", in_flight, needs, not_begun]
        case RewindStatus.FINISHED:
            remains = _count(rewind.remaining.calls, "call remains", "calls remain", "in effect.")
            return [f"It has finished, and has undone {format_count(rewind.undone.calls, 'call')}.", remains]


def _count(count: int, singular: str, plural: str, rest: str) -> str:
    return f"{format_count(count, singular, plural)} {rest}" if count else ""
