"""Controls and runs every rollback of several workflows, however they were selected, and applies the limits."""

from __future__ import annotations

import logging
import secrets
import threading
import time
from collections.abc import Callable, Collection, Iterator, Mapping, Sequence
from contextlib import contextmanager, suppress
from dataclasses import replace
from functools import partial
from itertools import chain

from amends.common.clock import wall_ms
from amends.common.errors import SettingsWrong
from amends.console.actions.interfaces import ROLLBACK_PREFIX, Ledger
from amends.console.actions.leases import LEASE_MS, Run, UnknownBulk
from amends.console.decisions.incidents import Refused
from amends.console.decisions.model import Action
from amends.console.decisions.planning.dispatch import require_author, require_text
from amends.console.decisions.planning.plan import Conflict
from amends.console.decisions.rollback import OperatorRequest, RollbackTarget, build_rollback_event
from amends.console.rewind import controls, report
from amends.console.rewind.limits import ALONE_WITHIN_MS, NO_CONSOLE, AloneLimits, as_single, explain_awaited
from amends.console.rewind.messages import with_message
from amends.console.rewind.model import Member, MemberQuery, MemberStatus, Rewind, RewindStatus, list_runs, root_run
from amends.console.rewind.obstacles import list_obstacles
from amends.console.rewind.preview import warn_of_members, with_preview
from amends.console.rewind.progress import is_followed
from amends.console.rewind.runner import Runner
from amends.console.rewind.runs import Runs
from amends.console.rewind.selection import Candidate
from amends.console.rewind.storage import UNCLAIMED, Change, RewindStore
from amends.console.store import StoreError
from amends.console.store.audit.trail import Trail
from amends.console.store.database import Database
from amends.console.store.database.memory import MemoryDatabase
from amends.console.store.rows import Page
from amends.console.views.effects.footprint import Call, RunId, RunTree, list_unsettled, list_uses, sum_calls
from amends.console.views.effects.impact import build_impact
from amends.console.views.effects.order import share_overwritten
from amends.console.views.lists.csv_file import Cell, format_csv
from amends.kafka.errors import ReadTimedOut

log = logging.getLogger(__name__)

RESTORE_WAIT_S = 10
_RESTORED = "rewinds restored from"  # the key under which the store notes the source of the last restore
_UNREAD = "The console is still reading the audit trail, which counts against the limits. Try again shortly."


