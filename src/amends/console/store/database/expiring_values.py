"""Stores small values with an expiry time, such as sessions and notices.

An operator logs in at one console, and the next request reaches another replica or a restarted process. So these values
are in the database, in a table that a rebuild keeps.
"""

from __future__ import annotations

import hashlib

from amends.console.store.database.base import Database, Reader, Transaction, replacing
from amends.console.store.database.signed_json import SignedJson

NEVER = 2**62

_TABLES = """
CREATE TABLE IF NOT EXISTS shared_values (
    kind TEXT, digest TEXT, owner TEXT, value TEXT, expires_at_ms INT, PRIMARY KEY (kind, digest)
);
CREATE INDEX IF NOT EXISTS shared_values_by_owner ON shared_values (kind, owner, expires_at_ms);
CREATE INDEX IF NOT EXISTS shared_values_by_expiry ON shared_values (expires_at_ms)
"""
_FIND = "SELECT value, expires_at_ms FROM shared_values WHERE kind = ? AND digest = ? AND expires_at_ms > ?"
_REPLACE = replacing("kind, digest", "owner, value, expires_at_ms")
_TRIM = """
DELETE FROM shared_values WHERE kind = ?1 AND owner = ?2 AND digest NOT IN (
    SELECT digest FROM shared_values WHERE kind = ?1 AND owner = ?2 ORDER BY expires_at_ms DESC LIMIT ?3
)"""


class ExpiringValues[T]:
    """The values of one kind, by key. Only a key's digest is stored, so a key may be a secret. Raises StoreError.

    Args:
        secret: Authenticates each value with its key and expiry. A row that was written without it counts as missing.
    """

    def __init__(self, database: Database, kind: str, shape: type[T], secret: bytes = b"") -> None:
        self._database = database
        self._kind = kind
        self._shape = shape
        self._json = SignedJson(secret)
        database.create_tables(_TABLES)

    def get(self, key: str, now_ms: int) -> T | None:
        """Return a value, or None if there is none or it has expired."""
        if not key:
            return None
        with self._database.reading() as db:
            return self._find(db, key, now_ms)

    def put(self, key: str, value: T, expires_at_ms: int, *, owner: str = "", owner_max: int = 1_000) -> None:
        """Store a value. If its owner would have more than `owner_max`, delete those that expire first."""
        with self._database.writing() as db:
            db.lock(f"{self._kind} {owner}")
            db.execute(_TRIM, self._kind, owner, owner_max - 1)
            self._replace(db, key, value, expires_at_ms, owner)

    def setdefault(self, key: str, value: T) -> T:
        """Store a value that never expires, unless the key has one. Return the one that is stored."""
        with self._database.writing() as db:
            db.lock(f"{self._kind} {key}")
            if (found := self._find(db, key, 0)) is not None:
                return found
            self._replace(db, key, value, NEVER)
        return value

    def increment(self: ExpiringValues[int], key: str, expires_at_ms: int) -> int:
        """Add one to a count that starts at zero, and return it."""
        with self._database.writing() as db:
            db.lock(f"{self._kind} {key}")
            count = (self._find(db, key, 0) or 0) + 1
            self._replace(db, key, count, expires_at_ms)
        return count

    def delete(self, key: str) -> None:
        if key:
            with self._database.writing() as db:
                db.execute("DELETE FROM shared_values WHERE kind = ? AND digest = ?", self._kind, _digest(key))

    def _find(self, db: Reader, key: str, now_ms: int) -> T | None:
        if not (found := db.all(_FIND, self._kind, _digest(key), now_ms)):
            return None
        text, expires_at_ms = found[0]
        return self._json.decode(text, self._shape, self._kind, _digest(key), expires_at_ms)

    def _replace(self, db: Transaction, key: str, value: T, expires_at_ms: int, owner: str = "") -> None:
        text = self._json.encode(value, self._kind, _digest(key), expires_at_ms)
        db.insert("shared_values", [(self._kind, _digest(key), owner, text, expires_at_ms)], _REPLACE)


def delete_expired_values(database: Database, now_ms: int) -> None:
    """Delete the expired values of every kind."""
    with database.writing() as db:
        db.execute("DELETE FROM shared_values WHERE expires_at_ms <= ?", now_ms)


def _digest(key: str) -> str:
    return hashlib.sha256(key.encode(errors="replace")).hexdigest()
