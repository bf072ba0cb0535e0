"""The rules for starting, pausing, continuing and stopping a rewind, including the two-person rule. No I/O.

Above `rewind_alone_workflows_max` or `rewind_alone_amounts_max`, nothing is undone, not even a trial, until a second
operator starts the rewind too. That confirms the whole selection. Leaving out or putting back a workflow voids the
first operator's start. An API token cannot be either person, so with a login both use the rewind's page. A console
without a login has no button to confirm, and shows the command for the second operator instead.

`limits` decides whether a rewind is above the limits.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from dataclasses import replace
from decimal import Decimal

from amends.console.decisions.incidents import Refused
from amends.console.decisions.model import Activity
from amends.console.decisions.planning.plan import Conflict
from amends.console.decisions.planning.second_person import NOT_A_PERSON, TOKEN_PREFIX
from amends.console.rewind.limits import total_for_limits
from amends.console.rewind.model import Member, Rewind, RewindStatus
from amends.console.rewind.progress import BEGUN, count_begun
from amends.console.rewind.recovery import STARTS, build_start_note
from amends.console.views.effects.impact import Fate, add_totals
from amends.console.views.money import Money
from amends.schemas.rules.incident_decisions import is_same_person
from amends.schemas.text import format_count

NOT_STARTED = (RewindStatus.PREVIEW, RewindStatus.NEEDS_SECOND)


def choose_trial(free: Sequence[Member], members: Iterable[Member], count: int) -> list[Member]:
    """Return up to `count` of the free members, preferring those with an undo that has not been tried."""
    tried = {tool for each in members if each.status in BEGUN for tool in _list_undos(each)}
    novel: list[Member] = []
    others: list[Member] = []
    for each in free:
        undos = _list_undos(each)
        if undos <= tried:
            others.append(each)
        else:
            novel.append(each)
        tried |= undos
    return [*novel, *others][: max(0, count)]


def _list_undos(member: Member) -> set[str]:
    return {each.tool for each in member.impact.tools if each.fate is Fate.TO_UNDO}


def require_limit(limit: int | None) -> None:
    if limit is not None and limit < 1:
        raise Refused(f"the number of workflows to try must be at least 1, not {limit}")


def refuses_token(rewind: Rewind, by: str, second_person: str) -> bool:
    """Return whether `by` is a token that would be one of a rewind's two people."""
    # A token may start a bulk rollback above the limits, because that stops the running workflows at once.
    is_rewind_above_limits = bool(second_person) and rewind.filter is None
    return by.startswith(TOKEN_PREFIX) and (is_rewind_above_limits or _awaits_confirmation(rewind))


def _awaits_confirmation(rewind: Rewind) -> bool:
    return rewind.status is RewindStatus.NEEDS_SECOND and not rewind.started_by.startswith(TOKEN_PREFIX)


def start(
    rewind: Rewind, version: int, by: str, reason: str, limit: int | None, second_person: str, now_ms: int
) -> Rewind:
    """Return the rewind after an operator has started or confirmed it. A repeat changes nothing. Raises Refused.

    Args:
        second_person: Why this operator needs a second one, or "".
    """
    if version != rewind.version:
        raise Conflict(
            "workflows have ended, or been left out or put back, since you saw this preview. Review it again"
        )
    if rewind.status not in NOT_STARTED:
        return rewind
    if not rewind.count:
        raise Refused("there is nothing to rewind: no workflow matches, or each is skipped or left out")
    is_confirmation = _awaits_confirmation(rewind)
    if rewind.status is RewindStatus.NEEDS_SECOND and not is_confirmation:  # the first person takes the token's place
        reason = reason or rewind.reason
        second_person = rewind.second_person
    if refuses_token(rewind, by, second_person):
        why = second_person or rewind.second_person
        raise Refused(f"Nothing was written. {why} So it needs two people. {NOT_A_PERSON}")
    running = replace(_with_all_remaining(rewind), status=RewindStatus.RUNNING, started_at_ms=now_ms, is_idle=False)
    if is_confirmation:
        if is_same_person(by, rewind.started_by):
            return rewind
        limits = [each for each in (rewind.limit, limit) if each is not None]
        return replace(running, confirmed_by=by, limit=min(limits, default=None))  # the smaller trial applies
    if not reason.strip():
        raise Refused("the reason is empty: give a reason to record in the ledger")
    started = replace(rewind, status=RewindStatus.NEEDS_SECOND) if second_person else running
    return replace(started, started_by=by, reason=reason, limit=limit, second_person=second_person)