class Rollbacks:
    """Carries out rewinds and bulk rollbacks. Thread-safe; every method blocks. The caller checks the operator's role.

    Methods raise Refused, of which UnknownBulk means an unknown id and Conflict a stale request. Those that need the
    latest state raise KafkaFault rather than work from a console that is behind.

    Args:
        database: Holds the rewinds. Without one, they last as long as this object.
        secret: Authenticates the rewinds in the database.
    """

    def __init__(
        self,
        runs: Runs,
        ledger: Ledger,
        limits: AloneLimits = NO_CONSOLE,
        clock: Callable[[], int] = wall_ms,
        database: Database | None = None,
        secret: bytes = b"",
    ) -> None:
        self.runs = runs
        self.clock = clock
        self._ledger = ledger
        self._limits = limits
        self._rewinds = RewindStore(database or MemoryDatabase(), secret)
        self._runners: dict[str, Runner] = {}
        self._advancing = threading.Lock()
        self.awaits_audit = False
        """Set this where an `AuditKeeper` runs. Nothing that the limits count then starts before the trail is read."""

    def _restore(self, wait_s: float = 0) -> bool:
        """Take over what an earlier database knew, and return whether the count for the limits is complete."""
        store = self.runs.store
        if store is None or not self.awaits_audit:
            return True
        give_up_at = time.monotonic() + wait_s
        source = Trail(store).notes.source
        while not source:
            if time.monotonic() >= give_up_at:
                return False
            time.sleep(0.1)  # another replica may be the one that reads the trail, so only the database can tell
            source = Trail(store).notes.source
        if store.read_note(_RESTORED) != source:
            self._rewinds.restore(self.clock(), with_singles=self._limits.applies_to_all)
            store.write_note(_RESTORED, source)
        self.awaits_audit = source != "topic"  # the audit topic may still become readable, and has more entries
        return True

    def add_preview(self, rewind: Rewind, candidates: Sequence[Candidate], members: list[Member]) -> Rewind:
        """Give a selection its id and totals, and store it with its members."""
        lanes = {(call.lane, call.tool) for each in candidates for call in list_uses(each.tree) if call.lane}
        rewind = replace(rewind, id=ROLLBACK_PREFIX + secrets.token_hex(8), lanes=tuple(sorted(lanes)))
        rewind = self._complete_preview(
            replace(rewind, warning=warn_of_members(candidates, members)), members, rewind.created_by
        )
        self._rewinds.add(rewind, members)
        return self._with_obstacles(rewind)

    def _complete_preview(self, rewind: Rewind, members: list[Member], by: str) -> Rewind:
        return self.as_seen_by(self._limits.with_counted(with_preview(rewind, members), members), by, members)

    def as_seen_by(self, preview: Rewind, by: str, members: Sequence[Member] = ()) -> Rewind:
        """Return a preview that says whether `by` would need a second operator now. `members` replace the stored."""
        recent = self._rewinds.started_since(self.clock() - ALONE_WITHIN_MS)
        awaited = self._explain_awaited(preview.id, members or self._rewinds.all_members(preview.id))
        return with_message(replace(preview, second_person=awaited or self._limits.explain(preview, by, recent)))

    def _explain_awaited(self, rewind_id: str, members: Sequence[Member]) -> str:
        awaited = self._find_members(lambda each: each.status is RewindStatus.NEEDS_SECOND and each.id != rewind_id)
        runs = (
            run
            for each in members
            if each.status is MemberStatus.READY and not each.is_running
            for run in list_runs(each)
        )
        return explain_awaited(runs, awaited)

    def _find_members(self, is_wanted: Callable[[Rewind], bool]) -> dict[RunId, str]:
        """Return the runs that some rewinds have yet to roll back, each with the id of its rewind."""
        return {
            run: rewind.id
            for rewind in filter(is_wanted, self.recent())
            for member in self._rewinds.all_members(rewind.id)
            if member.status in (MemberStatus.READY, MemberStatus.ROLLING_BACK)
            for run in list_runs(member)
        }

    def admit(self, runs: Collection[RunId], by: str, *, dry_run: bool) -> dict[RunId, str]:
        """Return why `by` may not roll back some of these runs alone, and count the others against the limits."""
        if self.runs.store is None:  # a command that uses Kafka directly knows no limits
            return {}
        # Rolling back a running workflow stops its agent, which must never wait for a second operator.
        trees = {run: tree for run, tree in self.runs.read_trees(runs).items() if not _is_running(tree)}
        if not trees:
            return {}
        awaited = self._find_members(lambda each: each.status is RewindStatus.NEEDS_SECOND)
        now_ms = self.clock()
        reasons = {run: explain_awaited(tree, awaited) for run, tree in trees.items()}
        refused = {run: why for run, why in reasons.items() if why}
        if self._limits.applies_to_all and not self._restore(RESTORE_WAIT_S):
            refused = dict.fromkeys(trees, _UNREAD)
        elif self._limits.applies_to_all:
            # The members of a running bulk rollback were counted when it started.
            counted = self._find_members(lambda each: each.status is RewindStatus.RUNNING and each.filter is not None)
            alone = {run: tree for run, tree in trees.items() if run not in refused and run not in counted}
            single = as_single(alone, by, now_ms)
            since_ms = now_ms - ALONE_WITHIN_MS
            explain = partial(self._limits.explain, single, by)
            if dry_run or not alone:
                why = explain(self._rewinds.started_since(since_ms))
            else:
                why = self._rewinds.count_single(single, since_ms, explain)
            if why:
                refused |= dict.fromkeys(alone, f"{why} Start a rewind instead, which a second operator can confirm.")
        return refused

    def get(self, rewind_id: str) -> Rewind:
        """Return a rewind. This reads few rows, so it can be polled."""
        return self._with_obstacles(self._rewinds.read(rewind_id, self.clock()).rewind)

    def recent(self) -> list[Rewind]:
        """Return the latest rewinds and previews, newest first."""
        self._restore()
        return self._rewinds.recent(self.clock())

    def members(
        self, rewind_id: str, query: MemberQuery | None = None, after: str | None = None, limit: int | None = 50
    ) -> Page[Member]:
        """Return a page of members, in the order of their rollbacks."""
        return self._rewinds.members(self.get(rewind_id).id, query or MemberQuery(), after, limit)

    def report_rows(self, rewind_id: str) -> Iterator[list[Cell]]:
        """Return the rows of the report, which have `report.COLUMNS`."""
        return report.list_rows(self._rewinds.all_members(self.get(rewind_id).id))

    def report_csv(self, rewind_id: str) -> bytes:
        return format_csv(report.COLUMNS, self.report_rows(rewind_id))

    def _with_obstacles(self, rewind: Rewind) -> Rewind:
        """Add the current obstacles. They are never stored, because they can end while a preview is open."""
        store = self.runs.store
        if rewind.status not in controls.NOT_STARTED or store is None:
            return rewind
        return replace(rewind, obstacles=tuple(list_obstacles(store, rewind, self.clock())))

    def start(
        self,
        rewind_id: str,
        version: int,
        by: str,
        reason: str,
        *,
        limit: int | None = None,
        login: str = "",
        accept_irreversible: bool = False,
    ) -> Rewind:
        """Start the rewind as its preview of `version` showed it, or confirm it as the second person.

        Args:
            limit: Pause after this many workflows.
            login: The operator's login, which the runner keeps checking.
            accept_irreversible: Accept the previewed irreversible calls as losses. The second person must say the same.
        """
        require_name(by)
        require_text(reason=reason)
        controls.require_limit(limit)
        # Check a sample request, so that the operator learns now if the runner could not write the real ones.
        target = RollbackTarget("-", 0, None)
        try:
            self._ledger.check([build_rollback_event(target, OperatorRequest(by, reason), self.clock())])
        except SettingsWrong as wrong:
            raise Refused(str(wrong)) from None
        now_ms = self.clock()
        members = self._rewinds.all_members(rewind_id)
        ended = self._read_ended(members)
        members = [ended.get(each.number, each) for each in members]
        counted = self._limits.with_counted(self._rewinds.read(rewind_id, now_ms).rewind, members).counted
        is_counted = counted is None or counted.workflows > 0  # None: it is a rewind, which counts in full
        if is_counted and not self._restore(RESTORE_WAIT_S):
            raise ReadTimedOut(f"Nothing was written. {_UNREAD}")
        awaited = self._explain_awaited(rewind_id, members)
        with self._starting(rewind_id, by) as row:
            recent = (each for each in row.recent if each.started_at_ms > now_ms - ALONE_WITHIN_MS)
            before = row.rewind
            if before.status is RewindStatus.PREVIEW:
                row.rewind = replace(before, accepts_irreversible=accept_irreversible)
                if ended:
                    row.rewind = self._limits.with_counted(with_preview(row.rewind, members), members)
                    row.members = list(ended.values())
            elif accept_irreversible and not before.accepts_irreversible:
                raise Refused("only the operator who starts a rewind can accept its irreversible calls")
            elif before.status is RewindStatus.NEEDS_SECOND and accept_irreversible != before.accepts_irreversible:
                raise Conflict(
                    f"Nothing was written. {before.started_by} has accepted this rewind's irreversible calls as "
                    "losses, and you have not. Review it, and confirm on its page or with --accept-irreversible"
                )
            second_person = awaited or self._limits.explain(row.rewind, by, recent)
            row.rewind = controls.start(row.rewind, version, by, reason, limit, second_person, now_ms)
            if row.members and row.rewind.status is RewindStatus.NEEDS_SECOND:  # an open form shows the old totals
                row.rewind = replace(row.rewind, version=version + 1)
            if before.started_by != row.rewind.started_by:
                row.run = Run(by, row.rewind.reason, login=login, started_at_ms=now_ms)
        return row.rewind

    def _read_ended(self, members: Sequence[Member]) -> dict[int, Member]:
        """Return the members that were running in the preview and have succeeded since. The limits apply to those."""
        running = [each for each in members if each.is_running and each.status is MemberStatus.READY]
        if self.runs.store is None:
            return {}
        trees = self.runs.read_trees(root_run(each) for each in running)
        ended = {}
        for each in running:
            tree = trees.get(root_run(each))
            if not tree or _is_running(tree):
                continue
            calls = () if each.is_covered else list_unsettled(tree)
            impact = build_impact([sum_calls(calls, self.clock())])
            ended[each.number] = replace(each, is_running=False, children=tuple(tree)[1:], impact=impact)
        return ended

    def pause(self, rewind_id: str, by: str) -> Rewind:
        """Begin no more rollbacks until the rewind is continued."""
        require_name(by)
        with self._changing(rewind_id, by) as row:
            row.rewind = controls.pause(row.rewind, by)
        return row.rewind

    def resume(self, rewind_id: str, by: str, *, limit: int | None = None, login: str = "") -> Rewind:
        """Continue a paused rewind in the name of `by`: for `limit` more workflows, or to its end."""
        require_name(by)
        controls.require_limit(limit)
        with self._starting(rewind_id, by) as row:
            if row.rewind.status is RewindStatus.PAUSED:
                row.run = Run(by, row.rewind.reason, login=login, started_at_ms=self.clock())
            row.rewind = controls.resume(row.rewind, by, limit)
        return row.rewind

    def stop(self, rewind_id: str, by: str) -> Rewind:
        """Begin no more rollbacks, permanently. Those that have begun go on."""
        require_name(by)
        with self._changing(rewind_id, by) as row:
            row.rewind = controls.stop(row.rewind, by, self.clock())
        return row.rewind

    @contextmanager
    def _starting(self, rewind_id: str, by: str) -> Iterator[Change]:
        """Change a rewind's status. Raise Conflict if it would run at the same time as one that shares a record."""
        is_urgent = self._rewinds.read(rewind_id, self.clock()).rewind.filter is not None  # it waits for no other
        running = [] if is_urgent else [each.id for each in self.recent() if each.status is RewindStatus.RUNNING]
        # The records are compared before the transaction, because that is slow. A rewind that starts in between has
        # not been compared, so it counts as a conflict below.
        has_others = bool(running) and rewind_id not in running
        ours = self._read_unfinished(rewind_id) if has_others else {}
        apart = {other for other in running if not (ours and _share(ours, self._read_unfinished(other)))}
        # The limits need only the last day's rewinds, but a conflict can be with one of any age.
        started_since_ms = self.clock() - ALONE_WITHIN_MS if is_urgent else 0
        with self._changing(rewind_id, by, started_since_ms) as row:
            was_running = row.rewind.status is RewindStatus.RUNNING
            yield row
            has_begun = row.rewind.status is RewindStatus.RUNNING and not was_running
            if is_urgent or not has_begun:
                return
            for other in row.recent:
                if other.status is RewindStatus.RUNNING and other.id not in apart:
                    why = "shares a record with it" if other.id in running else "has only just started"
                    raise Conflict(
                        f"this rewind must wait, because the running rewind {other.id} {why}. Try again when that one "
                        "has finished or is paused. The newer workflows should be rewound first"
                    )

    def _read_unfinished(self, rewind_id: str) -> dict[RunId, list[Call]]:
        """Return the calls of each member that has yet to be rolled back, or to finish its rollback."""
        members = (m for m in self._rewinds.all_members(rewind_id) if m.status is MemberStatus.READY or is_followed(m))
        trees = self.runs.read_trees((each.workflow_id, each.workflow_offset) for each in members)
        return {run: list_uses(tree) for run, tree in trees.items()}

    @contextmanager
    def _changing(self, rewind_id: str, by: str, started_since_ms: int | None = None) -> Iterator[Change]:
        """Change a rewind's status, and offer it to the runners if it now has work to do."""
        with self._rewinds.changing(rewind_id, self.clock(), started_since_ms=started_since_ms) as row:
            before = row.rewind
            yield row
            if row.rewind != before:
                row.rewind = with_message(row.rewind)
                if self.runs.store is not None:  # which has the audit trail
                    row.activity = by, *controls.describe_change(before, row.rewind)
                # A bulk rollback stops its running workflows even while it waits for a second operator.
                is_urgent = row.rewind.status is RewindStatus.NEEDS_SECOND and row.rewind.filter is not None
                has_work = row.rewind.status is RewindStatus.RUNNING or is_urgent
                if has_work and not row.holder:
                    row.holder = UNCLAIMED

    def advance(self, may_operate: Callable[[str], bool] = lambda login: True, *, only: str | None = None) -> bool:
        """Take one step in each rewind that no other process runs. Return whether to call this again soon.

        A rewind pauses if `may_operate` rejects the login of the operator who started or last continued it.
        """
        with self._advancing:
            lease = self._rewinds.take_over(self.clock(), self._runners, only)
            if lease is not None:
                self._runners[lease.bulk_id] = Runner(lease, self._rewinds, self.runs, self._ledger, self.clock)
            is_busy = lease is not None
            for rewind_id, runner in [each for each in self._runners.items() if only in (None, each[0])]:
                try:
                    with self._rewinds.renewing(runner.lease, self.clock):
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
                    # A lease that was renewed this long ago expires now.
                    self._rewinds.renew(runner.lease, self.clock() - LEASE_MS)
            self._runners.clear()
            self._advancing.release()

    def delete_expired(self) -> None:
        self._rewinds.delete_expired(self.clock())
        self._rewinds.expire_reasons(self.clock())


def _is_running(tree: RunTree) -> bool:
    return any(run.is_running for run in tree.values())


def _share(ours: Mapping[RunId, list[Call]], theirs: Mapping[RunId, list[Call]]) -> bool:
    """Return whether two rewinds share a record that an undo overwrites, except in workflows that both have."""
    return any(
        share_overwritten(chain(*one.values()), chain(*(other[run] for run in other.keys() - one.keys())))
        for one, other in ((ours, theirs), (theirs, ours))
    )


def require_name(by: str) -> None:
    require_author(Action.UNDO, by, "-")
