"""Keeps rewinds in the database, so that any replica can show one, control it or run it.

A rewind's totals are in its own row, so polling reads no members. Operators only change that row. The process that
holds the lease finds the change there, and is the only one that changes the members of a rewind that has started.
"""

# ruff: noqa: S608 - SQL is composed only of constants; values are always parameters

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import contextmanager
from dataclasses import dataclass, field, replace

from amends.console.actions.bulk import BULKS_MAX, KEPT_MS, MEMBERS_KEPT_MAX
from amends.console.actions.interfaces import ROLLBACK_PREFIX
from amends.console.actions.leases import LeasedActions, Run, UnknownBulk
from amends.console.decisions.model import Activity
from amends.console.rewind.model import LaterUse, Member, MemberQuery, Rewind
from amends.console.rewind.recovery import AuditRow, recover
from amends.console.store.audit.activity import store_activity
from amends.console.store.database import Database, Reader, replacing
from amends.console.store.filters import InvalidCursorError
from amends.console.store.paging import Where, build_page, prefix_range, rows_wanted
from amends.console.store.rows import Page
from amends.console.views.decision_outcomes import IGNORED

REPORT_KEPT_MS = 90 * 86_400_000
"""How long a rewind is kept after it has started. A preview is kept for `KEPT_MS`."""

# The words by which `_upgrade` reads the members that releases up to 0.5.0 have stored.
_ELSEWHERE = "Its rollback was requested outside this rewind."
_A_RESOURCE = "a resource of "
EXPIRED_REASON = "(expired with the ledger)"
UNCLAIMED = "unclaimed"
"""The holder of a rewind that has work to do. Its lease has already expired, so the first runner takes it."""

_TABLES = """
CREATE TABLE IF NOT EXISTS shared_rewinds (
    id TEXT PRIMARY KEY, value TEXT, members INT, run TEXT, holder TEXT, lease_until_ms INT, expires_at_ms INT,
    created_at_ms INT, started_at_ms INT
);
CREATE TABLE IF NOT EXISTS shared_rewind_members (
    bulk_id TEXT, number INT, workflow_id TEXT, cannot_undo BOOL, status TEXT, cause TEXT, with_later BOOL, value TEXT,
    PRIMARY KEY (bulk_id, number)
)
"""
_LIMITS_ONLY = -1
"""In the column `members`, marks a row that only counts against an operator's limits, and is never shown or run."""
_IS_SHOWN = f"members > {_LIMITS_ONLY}"
_PLACEHOLDER_RUN = "-"
"""The column `run` of single rollbacks. An empty one would mark a preview, which `add` may delete to make room."""
_BEFORE_FIRST_MEMBER = -1
_CURSOR_DIGITS_MAX = 9  # so that a cursor fits the column `number`
_STARTING = "starting a rewind"
"""The lock that keeps two rollbacks from each passing the limits without counting the other."""
_REPLACE_MEMBER = replacing("bulk_id, number", "status, cause, with_later, value")


@dataclass(slots=True)
class Change:
    """A rewind's row, which is saved at the end of `RewindStore.changing` together with `members`."""

    rewind: Rewind
    run: Run | None  # who answers for its decisions, once an operator has started it
    holder: str
    recent: Sequence[Rewind] = ()  # the others that have started since a given time
    members: list[Member] = field(default_factory=list)
    activity: tuple[str, Activity, str] | None = None  # for the audit trail: the operator, the action and a note


def _upgrade(member: Member) -> Member:
    """Fill in what was stored only as text: `is_elsewhere` by release 0.4.0, and a use's `tool` up to 0.5.0."""
    if member.note.startswith(_ELSEWHERE):
        member = replace(member, is_elsewhere=True)
    if member.later or member.outside:
        member = replace(member, later=_with_tools(member.later), outside=_with_tools(member.outside))
    return member


def _with_tools(uses: tuple[LaterUse, ...]) -> tuple[LaterUse, ...]:
    return tuple(replace(use, tool=use.tool or use.resource.partition(_A_RESOURCE)[2]) for use in uses)


def _is_cursor(text: str) -> bool:
    return text.isascii() and text.isdecimal() and len(text) <= _CURSOR_DIGITS_MAX


