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
from dataclasses import replace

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
from amends.schemas._record import Record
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
    is_rolling_back_elsewhere = member.cause is SkipCause.ROLLING_BACK and not member.is_cleared
    return member.status in IN_PROGRESS or is_rolling_back_elsewhere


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
    # A closing undo window is only a warning. A parent's incident about its child comes after the child's own.
    incidents = sorted((each for each in incidents if each[1] != CLOSING), key=lambda each: each[1] == CHILD_WAITS)
    # During a rollback, `needs_operator` already says whether a step's incident holds it up.
    is_held_up = root.needs_operator or any(not root.is_rolled_back or not of_step for _, _, of_step in incidents)
    # The ledger shows that an operator is needed before the processor has published the incident to decide.
    is_stuck = is_held_up and bool(incidents) and not root.has_finished_rollback
    shown = tuple(name for name, _, _ in incidents[:INCIDENTS_MAX]) if is_stuck else ()
    member = replace(member, incidents=shown, is_cleared=has_no_undo_left(tree))
    if member.cause is not None:  # a skipped member is followed only because older ones may wait for it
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
        if status in ENDED:
            status = MemberStatus.NEEDS_CHECK
        note = f"{member.conflict} {note}"
    recounts = [f"{call.recount}." for call in calls if call.recount]
    if recounts:
        note = " ".join([note.strip(), *list(dict.fromkeys(recounts))[:_RECOUNTS_MAX]])
    if member.is_elsewhere:
        note = f"{ELSEWHERE} {note.strip()}"
    is_written = member.is_written or root.is_rolled_back
    residues = tuple(dict.fromkeys((call.tool, call.residue) for call in calls if call.residue))
    receipts = [
        Receipt(
            call.tool,
            call.fate_at(now_ms),
            money.currency if (money := call.money) else "",
            call.external_ids,
            call.is_manual,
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


class Turns(Record):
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
    # A member waits only for members before it, so one pass can hand these three down every chain.
    pending: set[int] = set()  # the members that are unfinished, or that wait for an unfinished one
    stuck: dict[int, Member] = {}  # a stuck member, by its own number and those of the members that wait for it
    stale: dict[int, Member] = {}  # likewise, a member that has changed since the preview
    for member in members:
        number = member.number
        after = member.after
        waits = not pending.isdisjoint(after)
        may_follow_stale = bool(stale) and member.status not in BEGUN
        if member.cause is SkipCause.CHANGED or may_follow_stale:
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
            may_be_overtaken = is_urgent and is_stuck
            if not may_be_overtaken:
                waits = True
            if is_stuck:
                blocker = member
        elif member.status is MemberStatus.READY:
            ready += 1
            is_strict = not is_urgent or member.overwrites
            keeps_waiting = waits and (is_strict or not has_stalled)
            holder = None
            if member.is_running:  # its rollback stops its agent, which cannot wait
                free.append(member)
            elif is_strict and blocker is not None:
                holder = blocker
                blocked += 1
            elif not keeps_waiting:
                free.append(member)
            waits = True  # even if it is free, older members wait for the end of its rollback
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
    has_unfinished = rolling or stuck or ready
    if rewind.status in (RewindStatus.RUNNING, RewindStatus.PAUSED) and not has_unfinished:
        rewind = replace(rewind, status=RewindStatus.FINISHED, ended_at_ms=now_ms)
    elif rewind.status is RewindStatus.RUNNING and pause_reason:
        rewind = replace(rewind, status=RewindStatus.PAUSED, pause_reason=pause_reason)
    elif rewind.status is RewindStatus.RUNNING and _is_trial_over(rewind, ready):
        tried = f"It has paused after trying {format_count(count_begun(rewind), 'workflow')}."
        rewind = replace(rewind, status=RewindStatus.PAUSED, pause_reason=tried)
    goes_on = rewind.status is RewindStatus.RUNNING and bool(turns.free or turns.waiting)
    return replace(rewind, blocked=turns.blocked, is_idle=not (goes_on or rolling))


def _is_trial_over(rewind: Rewind, ready: int) -> bool:
    """Return whether a rewind has begun as many rollbacks as its operator allowed, and has members left."""
    if not ready or not rewind.limit:
        return False
    return count_begun(rewind) >= rewind.limit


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
