"""Bulk rollbacks and `amends contain`, which select workflows by their status records for a rewind's runner.

Unlike a rewind, a bulk rollback is urgent. It includes running workflows, and requests their rollbacks at once, because
that stops their agents. It skips no workflow for the sake of the order, and reports it as needing a check instead. If a
newer rollback is stuck, or nothing has moved for 20 seconds, only the older workflows whose undos neither compare nor
commute keep waiting. The others begin, and an undo that compares reports a mismatch. Once it has waited for a second
operator, it skips a workflow whose resources were used meanwhile, as a rewind does.
"""

from __future__ import annotations

from collections.abc import Collection, Iterator, Mapping, Sequence
from dataclasses import replace

from amends.console.decisions.incidents import Refused
from amends.console.decisions.model import Action, Bulk, BulkFilter, BulkMember, MemberState
from amends.console.decisions.planning.action_table import ACTIONS
from amends.console.decisions.planning.bulk import MEMBERS_MAX, ExplainLanes, select_runs, with_members
from amends.console.decisions.planning.context import Context
from amends.console.decisions.rollback import RollbackTarget
from amends.console.rewind.control import Rollbacks
from amends.console.rewind.model import ENDED, Member, MemberStatus, Rewind, RewindStatus, Selection, SkipCause
from amends.console.rewind.preview import build_members
from amends.console.rewind.progress import IN_PROGRESS, count_begun
from amends.console.rewind.selection import Candidate, read_ends, scan_others, skip_other_lanes
from amends.console.store.runs.footprints import RunRow
from amends.console.views.effects.footprint import RunId, RunTree
from amends.schemas.text import format_count

NAMES_MAX = 5
OTHERS_MAX = 20_000
"""How many other runs a preview compares in full. It must stay quick, because it stops running agents."""

_STATES = {
    MemberStatus.ROLLING_BACK: MemberState.WRITTEN,
    MemberStatus.STUCK: MemberState.FAILED,
    **dict.fromkeys(ENDED, MemberState.DONE),
}


class BulkRollbacks:
    """Implements `actions.interfaces.Rollbacks`, and shows a rewind as the bulk action that released clients expect."""

    def __init__(self, service: Rollbacks) -> None:
        self._service = service

    def admit(self, runs: Collection[RunId], by: str, *, dry_run: bool) -> Mapping[RunId, str]:
        return self._service.admit(runs, by, dry_run=dry_run)

    def warn(self, run: RunId) -> str:
        return self._service.runs.warn(run)

    def preview(self, wanted: BulkFilter, by: str, explain_lanes: ExplainLanes) -> Bulk:
        source = self._service.runs
        now_ms = self._service.clock()
        source.state.refresh()
        # Each run comes with the reason why it is left out, or with "".
        selected = select_runs(wanted, Context(source.state, by, now_ms))[::-1]
        if len(selected) > MEMBERS_MAX:
            raise Refused(
                f"{len(selected)} items match, more than {MEMBERS_MAX}: narrow the filter, for example by age"
            )
        trees = source.read_trees(run.instance for run, why in selected if not why)
        candidates = [_as_candidate(run, trees.get(run.instance, {})) for run, why in selected if not why]
        candidates = skip_other_lanes(candidates, explain_lanes)
        notices = list[str]()
        evicted = None  # how many matches the processors no longer hold, which only a read model knows
        read_to = dict[str, int]()
        if source.store is None:
            members = build_members(candidates, (), (), now_ms, is_urgent=True)
            notices.append(
                "Later workflows that used the same resources were not looked for. `amends rewind` lists them, "
                "and the undos that would restore a failed workflow's value."
            )
        else:
            terms = {kind: name for kind, name in (("tenant", wanted.tenant), ("agent", wanted.agent)) if name}
            with source.store.reading_runs() as runs:
                others = scan_others(runs, candidates, notices, OTHERS_MAX)
                members = build_members(candidates, (), others, now_ms, is_urgent=True)
                evicted = runs.count_evicted(terms, wanted.since_ms or 0)
                read_to = read_ends(runs)
        left = (Member(0, *run.instance, MemberStatus.SKIPPED, run.agent_id, note=why) for run, why in selected if why)
        members += [replace(each, number=number) for number, each in enumerate(left, len(members))]
        notices = [*_describe_reach(0 if wanted.open_only else evicted), *notices, *_warn_of_order(members, trees)]
        selection = Selection(wanted.agent, wanted.tenant, since_ms=wanted.since_ms)
        rewind = Rewind("", selection, by, now_ms, notices=tuple(notices), filter=wanted, read_to=read_to)
        return _as_bulk(self._service.add_preview(rewind, candidates, members), members)

    def run(self, bulk_id: str, by: str, reason: str, login: str) -> Bulk:
        """Start, confirm or continue a rollback, and write the requests whose turn has come before returning."""
        service = self._service
        rewind = before = service.get(bulk_id)
        if before.filter is None:
            raise Refused(f"{bulk_id} is a rewind, and not a bulk action")
        if before.status is RewindStatus.PAUSED and before.pause_reason:  # a repeat must not end an operator's pause
            rewind = service.resume(bulk_id, by, login=login)
        elif before.count:
            rewind = service.start(bulk_id, before.version, by, reason, login=login)
        is_repeat = rewind == before and bool(before.started_by)
        self._begin_all(bulk_id)
        bulk = self._read(bulk_id)
        if is_repeat:
            return replace(bulk, message=f"{bulk.run_by} has already run this action. Nothing was written again.")
        if not before.count:  # without members it was never started, so no runner will finish it
            return replace(bulk, finished=True)
        return bulk

    def _begin_all(self, bulk_id: str) -> None:
        """Advance a rollback until a step begins no further member."""
        begun = count_begun(self._service.get(bulk_id))
        while True:
            self._service.advance(only=bulk_id)
            begun_before = begun
            begun = count_begun(self._service.get(bulk_id))
            if begun == begun_before:
                return

    def follow(self, bulk_id: str) -> Bulk:
        if self._service.runs.store is None:  # a command has no background work
            self._service.advance(only=bulk_id)
        return self._read(bulk_id)

    def _read(self, bulk_id: str) -> Bulk:
        return _as_bulk(self._service.get(bulk_id), self._service.members(bulk_id, limit=None).rows)


