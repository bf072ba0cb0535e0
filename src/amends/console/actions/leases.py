"""The leases by which one process at a time writes the decisions of a bulk action or a rewind.

A bulk action's preview is kept for a day. If the console dies during a run, another replica or the restarted console
continues the run after about ten seconds, in the same operator's name. No undo runs twice, and repeating the request
adds nothing. The run stops instead if it began over an hour ago, its API token has been revoked, or the login settings
have changed. Its remaining members are then `maybe-written`, and an operator can run it again.
"""

# ruff: noqa: S608 - SQL is composed only of constants; values are always parameters

from __future__ import annotations

import logging
import secrets
import threading
from collections.abc import Callable, Container, Iterator
from contextlib import contextmanager, suppress
from dataclasses import dataclass

from amends.console.decisions.incidents import Refused
from amends.console.store.database import Database, StoreError, Transaction
from amends.console.store.database.signed_json import SignedJson

log = logging.getLogger(__name__)


LEASE_MS = 10_000


class UnknownBulk(Refused):
    """The preview has expired, or was made by a console with another database or signing key."""


@dataclass(frozen=True, slots=True)
class Run:
    """Who runs a bulk action, and why. Every decision carries the first three, whichever replica writes it."""

    by: str
    reason: str
    evidence: str = ""
    login: str = ""  # from `Access.record_login`
    started_at_ms: int = 0


@dataclass(frozen=True, slots=True)
class Lease:
    """The right to write the decisions of a run, until another process takes it over."""

    bulk_id: str
    holder: str
    run: Run
    unattended_ms: int = 0  # for how long the previous lease had been expired


class LeasedActions:
    """A table of actions with signed rows, and a table of their frozen members. Raises StoreError.

    The first has the columns `id`, `run`, `holder`, `lease_until_ms` and `expires_at_ms`. The second has `bulk_id`.
    """

    def __init__(self, database: Database, secret: bytes, table: str, members_table: str) -> None:
        self._database = database
        self._json = SignedJson(secret)
        self._table = table
        self._members_table = members_table

    def _decode[T](self, text: str, shape: type[T], *row: object) -> T:
        if (value := self._json.decode(text, shape, *row)) is None:
            raise UnknownBulk(
                "this bulk action was stored by a console with another signing key, or has been altered in the "
                "database. Preview the action again: whatever has already been decided is left out"
            )
        return value

    def take_over(self, now_ms: int, held: Container[str] = (), only: str | None = None) -> Lease | None:
        """Return a new lease on the run whose lease has been expired for the longest time, except those `held`."""
        with self._database.reading() as db:
            found = db.all(
                f"SELECT id, holder, run, lease_until_ms FROM {self._table} WHERE holder != '' "
                "AND lease_until_ms <= ?1 AND expires_at_ms > ?1 ORDER BY lease_until_ms",
                now_ms,
            )
        for bulk_id, previous, text, until_ms in found:
            # A run that this process cannot verify is left to a replica with the same key, or expires.
            if (
                bulk_id not in held
                and only in (None, bulk_id)
                and (run := self._json.decode(text, Run, "run", bulk_id)) is not None
            ):
                return self._take(Lease(bulk_id, secrets.token_hex(8), run, now_ms - until_ms), previous, now_ms)
        return None

    def _take(self, lease: Lease, previous: str, now_ms: int) -> Lease | None:
        with self._database.writing() as db:
            taken = db.execute(
                f"UPDATE {self._table} SET holder = ?, lease_until_ms = ? WHERE id = ? AND holder = ? "
                "AND lease_until_ms <= ?",
                *(lease.holder, now_ms + LEASE_MS, lease.bulk_id, previous, now_ms),
            )
        return lease if taken else None

    def renew(self, lease: Lease, now_ms: int) -> bool:
        """Renew a lease. Return False if another process has taken over."""
        with self._database.writing() as db:
            return self._renew(db, lease, now_ms)

    def _renew(self, db: Transaction, lease: Lease, now_ms: int) -> bool:
        db.lock(f"bulk {lease.bulk_id}")
        sql = f"UPDATE {self._table} SET lease_until_ms = ? WHERE id = ? AND holder = ?"
        return bool(db.execute(sql, now_ms + LEASE_MS, lease.bulk_id, lease.holder))

    @contextmanager
    def renewing(self, lease: Lease, clock: Callable[[], int]) -> Iterator[None]:
        """Renew a lease in the background, because one batch may wait for Kafka for longer than it lasts."""
        ended = threading.Event()

        def renew() -> None:
            while not ended.wait(LEASE_MS / 5_000):
                with suppress(StoreError):  # the run itself fails when it saves its batch
                    self.renew(lease, clock())

        threading.Thread(target=renew, name="amends-bulk-lease", daemon=True).start()
        try:
            yield
        finally:
            ended.set()

    def end_leases(self, now_ms: int) -> None:
        """End every lease now. Only a process that has the database to itself may do this."""
        with self._database.writing() as db:
            db.execute(f"UPDATE {self._table} SET lease_until_ms = ?1 WHERE lease_until_ms > ?1", now_ms)

    def release(self, lease: Lease) -> None:
        """Record that a run has dealt with every member."""
        with self._database.writing() as db:
            db.execute(f"UPDATE {self._table} SET holder = '' WHERE id = ? AND holder = ?", lease.bulk_id, lease.holder)

    def delete_expired(self, now_ms: int) -> None:
        with self._database.writing() as db:
            sql = f"SELECT id, holder FROM {self._table} WHERE expires_at_ms <= ? ORDER BY expires_at_ms DESC"
            for bulk_id, holder in db.all(sql, now_ms):
                if self._delete(db, bulk_id, holder) and holder:
                    log.error(
                        "bulk action %s could not be finished before it expired, and is dropped. The audit trail has "
                        "the decisions that were written. Preview it again to do the rest",
                        bulk_id,
                    )

    def _delete(self, db: Transaction, bulk_id: str, holder: str) -> bool:
        """Delete an action and return True, unless its holder has changed."""
        db.lock(f"bulk {bulk_id}")
        if not db.execute(f"DELETE FROM {self._table} WHERE id = ? AND holder = ?", bulk_id, holder):
            return False
        db.execute(f"DELETE FROM {self._members_table} WHERE bulk_id = ?", bulk_id)
        return True