def _with_all_remaining(rewind: Rewind) -> Rewind:
    """Return a rewind whose results show every call as still in effect, unless a rollback has begun."""
    tools = rewind.impact.tools
    remaining = add_totals([each.totals for each in tools], rewind.count)
    return rewind if count_begun(rewind) else replace(rewind, results=tools, remaining=remaining)


def pause(rewind: Rewind, by: str) -> Rewind:
    if rewind.status is RewindStatus.PAUSED:
        return rewind
    _require_status(rewind, "paused", RewindStatus.RUNNING)
    return replace(rewind, status=RewindStatus.PAUSED, changed_by=by, pause_reason="")


def resume(rewind: Rewind, by: str, limit: int | None) -> Rewind:
    """Return the rewind running again: for `limit` more members, or to its end. A repeat changes nothing."""
    if rewind.status in (RewindStatus.RUNNING, RewindStatus.FINISHED):
        return rewind
    _require_status(rewind, "continued", RewindStatus.PAUSED)
    limit = None if limit is None else count_begun(rewind) + limit
    return replace(rewind, status=RewindStatus.RUNNING, changed_by=by, pause_reason="", limit=limit, is_idle=False)


def stop(rewind: Rewind, by: str, now_ms: int) -> Rewind:
    if rewind.is_interrupted and not rewind.ended_at_ms:  # this dismisses it
        return replace(rewind, changed_by=by, ended_at_ms=now_ms)
    if rewind.status is RewindStatus.STOPPED:
        return rewind
    _require_status(rewind, "stopped", RewindStatus.RUNNING, RewindStatus.PAUSED, *NOT_STARTED)
    if rewind.status in NOT_STARTED:
        rewind = _with_all_remaining(rewind)
    return replace(rewind, status=RewindStatus.STOPPED, changed_by=by, ended_at_ms=now_ms)


def describe_change(before: Rewind, after: Rewind) -> tuple[Activity, str]:
    """Return what an operator has done to a rewind, and a note for the audit trail."""
    # The note describes the whole selection, even if only a part of it counts against the limits.
    total = total_for_limits(replace(after, counted=None, status=RewindStatus.RUNNING))
    amounts = (str(Money(Decimal(amount), currency)) for currency, amount in total.amounts.items())
    note = ", ".join([format_count(after.count, "workflow"), *amounts])
    if after.accepts_irreversible:
        note += "; irreversible calls are accepted as losses"
    activity = _find_activity(before.status, after.status)
    if activity in STARTS:
        note = build_start_note(note, after)
    return activity, note


def _find_activity(before: RewindStatus, after: RewindStatus) -> Activity:
    was_waiting = before is RewindStatus.NEEDS_SECOND
    match after:
        case RewindStatus.RUNNING if before is RewindStatus.PAUSED:
            return Activity.CONTINUE_REWIND
        case RewindStatus.RUNNING:
            return Activity.CONFIRM_REWIND if was_waiting else Activity.START_REWIND
        case RewindStatus.STOPPED:
            return Activity.REJECT_REWIND if was_waiting else Activity.STOP_REWIND
        case RewindStatus.PAUSED:
            return Activity.PAUSE_REWIND
        case _:
            return Activity.REQUEST_REWIND


def require_not_started(rewind: Rewind) -> None:
    _require_status(rewind, "changed", *NOT_STARTED)
    if count_begun(rewind):
        raise Conflict("this rollback has already stopped its running workflows. Reject it, and preview it again")


def _require_status(rewind: Rewind, what: str, *allowed: RewindStatus) -> None:
    if rewind.status not in allowed:
        why = "has not started" if rewind.status in NOT_STARTED else f"is {rewind.status}"
        raise Conflict(f"this rewind cannot be {what}, because it {why}")