class RewindStore(LeasedActions):
    """The recent rewinds. Rows that were written without `secret` are never acted on. Raises UnknownBulk."""

    def __init__(self, database: Database, secret: bytes = b"") -> None:
        super().__init__(database, secret, "shared_rewinds", "shared_rewind_members")
        database.create_tables(_TABLES)

    def add(self, rewind: Rewind, members: Sequence[Member]) -> None:
        """Store a preview. Beyond the limits, delete the oldest previews that no operator has started."""
        text = self._json.encode(rewind, "rewind", rewind.id)
        now_ms = rewind.created_at_ms
        rows = self._encode_members(rewind.id, members)
        with self._database.writing() as db:
            total = len(rows)
            others = db.all("SELECT id, members FROM shared_rewinds WHERE run = '' ORDER BY created_at_ms DESC")
            for count, (other, size) in enumerate(others, 2):  # the new preview is the first
                total += size
                if count > BULKS_MAX or total > MEMBERS_KEPT_MAX:
                    self._delete(db, other, "")
            db.insert("shared_rewinds", [(rewind.id, text, len(rows), "", "", 0, now_ms + KEPT_MS, now_ms, 0)])
            db.insert("shared_rewind_members", rows)

    def _encode_members(self, rewind_id: str, members: Iterable[Member]) -> list[tuple[object, ...]]:
        return [
            (
                *(rewind_id, each.number, each.workflow_id, bool(each.impact.cannot_undo.calls)),
                *(each.status.value, str(each.cause or ""), bool(each.later)),
                self._json.encode(each, "rewind member", rewind_id, each.number),
            )
            for each in members
        ]

    def read(self, rewind_id: str, now_ms: int) -> Change:
        """Return a rewind's row."""
        with self._database.reading() as db:
            return self._read(db, rewind_id, now_ms)

    def _read(self, db: Reader, rewind_id: str, now_ms: int) -> Change:
        sql = f"SELECT value, run, holder FROM shared_rewinds WHERE id = ? AND {_IS_SHOWN} AND expires_at_ms > ?"
        # The id is a client's input, and PostgreSQL rejects text with a null character.
        found = db.all(sql, rewind_id, now_ms) if rewind_id.isprintable() else []
        if not found:
            raise UnknownBulk(
                f"there is no rewind {rewind_id[:100]!r}. A preview is kept for a day, and a report for 90 days. "
                "Preview the selection again: whatever has already been rolled back is left out"
            )
        text, run, holder = found[0]
        rewind = self._decode(text, Rewind, "rewind", rewind_id)
        return Change(rewind, self._decode(run, Run, "run", rewind_id) if run else None, holder)

    def recent(self, now_ms: int) -> list[Rewind]:
        """Return the newest rewinds. Those that an operator has started come before mere previews in the limit."""
        with self._database.reading() as db:
            order = f"ORDER BY holder != '' DESC, run != '' DESC, created_at_ms DESC LIMIT {BULKS_MAX}"
            found = self._list(db, f"{_IS_SHOWN} AND expires_at_ms > ? {order}", now_ms)
        return sorted(found, key=lambda each: each.created_at_ms, reverse=True)

    def started_since(self, at_ms: int) -> list[Rewind]:
        """Return the rewinds and the single rollbacks that have started after a time."""
        with self._database.reading() as db:
            return self._list(db, "started_at_ms > ?", max(at_ms, 0))

    def count_single(self, single: Rewind, since_ms: int, explain: Callable[[list[Rewind]], str]) -> str:
        """Store single rollbacks, or return why `explain` refuses them, given what has started since a time.

        They are stored as one rewind that is marked `_LIMITS_ONLY`.
        """
        at_ms = single.started_at_ms
        text = self._json.encode(single, "rewind", single.id)
        with self._database.writing() as db:
            db.lock(_STARTING)
            recent = self._list(db, "started_at_ms > ?", max(since_ms, 0))
            why = explain(recent)
            if not why:
                row = single.id, text, _LIMITS_ONLY, _PLACEHOLDER_RUN, "", 0, at_ms + KEPT_MS, at_ms, at_ms
                db.insert("shared_rewinds", [row], replacing("id", "value, expires_at_ms, started_at_ms"))
        return why

    def restore(self, now_ms: int, *, with_singles: bool) -> None:
        """Add the rollbacks that only the audit trail knows. All but interrupted rewinds are stored as single ones."""
        columns = f"{', '.join(AuditRow._fields)} FROM audit WHERE outcome != '{IGNORED}' AND at_ms > ?"
        with self._database.writing() as db:
            db.lock(_STARTING)
            is_lost = f"bulk_id LIKE ? AND bulk_id NOT IN (SELECT id FROM shared_rewinds WHERE {_IS_SHOWN})"
            sql = f"SELECT bulk_id, {columns} AND {is_lost} ORDER BY at_ms, run"
            rows = db.all(sql, now_ms - REPORT_KEPT_MS, f"{ROLLBACK_PREFIX}%")
            if with_singles:
                # From its first rollback on, this database has counted the single ones itself.
                known_from_ms = db.one("SELECT min(created_at_ms) FROM shared_rewinds WHERE run != ''") or now_ms
                sql = f"SELECT identity, {columns} AND at_ms < ? AND bulk_id = '' AND action = 'undo'"
                rows += db.all(sql, now_ms - KEPT_MS, known_from_ms)
            lost: dict[str, list[AuditRow]] = {}
            for name, *values in rows:
                lost.setdefault(name, []).append(AuditRow(*values))
            for name, entries in lost.items():
                rewind = recover(name, entries)
                text = self._json.encode(rewind, "rewind", name)
                run = self._json.encode(Run(rewind.started_by, ""), "run", name)
                members = 0 if rewind.is_interrupted else _LIMITS_ONLY
                kept_ms = REPORT_KEPT_MS if rewind.is_interrupted else KEPT_MS
                at_ms = rewind.started_at_ms
                row = name, text, members, run, "", 0, at_ms + kept_ms, rewind.created_at_ms, at_ms
                db.insert("shared_rewinds", [row], replacing("id", "value, members, expires_at_ms"))

    def is_requested_by_another(self, rewind_id: str, member: Member) -> bool:
        """Return whether the audit trail has another rewind's request to roll a member back."""
        sql = "SELECT 1 FROM audit WHERE workflow_id = ? AND run = ? AND action = 'undo' AND bulk_id NOT IN ('', ?)"
        with self._database.reading() as db:
            return bool(db.all(sql, member.workflow_id, member.workflow_offset, rewind_id))

    def _list(self, db: Reader, condition: str, at_ms: int) -> list[Rewind]:
        rows = db.all(f"SELECT id, value FROM shared_rewinds WHERE {condition}", at_ms)
        decoded = (self._json.decode(text, Rewind, "rewind", name) for name, text in rows)
        return [each for each in decoded if each is not None]  # None: the row was not written with our secret

    def expire_reasons(self, now_ms: int) -> None:
        """Remove the reason of each rewind once the audit trail has dropped that of one of its decisions."""
        has_expired = (
            "EXISTS (SELECT 1 FROM audit a WHERE a.bulk_id = shared_rewinds.id AND NOT a.has_text AND a.run >= 0)"
        )
        with self._database.reading() as db:
            found = self._list(db, f"run != '' AND expires_at_ms > ? AND {has_expired}", now_ms)
        for rewind in (each for each in found if each.reason != EXPIRED_REASON):
            with self.changing(rewind.id, now_ms) as row:
                row.rewind = replace(row.rewind, reason=EXPIRED_REASON)
                if row.run is not None:
                    row.run = replace(row.run, reason=EXPIRED_REASON)

    def members(self, rewind_id: str, query: MemberQuery, after: str | None, limit: int | None) -> Page[Member]:
        where = Where(bulk_id=rewind_id, status=query.status and query.status.value)
        # Every value is at least false, so a flag that is not set matches all members.
        where.add("t.with_later >= ? AND t.cannot_undo >= ?", query.with_later, query.cannot_undo)
        if query.cause is not None:
            where.add("t.cause = ?", query.cause.value)
        if query.text:
            where.add("t.workflow_id BETWEEN ? AND ?", *prefix_range(query.text))
        if after and not _is_cursor(after):
            raise InvalidCursorError(f"{after[:100]!r} is not a position in this list: start again from the first page")
        source = f"FROM shared_rewind_members t WHERE {where}"
        with self._database.reading() as db:
            total = db.one(f"SELECT count(*) {source}", *where.parameters)
            sql = f"SELECT number, value {source} AND number > ? ORDER BY number LIMIT ?"
            rows = db.all(sql, *where.parameters, int(after or _BEFORE_FIRST_MEMBER), rows_wanted(limit))
        return build_page(
            rows,
            limit,
            lambda row: _upgrade(self._decode(row.value, Member, "rewind member", rewind_id, row.number)),
            lambda row: str(row.number),
            total,
        )

    def all_members(self, rewind_id: str) -> list[Member]:
        """Return the members, each at the index of its number."""
        members = list(self.members(rewind_id, MemberQuery(), None, None).rows)
        if any(member.number != number for number, member in enumerate(members)):
            raise UnknownBulk(f"members of rewind {rewind_id} are missing in the database. Preview the selection again")
        return members

    @contextmanager
    def changing(self, rewind_id: str, now_ms: int, *, started_since_ms: int | None = None) -> Iterator[Change]:
        """Change a rewind in one transaction, unless the block raises.

        With `started_since_ms`, also read `recent`, and keep other rewinds from starting meanwhile.
        """
        with self._database.writing() as db:
            locks = [f"bulk {rewind_id}"]
            if started_since_ms is not None:
                locks.append(_STARTING)
            db.lock(*locks)
            change = self._read(db, rewind_id, now_ms)
            if started_since_ms is not None:
                change.recent = self._list(db, "started_at_ms > ?", max(started_since_ms, 0))
            before = change.rewind, change.run, change.holder
            yield change
            db.insert("shared_rewind_members", self._encode_members(rewind_id, change.members), _REPLACE_MEMBER)
            if change.activity is not None:
                by, action, note = change.activity
                store_activity(db, action, by, now_ms, note, bulk_id=rewind_id)
            if change.holder == UNCLAIMED:
                db.execute("UPDATE shared_rewinds SET lease_until_ms = ? WHERE id = ?", now_ms, rewind_id)
            if (change.rewind, change.run, change.holder) != before:
                rewind = change.rewind
                started_at_ms = change.rewind.started_at_ms
                db.execute(
                    "UPDATE shared_rewinds SET value = ?, run = ?, holder = ?, started_at_ms = ?, expires_at_ms = ? "
                    "WHERE id = ?",
                    self._json.encode(rewind, "rewind", rewind_id),
                    "" if change.run is None else self._json.encode(change.run, "run", rewind_id),
                    *(change.holder, started_at_ms),
                    started_at_ms + REPORT_KEPT_MS if started_at_ms else rewind.created_at_ms + KEPT_MS,
                    rewind_id,
                )
