"""Decides how much one operator may roll back before a second must confirm it. No I/O.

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

from collections.abc import Iterable, Mapping
from dataclasses import replace
from decimal import Decimal

from amends.console.decisions.planning.second_person import TOKEN_PREFIX
from amends.console.rewind.model import Member, MemberStatus, Rewind, RewindStatus, Selection, is_included
from amends.console.rewind.progress import count_begun
from amends.console.views.effects.footprint import RunId, RunTree, list_unsettled, sum_calls
from amends.console.views.effects.impact import Fate, Totals, add_totals, build_impact, total_with_fate
from amends.console.views.money import Money
from amends.schemas._record import Record
from amends.schemas.keys import digest
from amends.schemas.rules.incident_decisions import is_same_person

ALONE_WITHIN_MS = 86_400_000
"""For how long a rewind counts against the limits of the person who started it alone."""
DEFAULT_AMOUNT_MAX = Decimal(10_000)


class AloneLimits(Record):
    """What one person may rewind without a second."""

    workflows_max: int
    amounts_max: Mapping[str, Decimal]  # by currency, or "DEFAULT"
    applies_to_all: bool = False  # also to bulk and single rollbacks

    def with_counted(self, rewind: Rewind, members: Iterable[Member]) -> Rewind:
        """Return a bulk rollback with what counts of it: its successful workflows, if the limits apply to them."""
        if rewind.filter is None:  # a rewind counts in full
            return rewind
        counted = []
        if self.applies_to_all:
            counted = [each for each in members if each.status is MemberStatus.READY and not each.is_running]
        return replace(rewind, counted=add_totals([each.impact.to_undo for each in counted], len(counted)))

    def explain(self, rewind: Rewind, by: str, recent: Iterable[Rewind]) -> str:
        """Return why `by` needs a second person for a rewind, or "". `recent` are those of `ALONE_WITHIN_MS`."""
        name = by.removeprefix(TOKEN_PREFIX)
        others = (each for each in recent if each.id != rewind.id)  # a repeated single rollback counts once
        earlier = [total_for_limits(each) for each in others if _was_started_alone(each, name)]
        own = total_for_limits(rewind)
        for parts, subject in (([own], "It"), ([own, *earlier], f"With the last 24 hours' rollbacks by {by}, it")):
            total = add_totals(parts)
            if own.workflows and total.workflows > self.workflows_max:
                return f"{subject} has {total.workflows:,} workflows, and one person may rewind {self.workflows_max:,}."
            over = [each for each in own.amounts if Decimal(total.amounts[each]) > self._find_limit(each)]
            if over:
                amounts = " and ".join(str(Money(Decimal(total.amounts[each]), each)) for each in over)
                limits = " and ".join(str(Money(self._find_limit(each), each)) for each in over)
                return f"{subject} undoes {amounts}, and one person may undo {limits}."
        return ""

    def _find_limit(self, currency: str) -> Decimal:
        return self.amounts_max.get(currency, self.amounts_max.get("DEFAULT", DEFAULT_AMOUNT_MAX))


NO_CONSOLE = AloneLimits(0, {})
"""For a command that uses Kafka directly. It has only bulk and single rollbacks, to which these limits do not apply."""


def _was_started_alone(rewind: Rewind, name: str) -> bool:
    return not rewind.confirmed_by and is_same_person(rewind.started_by.removeprefix(TOKEN_PREFIX), name)


def total_for_limits(rewind: Rewind) -> Totals:
    """Return what a rollback undoes, and the losses that it accepts."""
    own = replace(rewind.impact.to_undo, workflows=rewind.count)
    if rewind.status is RewindStatus.STOPPED:
        # Its other members will never be rolled back.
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


def as_single(trees: Mapping[RunId, RunTree], by: str, now_ms: int) -> Rewind:
    """Return single rollbacks as they count against the limits. A repeated request has the same id."""
    undone = total_with_fate((sum_calls(list_unsettled(tree), now_ms) for tree in trees.values()), {Fate.TO_UNDO})
    single = Rewind(digest(repr(sorted(trees)).encode())[:24], Selection(), by, now_ms, status=RewindStatus.FINISHED)
    return replace(single, started_by=by, started_at_ms=now_ms, counted=replace(undone, workflows=len(trees)))


def explain_awaited(runs: Iterable[RunId], awaited: Mapping[RunId, str]) -> str:
    """Return which of the runs awaits a second operator, or "". `awaited` has the ids of their rewinds."""
    run = next((each for each in runs if each in awaited), None)
    return "" if run is None else f"The workflow {run[0]} awaits a second operator in the rewind {awaited[run]}."
