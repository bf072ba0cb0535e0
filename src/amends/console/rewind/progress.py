"""Decides which members of a rewind may begin, and works out how far each has got. No I/O.

Workflows that wrote the same resource or table are rolled back one after the other, the last writer first. Others run
in parallel, within the tools' rate limits. If a rollback needs an operator, the older workflows that share its
resources wait. Irreversible calls hold up no other workflow.

An undo that compares stops at another writer's change with `changed_since`, even one that reverts the newer workflow.
An undo that sends its call's recorded ETag opens an incident after a newer undo, so compare values instead.

A restarted console, or another replica, goes on. The rewind pauses instead if no console ran for an hour, or if the
operator's token was revoked.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Sequence
from dataclasses import dataclass, replace

from amends.console.rewind.model import (
    ELSEWHERE,
    ENDED,
    Member,
    MemberStatus,
    Receipt,
    Rewind,
    RewindStatus,
    SkipCause,
    is_included,
)
from amends.console.rewind.preview import list_skipped, take_fingerprint
from amends.console.views.effects.footprint import RunTree, has_no_undo_left, list_unsettled, sum_calls
from amends.console.views.effects.impact import FATE_TEXTS, GONE, Fate, add_totals, group_by_tool, total_with_fate
from amends.processors.model.undo_window import CLOSING
from amends.processors.transitions.parent_side import CHILD_WAITS
from amends.schemas.rules.incident_kinds import find_kind
from amends.schemas.text import format_count

INCIDENTS_MAX = 5
_RECOUNTS_MAX = 5
_RECEIPTS_MAX = 1_000
IN_PROGRESS = (MemberStatus.ROLLING_BACK, MemberStatus.STUCK)
BEGUN = (*IN_PROGRESS, *ENDED)
_REMAINING = frozenset(Fate) - GONE

OpenIncident = tuple[str, str, bool]
"""Its id, its kind, and whether it concerns a step."""


def is_followed(member: Member) -> bool:
    """Return whether the rewind waits for the end of a member's rollback."""
    return member.status in IN_PROGRESS or (member.cause is SkipCause.ROLLING_BACK and not member.is_cleared)


def count_begun(rewind: Rewind) -> int:
    return sum(rewind.states.get(status.value, 0) for status in BEGUN)


def begin_member(member: Member, tree: RunTree | None, *, is_urgent: bool = False) -> Member:
    """Return a member whose turn has come: about to be rolled back, or skipped if it is not what the preview showed."""
    begun = replace(member, status=MemberStatus.ROLLING_BACK, note="")
    if tree is not None and next(iter(tree.values())).is_rolled_back:
        return replace(begun, note=ELSEWHERE, is_written=True, is_elsewhere=True)
    if is_urgent:
        return begun
    if tree is None:
        return skip_changed(member, "Its start has expired from the ledger since the preview.")
    if take_fingerprint(tree) != member.fingerprint or any(each.is_running for each in tree.values()):
        return skip_changed(member, "Its calls have changed since the preview.")
    return begun


def skip_changed(member: Member, why: str) -> Member:
    note = f"{why} It was not rolled back. Preview it again."
    return replace(member, status=MemberStatus.SKIPPED, cause=SkipCause.CHANGED, note=note)


def has_just_ended(member: Member, tree: RunTree) -> bool:
    """Return whether a member's last undo has ended since it was last observed."""
    return member.status in IN_PROGRESS and not member.is_cleared and has_no_undo_left(tree)


def observe_member(member: Member, tree: RunTree | None, incidents: Sequence[OpenIncident], now_ms: int) -> Member:
    """Return a followed member as the read model has it now."""
    if tree is None:
        note = "It has expired from the ledger, so the result of its rollback is not known."
        status = member.status if member.cause else MemberStatus.PARTLY_UNDONE
        return replace(member, status=status, note=note, incidents=(), is_cleared=True)
    root = next(iter(tree.values()))
    calls = list_unsettled(tree, member.settled)
    incidents = sorted((each for each in incidents if each[1] != CLOSING), key=lambda each: each[1] == CHILD_WAITS)
    is_stuck = root.needs_operator or any(not root.is_rolled_back or not of_step for _, _, of_step in incidents)
    is_stuck &= not root.has_finished_rollback
    shown = tuple(name for name, _, _ in incidents[:INCIDENTS_MAX]) if is_stuck else ()
    member = replace(member, incidents=shown, is_cleared=has_no_undo_left(tree))
    if member.cause is not None:
        return member
    results = sum_calls(calls, now_ms)
    remaining = ", ".join(f"{each.tool} ({FATE_TEXTS[each.fate]})" for each in results if each.fate not in GONE)
    status = MemberStatus.ROLLING_BACK
    note = ""
    if root.has_finished_rollback:
        status = MemberStatus.PARTLY_UNDONE if remaining else MemberStatus.UNDONE
        note = f"Its rollback has ended. These calls remain in effect: {remaining}." if remaining else ""
        if any(not each.is_rolled_back for each in tree.values()):
            note += " A child was not rolled back, for example because other callers share it."
    elif is_stuck:
        titles = dict.fromkeys(f"{find_kind(kind).title}." for _, kind, _ in incidents)
        status = MemberStatus.STUCK
        note = " ".join(["Its rollback needs an operator.", *titles])
    if member.conflict:
        status = MemberStatus.NEEDS_CHECK if status in ENDED else status
        note = f"{member.conflict} {note}"
    if recounts := [f"{call.recount}." for call in calls if call.recount]:
        note = " ".join([note.strip(), *list(dict.fromkeys(recounts))[:_RECOUNTS_MAX]])
    note = f"{ELSEWHERE} {note.strip()}" if member.is_elsewhere else note
    is_written = member.is_written or root.is_rolled_back
    residues = tuple(dict.fromkeys((call.tool, call.residue) for call in calls if call.residue))
    receipts = [
        Receipt(
            call.tool, call.fate_at(now_ms), call.amount[1] if call.amount else "", call.external_ids, call.is_manual
        )
        for call in calls
        if call.external_ids or call.is_manual
    ]
    member = replace(
        member,
        receipts=tuple(receipts[:_RECEIPTS_MAX]),
        results=() if member.is_covered else results,
        residues=residues,
        has_recount=bool(recounts),
    )
    return replace(member, status=status, note=note.strip(), is_written=is_written)


