"""Keeps bulk actions in the database, so that any replica can show one, run it or finish it.

A preview freezes its members, one row each, so a run applies to exactly what the operator saw. The process that writes
the decisions holds a lease on the action. The lease only avoids duplicate work: a decision names the version of its
subject, so the processor ignores a second copy.
"""

from __future__ import annotations

import secrets
from collections.abc import Mapping
from dataclasses import replace

from amends.console.actions.leases import LEASE_MS as LEASE_MS
from amends.console.actions.leases import Lease as Lease
from amends.console.actions.leases import LeasedActions
from amends.console.actions.leases import Run as Run
from amends.console.actions.leases import UnknownBulk as UnknownBulk
from amends.console.decisions.model import Bulk, BulkMember
from amends.console.decisions.planning.bulk import with_members
from amends.console.store.database import Database

BULKS_MAX = 200
MEMBERS_KEPT_MAX = 200_000
KEPT_MS = 86_400_000
"""How long an action is kept after its preview, or after its last run has started."""
RESUMED_WITHIN_MS = 3_600_000
"""How long after its start a run is continued without an operator. Later, the operator may no longer want it."""

# `holder` is "" unless a run is writing decisions, or was when its process died.
_TABLES = """
CREATE TABLE IF NOT EXISTS shared_bulks (
    id TEXT PRIMARY KEY, preview TEXT, members INT, run TEXT, holder TEXT, lease_until_ms INT, expires_at_ms INT
);
CREATE INDEX IF NOT EXISTS shared_bulks_by_lease ON shared_bulks (lease_until_ms) WHERE holder != '';
CREATE TABLE IF NOT EXISTS shared_bulk_members (
    bulk_id TEXT, number INT, state TEXT, value TEXT, PRIMARY KEY (bulk_id, number)
)
"""
_SAVE = "UPDATE shared_bulk_members SET state = ?, value = ? WHERE bulk_id = ? AND number = ?"


class BulkStore(LeasedActions):
    """The recent bulk actions. Members are numbered by their position in the preview. Raises StoreError.

    Args:
        secret: Authenticates the previews, members and runs. Those that were written without it are never acted on.
    """

    def __init__(self, database: Database, secret: bytes = b"") -> None:
        super().__init__(database, secret, "shared_bulks", "shared_bulk_members")
        database.create_tables(_TABLES)

    def add(self, preview: Bulk, now_ms: int) -> None:
        """Store a preview. Beyond the limits, delete the oldest actions that are not running."""
        text = self._json.encode(with_members(preview, ()), "preview", preview.id)
        row = (preview.id, text, len(preview.members), "", "", 0, now_ms + KEPT_MS)
        rows = [(preview.id, n, *self._encode_member(preview.id, n, each)) for n, each in enumerate(preview.members)]
        with self._database.writing() as db:
            members = len(rows)
            others = db.all("SELECT id, members FROM shared_bulks WHERE holder = '' ORDER BY expires_at_ms DESC")
            for count, (bulk_id, size) in enumerate(others, 2):
                members += size
                if count > BULKS_MAX or members > MEMBERS_KEPT_MAX:
                    self._delete(db, bulk_id, "")
            db.insert("shared_bulks", [row])
            db.insert("shared_bulk_members", rows)

    def get(self, bulk_id: str, now_ms: int) -> tuple[Bulk, bool]:
        """Return a bulk action, and whether its decisions are still being written. Raises UnknownBulk."""
        with self._database.reading() as db:
            found = db.all(
                "SELECT preview, run, holder FROM shared_bulks WHERE id = ? AND expires_at_ms > ?", bulk_id, now_ms
            )
            members = db.all("SELECT value FROM shared_bulk_members WHERE bulk_id = ? ORDER BY number", bulk_id)
        if not found:
            raise UnknownBulk(
                "this preview is no longer known, for example because it is more than a day old. Preview the action "
                "again: whatever has already been decided is left out"
            )
        preview, run, holder = found[0]
        run_by = self._decode(run, Run, "run", bulk_id).by if run else ""
        bulk = replace(self._decode(preview, Bulk, "preview", bulk_id), run_by=run_by)
        decoded = [self._decode(value, BulkMember, "member", bulk_id, n) for n, (value,) in enumerate(members)]
        return with_members(bulk, decoded), bool(holder)

    def _encode_member(self, bulk_id: str, number: int, member: BulkMember) -> tuple[str, str]:
        return member.state.value, self._json.encode(member, "member", bulk_id, number)

    def start(self, bulk_id: str, run: Run, now_ms: int) -> Lease | None:
        """Record a run and return its lease. Return None if a run is unfinished, or has left nothing to write."""
        lease = Lease(bulk_id, secrets.token_hex(8), run)
        with self._database.writing() as db:
            db.lock(f"bulk {bulk_id}")  # the next statement then sees everything that an earlier run has saved
            started = db.execute(
                "UPDATE shared_bulks SET run = ?2, holder = ?3, lease_until_ms = ?4, expires_at_ms = ?5 "
                "WHERE id = ?1 AND holder = '' AND (run = '' OR EXISTS (SELECT 1 FROM shared_bulk_members "
                "WHERE bulk_id = ?1 AND state IN ('ready', 'not-written', 'maybe-written')))",
                *(bulk_id, self._json.encode(run, "run", bulk_id), lease.holder, now_ms + LEASE_MS, now_ms + KEPT_MS),
            )
        return lease if started else None

    def save(self, lease: Lease, members: Mapping[int, BulkMember], now_ms: int) -> bool:
        """Renew a lease and store members. Return False, and store nothing, if another process has taken over."""
        rows = [(*self._encode_member(lease.bulk_id, n, each), lease.bulk_id, n) for n, each in members.items()]
        with self._database.writing() as db:
            if is_held := self._renew(db, lease, now_ms):
                db.many(_SAVE, rows)
        return is_held

    def save_results(self, before: Bulk, after: Bulk) -> None:
        """Store the members that have changed, except those whose state another process has changed meanwhile."""
        rows = [
            (*self._encode_member(before.id, number, new), before.id, number, old.state.value)
            for number, (old, new) in enumerate(zip(before.members, after.members, strict=True))
            if new != old
        ]
        if rows:
            with self._database.writing() as db:
                db.lock(f"bulk {before.id}")
                db.many(f"{_SAVE} AND state = ?", rows)
