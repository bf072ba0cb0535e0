"""Previews rewinds over the console's read model, and leaves workflows out of a preview."""

from __future__ import annotations

from collections.abc import Callable, Collection
from dataclasses import replace
from itertools import islice

from amends.common.clock import wall_ms
from amends.console.actions.interfaces import Ledger
from amends.console.decisions.incidents import Refused
from amends.console.decisions.model import Activity
from amends.console.decisions.planning.bulk import ExplainLanes, allow_all_lanes
from amends.console.decisions.planning.plan import Conflict
from amends.console.rewind import controls
from amends.console.rewind.control import Rollbacks, require_name
from amends.console.rewind.limits import AloneLimits
from amends.console.rewind.model import Member, MemberStatus, Rewind, RewindStatus, Selection
from amends.console.rewind.preview import build_members, leave_out_members
from amends.console.rewind.records import NAMED_MAX, with_record_names
from amends.console.rewind.runs import StoredRuns
from amends.console.rewind.selection import (
    find_candidates,
    list_notices,
    read_ends,
    read_retention,
    require_valid,
    scan_others,
    skip_other_lanes,
)
from amends.console.settings import ConsoleSettings
from amends.console.store import Store
from amends.console.store.trimming import trim_filter
from amends.console.views.effects.footprint import list_uses


class RewindService(Rollbacks):
    """Adds the selection that reaches as far back as the ledger."""

    def __init__(
        self,
        store: Store,
        ledger: Ledger,
        settings: ConsoleSettings,
        clock: Callable[[], int] = wall_ms,
        secret: bytes = b"",
    ) -> None:
        limits = AloneLimits(
            settings.rewind_alone_workflows_max, settings.rewind_alone_amounts_max, settings.limit_all_rollbacks
        )
        super().__init__(StoredRuns(store), ledger, limits, clock, store.database, secret)
        self._store = store

    def preview(self, selection: Selection, by: str, explain_lanes: ExplainLanes = allow_all_lanes) -> Rewind:
        """Freeze the workflows that match a selection now. Nothing is written to the ledger."""
        require_name(by)
        require_valid(selection)
        selection = trim_filter(self._store, selection)
        now_ms = self.clock()
        self.runs.state.refresh()
        retention = read_retention(self._store)
        notices = list_notices(selection, retention, self._store.freshness().unreadable)
        with self._store.reading_runs() as runs:
            candidates, unknown = find_candidates(runs, selection, retention)
            candidates = skip_other_lanes(candidates, explain_lanes)
            members = build_members(candidates, unknown, scan_others(runs, candidates, notices), now_ms)
            read_to = read_ends(runs)
        # Naming a member's records takes a replay, so only the first members get names.
        for each in islice((each for each in members if each.later), NAMED_MAX):
            members[each.number] = with_record_names(self._store, each)
        rewind = Rewind("", replace(selection, ids=()), by, now_ms, len(set(selection.ids)), notices=tuple(notices))
        return self.add_preview(replace(rewind, read_to=read_to), candidates, members)

    def leave_out(
        self,
        rewind_id: str,
        by: str,
        *,
        workflow_ids: Collection[str] = (),
        put_back: Collection[str] = (),
        with_later: bool = False,
        cannot_undo: bool = False,
    ) -> Rewind:
        """Change which members a preview leaves out. If it awaits a second person, it must be started again.

        Args:
            with_later: Leave out all members whose resources a later workflow has used.
            cannot_undo: Leave out all members with a call that cannot be undone.
        """
        require_name(by)
        seen = self._rewinds.read(rewind_id, self.clock()).rewind
        leave = set(workflow_ids)
        back = set(put_back)
        controls.require_not_started(seen)
        members = self._rewinds.all_members(rewind_id)
        _require_members(members, leave | back)
        open_to_choice = [each for each in members if each.status is not MemberStatus.SKIPPED]
        left_out = []
        for each in open_to_choice:
            is_chosen = each.workflow_id in leave or (cannot_undo and each.impact.cannot_undo.calls)
            stays_out = each.status is MemberStatus.LEFT_OUT and each.workflow_id not in back
            if is_chosen or stays_out:
                left_out.append(each.number)
        self.runs.state.refresh()
        trees = self.runs.read_trees((each.workflow_id, each.workflow_offset) for each in open_to_choice)
        calls = [list_uses(trees.get((each.workflow_id, each.workflow_offset), {})) for each in members]
        after = leave_out_members(members, calls, left_out, with_later=with_later)
        if all(new.status is old.status for new, old in zip(after, members, strict=True)):
            return self._with_obstacles(seen)
        # An operator who has already started it agreed to other members, so that start no longer counts.
        preview = replace(
            seen,
            version=seen.version + 1,
            status=RewindStatus.PREVIEW,
            started_by="",
            limit=None,
            accepts_irreversible=False,
        )
        preview = self._complete_preview(preview, after, by)
        with self._rewinds.changing(rewind_id, self.clock()) as row:
            if row.rewind != seen or row.holder:
                raise Conflict("another operator has just changed this rewind. Review it again")
            row.rewind = preview
            row.run = None
            if seen.status is RewindStatus.NEEDS_SECOND:
                row.activity = by, Activity.REJECT_REWIND, "its selection was changed, so it must be requested again"
            row.members = [new for new, old in zip(after, members, strict=True) if new != old]
        return self._with_obstacles(preview)


def _require_members(members: Collection[Member], workflow_ids: set[str]) -> None:
    """Raise Refused for an id that is not a member's, because a misspelt one would leave its workflow in."""
    for name in sorted(workflow_ids - {each.workflow_id for each in members}):
        for each in members:
            if any(name == child for child, _ in each.children):
                raise Refused(f"{name!r} is a child of {each.workflow_id!r}, and goes with it. Nothing was changed")
        raise Refused(f"this rewind has no workflow {name[:200]!r}. Nothing was changed")