@dataclass(frozen=True, slots=True)
class Turns:
    """What follows for the members that have not begun."""

    free: list[Member]  # They may begin.
    changed: dict[int, Member]  # by number
    blocked: int  # how many wait for a stuck member
    waiting: int  # how many wait for a rollback that needs no operator


def find_turns(members: Sequence[Member], *, is_urgent: bool = False, has_stalled: bool = False) -> Turns:
    """Work out which members may begin, and why the others wait.

    A member that is left out or was skipped in the preview passes on what it waits for. One that has changed since
    stays in effect although the preview did not say so. The older members that wait for it are skipped too.

    In an urgent rollback, only a member that overwrites waits for a stuck one, or keeps waiting once it `has_stalled`.
    """
    free = list[Member]()
    changed = dict[int, Member]()
    ready = 0
    blocked = 0
    pending: set[int] = set()
    stuck: dict[int, Member] = {}  # by the number of a member that waits for it, directly or not
    stale: dict[int, Member] = {}
    for member in members:
        number = member.number
        after = member.after
        waits = not pending.isdisjoint(after)
        if member.cause is SkipCause.CHANGED or (stale and member.status not in BEGUN):
            source = next((stale[n] for n in after if n in stale), member)
            if source.cause is SkipCause.CHANGED:
                stale[number] = source
                if member.status is MemberStatus.READY:
                    why = f"The newer workflow {source.workflow_id} shares a resource with it, and was not rolled back."
                    changed[number] = skip_changed(member, why)
                continue
        blocker = next((stuck[n] for n in after if n in stuck), None) if stuck else None
        if is_followed(member) and not member.is_cleared:
            is_stuck = member.status is MemberStatus.STUCK or bool(member.incidents)
            waits = waits or not (is_urgent and is_stuck)
            blocker = member if is_stuck else blocker
        elif member.status is MemberStatus.READY:
            is_strict = not is_urgent or member.overwrites
            holder = blocker if is_strict and not member.is_running else None
            free += [member] * (member.is_running or not (holder or (waits and (is_strict or not has_stalled))))
            waits = True
            ready = ready + 1
            blocked = blocked + (holder is not None)
            note = "" if holder is None else f"It waits for the newer workflow {holder.workflow_id}, which is stuck."
            if note != member.note:
                changed[number] = replace(member, note=note)
        if waits:
            pending.add(number)
        if blocker is not None:
            stuck[number] = blocker
    return Turns(free, changed, blocked, ready - blocked - len(free))


def find_awaited(members: Sequence[Member]) -> set[int]:
    """Return the numbers of the members that a ready one waits for, directly or not."""
    awaited = set[int]()
    for member in reversed(members):
        if member.status is MemberStatus.READY or member.number in awaited:
            awaited.update(member.after)
    return awaited


def with_status(rewind: Rewind, turns: Turns, pause_reason: str, now_ms: int) -> Rewind:
    """Return the rewind finished if every member is, and paused after its trial or if there is a `pause_reason`."""
    rolling, stuck, ready = (rewind.states.get(each.value, 0) for each in (*IN_PROGRESS, MemberStatus.READY))
    if rewind.status in (RewindStatus.RUNNING, RewindStatus.PAUSED) and not (rolling or stuck or ready):
        rewind = replace(rewind, status=RewindStatus.FINISHED, ended_at_ms=now_ms)
    elif rewind.status is RewindStatus.RUNNING and pause_reason:
        rewind = replace(rewind, status=RewindStatus.PAUSED, pause_reason=pause_reason)
    elif rewind.status is RewindStatus.RUNNING and ready and count_begun(rewind) >= (rewind.limit or 2**63):
        tried = f"It has paused after trying {format_count(count_begun(rewind), 'workflow')}."
        rewind = replace(rewind, status=RewindStatus.PAUSED, pause_reason=tried)
    goes_on = rewind.status is RewindStatus.RUNNING and bool(turns.free or turns.waiting)
    return replace(rewind, blocked=turns.blocked, is_idle=not (goes_on or rolling))


def with_results(rewind: Rewind, members: Sequence[Member]) -> Rewind:
    """Return the rewind with the totals of what its members have undone."""
    included = [each for each in members if is_included(each)]
    results = [each.results or each.impact.tools for each in included]
    return replace(
        rewind,
        states=dict(Counter(each.status.value for each in members)),
        skipped=list_skipped(members),
        results=group_by_tool(each for tools in results for each in tools),
        begun=add_totals([each.impact.to_undo for each in included if each.status in BEGUN]),
        undone=total_with_fate(results, {Fate.UNDONE}),
        remaining=total_with_fate(results, _REMAINING),
        recounted=sum(each.has_recount for each in members),
    )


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