def _as_candidate(run: RollbackTarget, tree: RunTree) -> Candidate:
    # The columns that only the read model has stay empty.
    return Candidate(
        RunRow(
            *run.instance,
            partition=0,
            last_offset=0,
            agent=run.agent_id,
            tenant="",
            started_at_ms=run.started_at_ms,
            sort=b"",
            release="",
        ),
        tree,
        _find_cause(tree),
    )


def _find_cause(tree: RunTree) -> SkipCause | None:
    """Return why a run is skipped. Its status record does not show a request that no processor has read yet."""
    root = next(iter(tree.values()), None)
    if root is None or not root.is_rolled_back:
        return None
    return SkipCause.ROLLED_BACK if root.has_finished_rollback else SkipCause.ROLLING_BACK


def _describe_reach(evicted: int | None) -> Iterator[str]:
    if evicted != 0:
        subject = "workflows" if evicted is None else format_count(evicted, "more matching workflow")
        period = "the processors' grace period (one hour by default)"
        yield f"Not included: {subject} that ended before {period}. Use `amends rewind` for those."


def _warn_of_order(members: Sequence[Member], trees: Mapping[RunId, RunTree]) -> Iterator[str]:
    ready = [each for each in members if each.status is MemberStatus.READY]
    unknown = [each.workflow_id for each in ready if (each.workflow_id, each.workflow_offset) not in trees]
    yield from _name("The totals lack these workflows, which cannot be replayed", unknown)
    yield from _name(
        "These running workflows are stopped and rolled back at once, although newer ones share their resources",
        [each.workflow_id for each in ready if each.is_running and each.after],
    )
    yield from _name(
        "No order restores all records of these workflows. Check their records afterwards",
        [each.workflow_id for each in ready if each.conflict],
    )


def _name(text: str, ids: Sequence[str]) -> Iterator[str]:
    if ids:
        more = f" and {len(ids) - NAMES_MAX:,} more" if len(ids) > NAMES_MAX else ""
        yield f"{text}: {', '.join(ids[:NAMES_MAX])}{more}."


def _as_bulk(rewind: Rewind, members: Sequence[Member]) -> Bulk:
    later = _name(
        "Later workflows that stay in effect used the same resources, so an undo may fail or take back their work",
        [f"{use.workflow_id} (after {each.workflow_id})" for each in members for use in each.later],
    )
    bulk = Bulk(
        *(rewind.id, Action.UNDO, rewind.filter or BulkFilter(), ACTIONS[Action.UNDO].in_bulk, (), 0),
        run_by=rewind.started_by,
        impact=rewind.impact,
        notices=(*rewind.notices, *later, *filter(None, [rewind.warning])),
        second_person=rewind.second_person,
    )
    return with_members(bulk, [_as_bulk_member(rewind, each) for each in members])


def _as_bulk_member(rewind: Rewind, member: Member) -> BulkMember:
    state = _STATES.get(member.status, MemberState.SKIPPED)
    note = member.note
    is_waiting = member.status is MemberStatus.READY and not member.is_running
    needs_second = is_waiting and rewind.status is RewindStatus.NEEDS_SECOND
    if member.is_elsewhere:
        state = MemberState.SKIPPED
    elif member.status in IN_PROGRESS and not member.is_written:
        state = MemberState.MAYBE_WRITTEN if rewind.problem else MemberState.READY
        note = rewind.problem
    elif needs_second:  # to a client, the state NEEDS_SECOND means that a decision has been written
        state = MemberState.NOT_WRITTEN
        note = f"It waits for a second operator. {rewind.second_person}"
    elif member.status is MemberStatus.READY:  # it has a note while it waits for a stuck one
        if rewind.status in (RewindStatus.PAUSED, RewindStatus.STOPPED):
            note = rewind.message
        state = MemberState.NOT_WRITTEN if note else MemberState.READY
    amounts = {} if member.cause else member.impact.to_undo.amounts
    # These two fields have room for only one currency. `amounts` has them all.
    currency, amount = next(iter(amounts.items())) if len(amounts) == 1 else ("", "")
    return BulkMember(
        *(member.workflow_id, member.workflow_offset, member.workflow_id, state, note),
        tool=", ".join(dict.fromkeys(each.tool for each in member.impact.tools)),
        amount=amount,
        currency=currency,
        amounts=amounts,
        after=member.after,
        is_running=member.is_running,
        overwrites=member.overwrites,
        written=member.written,
        request=member.request and replace(member.request, reason=rewind.reason),
        needs_second=needs_second,
        is_elsewhere=member.is_elsewhere,
    )
