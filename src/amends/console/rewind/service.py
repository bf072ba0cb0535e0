"""Previews, controls and runs rewinds over the console's read model."""

from __future__ import annotations

import logging
import secrets
import threading
from collections.abc import Callable, Collection, Iterator, Mapping
from contextlib import contextmanager, suppress
from dataclasses import replace
from itertools import chain

from amends.common.errors import SettingsWrong
from amends.console.actions.interfaces import Ledger
from amends.console.actions.leases import LEASE_MS, Run, UnknownBulk
from amends.console.actions.service import wall_ms
from amends.console.actions.stored import StoredState
from amends.console.decisions.incidents import Refused
from amends.console.decisions.model import Action
from amends.console.decisions.planning.dispatch import require_author, require_text
from amends.console.decisions.planning.plan import Conflict
from amends.console.decisions.rollback import OperatorRequest, RollbackTarget, build_rollback_event
from amends.console.rewind import controls, report
from amends.console.rewind.model import Member, MemberQuery, MemberStatus, Rewind, RewindStatus, Selection
from amends.console.rewind.obstacles import list_obstacles
from amends.console.rewind.preview import build_members, leave_out_members, warn_of_unseen, with_preview
from amends.console.rewind.progress import is_followed, with_message
from amends.console.rewind.runner import Runner
from amends.console.rewind.selection import (
    find_candidates,
    list_notices,
    read_retention,
    read_trees,
    require_valid,
    scan_others,
)
from amends.console.rewind.storage import UNCLAIMED, Change, RewindStore
from amends.console.settings import ConsoleSettings
from amends.console.store import Page, Store, StoreError
from amends.console.views.effects.footprint import Call, RunId, list_uses
from amends.console.views.effects.order import share_overwritten
from amends.console.views.lists.csv_file import Cell, format_csv

log = logging.getLogger(__name__)

ID_PREFIX = "rw"


