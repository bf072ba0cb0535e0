"""The rules for starting, pausing, continuing and stopping a rewind, including the two-person rule. No I/O.

Above `rewind_alone_workflows_max` or `rewind_alone_amounts_max`, nothing is undone, not even a trial, until a second
operator starts the rewind too. That confirms the whole selection. Leaving out or putting back a workflow voids the
first operator's start. An API token cannot be either person, so with a login both use the rewind's page. A console
without a login has no button to confirm, and shows the command for the second operator instead.

The limits include what the same name started alone in the last 24 hours. Currencies are not converted or added up. An
irreversible call counts if its loss is accepted, and a call without a declared `amount` counts as zero. The rule does
not cover one person with tokens under several names. Without a login, names are not verified, so it only guards against
mistakes.

A workflow that awaits a second operator needs one on every route of the console. With `limit_all_rollbacks`, the limits
also count bulk rollbacks, `amends contain` and single rollbacks, except those of running workflows. A bulk rollback
then stops its running workflows at once, and the others wait for the second operator. If an API token has run it, two
people must start it. A single rollback above the limits is refused, so rewind that workflow instead.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass, replace
from decimal import Decimal

from amends.console.decisions.incidents import Refused
from amends.console.decisions.model import Activity
from amends.console.decisions.planning.plan import Conflict
from amends.console.decisions.planning.second_person import TOKEN_PREFIX
from amends.console.rewind.model import Member, MemberStatus, Rewind, RewindStatus, Selection, is_included
from amends.console.rewind.progress import BEGUN, count_begun
from amends.console.rewind.recovery import with_selection
from amends.console.views.effects.footprint import RunId, RunTree, list_unsettled, sum_calls
from amends.console.views.effects.impact import Fate, Totals, add_totals, build_impact, total_with_fate
from amends.console.views.money import Money
from amends.schemas.keys import digest
from amends.schemas.rules.incident_decisions import is_same_person
from amends.schemas.text import format_count

ALONE_WITHIN_MS = 86_400_000
"""For how long a rewind counts against the limits of the person who started it alone."""
DEFAULT_AMOUNT_MAX = Decimal(10_000)
NOT_STARTED = (RewindStatus.PREVIEW, RewindStatus.NEEDS_SECOND)


@dataclass(frozen=True, slots=True)
class AloneLimits:
    """What one person may rewind without a second."""

    workflows_max: int
    amounts_max: Mapping[str, Decimal]  # by currency, or "DEFAULT"
    applies_to_all: bool = False  # also to bulk and single rollbacks

    def with_counted(self, rewind: Rewind, members: Iterable[Member]) -> Rewind:
        """Return a bulk rollback with what counts of it: its successful workflows, if the limits apply to them."""
        counted = [m for m in members if self.applies_to_all and m.status is MemberStatus.READY and not m.is_running]
        totals = add_totals([each.impact.to_undo for each in counted], len(counted))
        return rewind if rewind.filter is None else replace(rewind, counted=totals)

    def explain(self, rewind: Rewind, by: str, recent: Iterable[Rewind]) -> str:
        """Return why `by` needs a second person for a rewind, or "". `recent` are those of `ALONE_WITHIN_MS`."""
        name = by.removeprefix(TOKEN_PREFIX)
        earlier = [
            _count(each)
            for each in recent
            if each.id != rewind.id  # a repeated single rollback counts once
            and not each.confirmed_by
            and is_same_person(each.started_by.removeprefix(TOKEN_PREFIX), name)
        ]
        own = _count(rewind)
        for parts, subject in (([own], "It"), ([own, *earlier], f"With the last 24 hours' rollbacks by {by}, it")):
            total = add_totals(parts)
            if own.workflows and total.workflows > self.workflows_max:
                return f"{subject} has {total.workflows:,} workflows, and one person may rewind {self.workflows_max:,}."
            if over := [each for each in own.amounts if Decimal(total.amounts[each]) > self._find_limit(each)]:
                amounts = " and ".join(str(Money(Decimal(total.amounts[each]), each)) for each in over)
                limits = " and ".join(str(Money(self._find_limit(each), each)) for each in over)
                return f"{subject} undoes {amounts}, and one person may undo {limits}."
        return ""

    def _find_limit(self, currency: str) -> Decimal:
        return self.amounts_max.get(currency, self.amounts_max.get("DEFAULT", DEFAULT_AMOUNT_MAX))


NO_CONSOLE = AloneLimits(0, {})
"""For a command that uses Kafka directly. It has only bulk and single rollbacks, to which these limits do not apply."""


def _count(rewind: Rewind) -> Totals:
    """Return what a rollback undoes, and the losses that it accepts."""
    own = replace(rewind.impact.to_undo, workflows=rewind.count)
    if rewind.status is RewindStatus.STOPPED:
        own = replace(rewind.begun, workflows=count_begun(rewind))
    own = rewind.counted or own
    accepted = [
        each.totals for each in rewind.impact.tools if rewind.accepts_irreversible and each.fate is Fate.IRREVERSIBLE
    ]
    return add_totals([own, *accepted], own.workflows)


def without_covered(rewind: Rewind, members: Iterable[Member]) -> Rewind:
    """Return a rewind whose totals leave out the members that count elsewhere."""
    own = [each for each in members if is_included(each) and not each.is_covered]
    if rewind.counted is not None and rewind.counted.workflows:
        counted = [each.impact.to_undo for each in own if not each.is_running]
        rewind = replace(rewind, counted=add_totals(counted, len(counted)))
    return replace(rewind, impact=build_impact([each.impact.tools for each in own]))


def choose_trial(free: Sequence[Member], members: Iterable[Member], count: int) -> list[Member]:
    """Return up to `count` of the free members, preferring those with an undo that has not been tried."""
    tried = {tool for each in members if each.status in BEGUN for tool in _list_undos(each)}
    novel: list[Member] = []
    others: list[Member] = []
    for each in free:
        undos = _list_undos(each)
        (others if undos <= tried else novel).append(each)
        tried |= undos
    return [*novel, *others][: max(0, count)]


def _list_undos(member: Member) -> set[str]:
    return {each.tool for each in member.impact.tools if each.fate is Fate.TO_UNDO}


def as_single(trees: Mapping[RunId, RunTree], by: str, now_ms: int) -> Rewind:
    """Return single rollbacks as they count against the limits. A repeated request has the same id."""
    undone = total_with_fate((sum_calls(list_unsettled(tree), now_ms) for tree in trees.values()), {Fate.TO_UNDO})
    single = Rewind(digest(repr(sorted(trees)).encode())[:24], Selection(), by, now_ms, status=RewindStatus.FINISHED)
    return replace(single, started_by=by, started_at_ms=now_ms, counted=replace(undone, workflows=len(trees)))


def explain_awaited(runs: Iterable[RunId], awaited: Mapping[RunId, str]) -> str:
    """Return which of the runs awaits a second operator, or "". `awaited` has the ids of their rewinds."""
    run = next((each for each in runs if each in awaited), None)
    return "" if run is None else f"The workflow {run[0]} awaits a second operator in the rewind {awaited[run]}."


def require_limit(limit: int | None) -> None:
    if limit is not None and limit < 1:
        raise Refused(f"the number of workflows to try must be at least 1, not {limit}")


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
    is_waiting = rewind.status is RewindStatus.NEEDS_SECOND
    is_confirmation = is_waiting and not rewind.started_by.startswith(TOKEN_PREFIX)
    if is_waiting and not is_confirmation:  # the first person takes the token's place
        reason = reason or rewind.reason
        second_person = rewind.second_person
    if by.startswith(TOKEN_PREFIX) and (is_confirmation or (second_person and rewind.filter is None)):
        why = second_person or rewind.second_person
        raise Refused(f"Nothing was written. {why} So it needs two people, and an API token is not a person.")
    running = replace(_with_all_remaining(rewind), status=RewindStatus.RUNNING, started_at_ms=now_ms, is_idle=False)
    if is_confirmation:
        limits = [each for each in (rewind.limit, limit) if each is not None]
        is_other = not is_same_person(by, rewind.started_by)
        return replace(running, confirmed_by=by, limit=min(limits, default=None)) if is_other else rewind
    if not reason.strip():
        raise Refused("the reason is empty: give a reason to record in the ledger")
    waiting = replace(rewind, status=RewindStatus.NEEDS_SECOND)
    return replace(
        waiting if second_person else running, started_by=by, reason=reason, limit=limit, second_person=second_person
    )


def _with_all_remaining(rewind: Rewind) -> Rewind:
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
    rewind = _with_all_remaining(rewind) if rewind.status in NOT_STARTED else rewind
    return replace(rewind, status=RewindStatus.STOPPED, changed_by=by, ended_at_ms=now_ms)


def describe_change(before: Rewind, after: Rewind) -> tuple[Activity, str]:
    """Return what an operator has done to a rewind, and a note for the audit trail."""
    total = _count(replace(after, counted=None, status=RewindStatus.RUNNING))
    amounts = (str(Money(Decimal(amount), currency)) for currency, amount in total.amounts.items())
    note = ", ".join([format_count(after.count, "workflow"), *amounts])
    note += "; irreversible calls are accepted as losses" * after.accepts_irreversible
    if before.started_by != after.started_by:
        note = with_selection(note, after)
    was_waiting = before.status is RewindStatus.NEEDS_SECOND
    match after.status:
        case RewindStatus.RUNNING if before.status is RewindStatus.PAUSED:
            return Activity.CONTINUE_REWIND, note
        case RewindStatus.RUNNING:
            return Activity.CONFIRM_REWIND if was_waiting else Activity.START_REWIND, note
        case RewindStatus.STOPPED:
            return Activity.REJECT_REWIND if was_waiting else Activity.STOP_REWIND, note
        case _:
            return Activity.PAUSE_REWIND if after.status is RewindStatus.PAUSED else Activity.REQUEST_REWIND, note


def require_not_started(rewind: Rewind) -> None:
    _require_status(rewind, "changed", *NOT_STARTED)
    if count_begun(rewind):
        raise Conflict("this rollback has already stopped its running workflows. Reject it, and preview it again")


def _require_status(rewind: Rewind, what: str, *allowed: RewindStatus) -> None:
    if rewind.status not in allowed:
        why = "has not started" if rewind.status in NOT_STARTED else f"is {rewind.status}"
        raise Conflict(f"this rewind cannot be {what}, because it {why}")