class RewindService:
    """Carries out rewinds. Thread-safe; every method blocks. The caller checks the operator's role.

    Methods raise Refused, of which UnknownBulk means an unknown id and Conflict a stale request. Those that need the
    latest state raise KafkaFault rather than work from a console that is behind.

    Args:
        secret: Authenticates the rewinds in the database.
    """

    def __init__(
        self,
        store: Store,
        ledger: Ledger,
        settings: ConsoleSettings,
        clock: Callable[[], int] = wall_ms,
        secret: bytes = b"",
    ) -> None:
        self._store, self._ledger, self._clock = store, ledger, clock
        self._limits = controls.AloneLimits(settings.rewind_alone_workflows_max, settings.rewind_alone_amounts_max)
        self._rewinds = RewindStore(store.database, secret)
        self._runners: dict[str, Runner] = {}
        self._advancing = threading.Lock()

    def preview(self, selection: Selection, by: str) -> Rewind:
        """Freeze the workflows that match a selection now. Nothing is written to the ledger."""
        _require_name(by)
        require_valid(selection)
        now_ms = self._clock()
        StoredState(self._store).refresh()
        retention = read_retention(self._store)
        notices = list_notices(selection, retention, self._store.freshness().unreadable)
        with self._store.reading_runs() as runs:
            candidates, unknown = find_candidates(runs, selection, retention)
            members = build_members(candidates, unknown, scan_others(runs, candidates, notices), now_ms)
            read_to = {str(partition): offset for partition, offset in runs.ledger_ends().items()}
        rewind = Rewind(
            *(ID_PREFIX + secrets.token_hex(8), replace(selection, ids=()), by, now_ms, len(set(selection.ids))),
            notices=tuple(notices),
            lanes=tuple(sorted({(c.lane, c.tool) for each in candidates for c in list_uses(each.tree) if c.lane})),
            warning=warn_of_unseen(candidates, members),
            read_to=read_to,
        )
        rewind = self._complete_preview(rewind, members, by)
        self._rewinds.add(rewind, members)
        return self._with_obstacles(rewind)

    def _complete_preview(self, rewind: Rewind, members: list[Member], by: str) -> Rewind:
        rewind, since_ms = with_preview(rewind, members), self._clock() - controls.ALONE_WITHIN_MS
        recent = (each for each in self.recent() if each.started_at_ms > max(since_ms, 0))
        return with_message(replace(rewind, second_person=self._limits.explain(rewind, by, recent)))

    def get(self, rewind_id: str) -> Rewind:
        """Return a rewind. This reads few rows, so it can be polled."""
        return self._with_obstacles(self._rewinds.read(rewind_id, self._clock()).rewind)

    def _with_obstacles(self, rewind: Rewind) -> Rewind:
        """Add the current obstacles. They are never stored, because they can end while a preview is open."""
        if rewind.status not in (RewindStatus.PREVIEW, RewindStatus.NEEDS_SECOND):
            return rewind
        return replace(rewind, obstacles=tuple(list_obstacles(self._store, rewind, self._clock())))

    def recent(self) -> list[Rewind]:
        """Return the latest rewinds and previews, newest first."""
        return self._rewinds.recent(self._clock())

    def members(
        self, rewind_id: str, query: MemberQuery | None = None, after: str | None = None, limit: int = 50
    ) -> Page[Member]:
        """Return a page of members, in the order of their rollbacks."""
        return self._rewinds.members(self.get(rewind_id).id, query or MemberQuery(), after, limit)

    def report_rows(self, rewind_id: str) -> Iterator[list[Cell]]:
        """Return the rows of the report, which have `report.COLUMNS`."""
        return report.list_rows(self._rewinds.all_members(self.get(rewind_id).id))

    def report_csv(self, rewind_id: str) -> bytes:
        return format_csv(report.COLUMNS, self.report_rows(rewind_id))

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
        _require_name(by)
        seen, leave, back = self._rewinds.read(rewind_id, self._clock()).rewind, set(workflow_ids), set(put_back)
        controls.require_not_started(seen)
        members = self._rewinds.all_members(rewind_id)
        _require_members(members, leave | back)
        open_to_choice = [each for each in members if each.status is not MemberStatus.SKIPPED]
        left_out = [
            each.number
            for each in open_to_choice
            if each.workflow_id in leave
            or (cannot_undo and each.impact.cannot_undo.calls)
            or (each.status is MemberStatus.LEFT_OUT and each.workflow_id not in back)
        ]
        StoredState(self._store).refresh()
        with self._store.reading_runs() as runs:
            trees = read_trees(runs, ((each.workflow_id, each.workflow_offset) for each in open_to_choice))
        calls = [list_uses(trees.get((each.workflow_id, each.workflow_offset), {})) for each in members]
        after = leave_out_members(members, calls, left_out, with_later=with_later)
        if all(new.status is old.status for new, old in zip(after, members, strict=True)):
            return self._with_obstacles(seen)
        preview = replace(seen, version=seen.version + 1, status=RewindStatus.PREVIEW, started_by="", limit=None)
        preview = self._complete_preview(preview, after, by)
        with self._rewinds.changing(rewind_id, self._clock()) as row:
            if row.rewind != seen:
                raise Conflict("another operator has just changed this rewind. Review it again")
            row.rewind, row.run = preview, None
            row.members = [new for new, old in zip(after, members, strict=True) if new != old]
        return self._with_obstacles(preview)

    def start(
        self, rewind_id: str, version: int, by: str, reason: str, *, limit: int | None = None, login: str = ""
    ) -> Rewind:
        """Start the rewind as its preview of `version` showed it, or confirm it as the second person.

        Args:
            limit: Pause after this many workflows.
            login: The operator's login, which the runner keeps checking.
        """
        _require_name(by)
        require_text(reason=reason)
        controls.require_limit(limit)
        target = RollbackTarget("-", 0, None)
        try:
            self._ledger.check([build_rollback_event(target, OperatorRequest(by, reason), self._clock())])
        except SettingsWrong as wrong:
            raise Refused(str(wrong)) from None
        now_ms = self._clock()
        with self._starting(rewind_id) as row:
            recent = (each for each in row.recent if each.started_at_ms > now_ms - controls.ALONE_WITHIN_MS)
            before, second_person = row.rewind, self._limits.explain(row.rewind, by, recent)
            row.rewind = controls.start(before, version, by, reason, limit, second_person, now_ms)
            if before.status is RewindStatus.PREVIEW:
                row.run = Run(by, reason, login=login, started_at_ms=now_ms)
        return row.rewind

    def pause(self, rewind_id: str, by: str) -> Rewind:
        """Begin no more rollbacks until the rewind is continued."""
        _require_name(by)
        with self._changing(rewind_id) as row:
            row.rewind = controls.pause(row.rewind, by)
        return row.rewind

    def resume(self, rewind_id: str, by: str, *, limit: int | None = None, login: str = "") -> Rewind:
        """Continue a paused rewind in the name of `by`: for `limit` more workflows, or to its end."""
        _require_name(by)
        controls.require_limit(limit)
        with self._starting(rewind_id) as row:
            if row.rewind.status is RewindStatus.PAUSED:
                row.run = Run(by, row.rewind.reason, login=login, started_at_ms=self._clock())
            row.rewind = controls.resume(row.rewind, by, limit)
        return row.rewind

    def stop(self, rewind_id: str, by: str) -> Rewind:
        """Begin no more rollbacks, permanently. Those that have begun go on."""
        _require_name(by)
        with self._changing(rewind_id) as row:
            row.rewind = controls.stop(row.rewind, by, self._clock())
        return row.rewind

    @contextmanager
    def _starting(self, rewind_id: str) -> Iterator[Change]:
        """Change a rewind's status. Raise Conflict if it would run at the same time as one that shares a record."""
        running = [each.id for each in self.recent() if each.status is RewindStatus.RUNNING]
        ours = self._read_unfinished(rewind_id) if running and rewind_id not in running else {}
        apart = {other for other in running if not (ours and _share(ours, self._read_unfinished(other)))}
        with self._changing(rewind_id, 0) as row:
            was_running = row.rewind.status is RewindStatus.RUNNING
            yield row
            for other in row.recent if row.rewind.status is RewindStatus.RUNNING and not was_running else ():
                if other.status is RewindStatus.RUNNING and other.id not in apart:
                    why = "shares a record with it" if other.id in running else "has only just started"
                    raise Conflict(
                        f"this rewind must wait, because the running rewind {other.id} {why}. Try again when that one "
                        "has finished or is paused. The newer workflows should be rewound first"
                    )

    def _read_unfinished(self, rewind_id: str) -> dict[RunId, list[Call]]:
        """Return the calls of each member that has yet to be rolled back, or to finish its rollback."""
        members = (m for m in self._rewinds.all_members(rewind_id) if m.status is MemberStatus.READY or is_followed(m))
        with self._store.reading_runs() as runs:
            trees = read_trees(runs, ((each.workflow_id, each.workflow_offset) for each in members))
        return {run: list_uses(tree) for run, tree in trees.items()}

    @contextmanager
    def _changing(self, rewind_id: str, started_since_ms: int | None = None) -> Iterator[Change]:
        """Change a rewind's status, and offer it to the runners if it now has work to do."""
        with self._rewinds.changing(rewind_id, self._clock(), started_since_ms=started_since_ms) as row:
            before = row.rewind
            yield row
            if row.rewind != before:
                row.rewind = with_message(row.rewind)
                row.holder = row.holder or (UNCLAIMED if row.rewind.status is RewindStatus.RUNNING else "")

    def advance(self, may_operate: Callable[[str], bool] = lambda login: True) -> bool:
        """Take one step in each rewind that no other process runs. Return whether to call this again soon.

        A rewind pauses if `may_operate` rejects the login of the operator who started or last continued it.
        """
        with self._advancing:
            if (lease := self._rewinds.take_over(self._clock(), self._runners)) is not None:
                self._runners[lease.bulk_id] = Runner(lease, self._rewinds, self._store, self._ledger, self._clock)
            is_busy = lease is not None
            for rewind_id, runner in list(self._runners.items()):
                try:
                    with self._rewinds.renewing(runner.lease, self._clock):
                        is_busy |= runner.advance(may_operate)
                except UnknownBulk as error:
                    log.warning("rewind %s cannot go on: %s", rewind_id, error)
                    runner.is_over = True
                if runner.is_over:
                    del self._runners[rewind_id]
            return is_busy

    def close(self) -> None:
        """Hand back the leases, so that another process goes on at once."""
        if self._advancing.acquire(timeout=1):  # otherwise they expire
            for runner in self._runners.values():
                with suppress(StoreError):
                    self._rewinds.renew(runner.lease, self._clock() - LEASE_MS)
            self._runners.clear()
            self._advancing.release()

    def delete_expired(self) -> None:
        self._rewinds.delete_expired(self._clock())
        self._rewinds.expire_reasons(self._clock())


def _share(ours: Mapping[RunId, list[Call]], theirs: Mapping[RunId, list[Call]]) -> bool:
    """Return whether two rewinds share a record that an undo overwrites, except in workflows that both have."""
    return any(
        share_overwritten(chain(*one.values()), chain(*(other[run] for run in other.keys() - one.keys())))
        for one, other in ((ours, theirs), (theirs, ours))
    )


def _require_name(by: str) -> None:
    require_author(Action.UNDO, by, "-")


def _require_members(members: Collection[Member], workflow_ids: set[str]) -> None:
    """Raise Refused for an id that is not a member's, because a misspelt one would leave its workflow in."""
    for name in sorted(workflow_ids - {each.workflow_id for each in members}):
        for each in members:
            if any(name == child for child, _ in each.children):
                raise Refused(f"{name!r} is a child of {each.workflow_id!r}, and goes with it. Nothing was changed")
        raise Refused(f"this rewind has no workflow {name[:200]!r}. Nothing was changed")
