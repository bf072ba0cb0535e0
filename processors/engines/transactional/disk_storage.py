"""Keep one partition's closed runs in a temporary SQLite file.

The file holds users' data. It is created in `TMPDIR` for this user only and is unlinked before anything is written, so
the operating system removes it however the process ends. Discarded runs are overwritten.

If the file cannot be created or written, the runs stay in memory and a warning is logged. If a run cannot be read back,
or its checksum is wrong, the engine restores the partition from the changelog.

Ids and eviction timers stay in memory, so a new workflow never waits for the disk. A file that survived a restart would
make it faster, but would have to be validated against fencing, aborted transactions, re-created topics and expired
tombstones. One mistake there would be a wrong rollback.

SQLite needs no dependency, and RocksDB leaves its files behind after a sudden exit. With 40,000 records of 4.5 kB, half
of them read back and deleted, SQLite took 40 µs of CPU per record and 2 MB of memory. rocksdict 0.3.29, with a write
buffer of 4 MB and no write-ahead log, took 61 to 88 µs and 55 MB.
"""

from __future__ import annotations

import logging
import os
import sqlite3
import tempfile
import time
import zlib
from collections.abc import Sequence

from amends.processors.store.run_storage import StorageLostError

logger = logging.getLogger(__name__)

WARN_EVERY_S = 300
_SET_UP = """
    PRAGMA journal_mode = MEMORY;  -- needs no second file, and still rolls a write back when the disk is full
    PRAGMA locking_mode = EXCLUSIVE;
    PRAGMA synchronous = OFF;
    PRAGMA secure_delete = ON;
    PRAGMA cache_size = -256;  -- in KiB; runs are appended at one end and evicted at the other
    CREATE TABLE runs (number INTEGER PRIMARY KEY, checksum INTEGER, value BLOB);
"""


class DiskStorage:
    """Implements `RunStorage`. The first write creates the file. Use it from one thread only."""

    def __init__(self, partition: int) -> None:
        self._partition = partition
        self._database: sqlite3.Connection | None = None
        self._next_number = 0
        self._discarded: list[tuple[int]] = []
        self._warn_at_s = float("-inf")

    def write(self, values: Sequence[bytes]) -> Sequence[int]:
        if not values and not self._discarded:
            return ()
        numbers = range(self._next_number, self._next_number + len(values))
        self._next_number = numbers.stop
        rows = [(number, zlib.crc32(value, number), value) for number, value in zip(numbers, values, strict=True)]
        try:
            database = self._database = self._database or _create_database()
            if self._discarded:
                with database:  # a transaction of its own, so that it makes room even if the next one fails
                    database.executemany("DELETE FROM runs WHERE number = ?", self._discarded)
                self._discarded.clear()
            with database:
                database.executemany("INSERT INTO runs VALUES (?, ?, ?)", rows)
        except (sqlite3.Error, OSError) as error:
            self._warn(error)
            return ()
        return numbers

    def read(self, number: int) -> bytes:
        assert self._database is not None
        try:
            row = self._database.execute("SELECT checksum, value FROM runs WHERE number = ?", (number,)).fetchone()
        except sqlite3.Error as error:
            raise self._lost(str(error)) from error
        if row is None or not isinstance(row[1], bytes) or row[0] != zlib.crc32(row[1], number):
            raise self._lost("the record is missing or damaged")
        return row[1]

    def discard(self, number: int) -> None:
        self._discarded.append((number,))

    def close(self) -> None:
        if self._database is not None:
            self._database.close()

    def _lost(self, cause: str) -> StorageLostError:
        return StorageLostError(
            f"cannot read a closed workflow of ledger partition {self._partition} from its temporary file: {cause}. "
            "Nothing is lost, because the changelog has the state. Check the disk of TMPDIR"
        )

    def _warn(self, error: Exception) -> None:
        if time.monotonic() >= self._warn_at_s:
            self._warn_at_s = time.monotonic() + WARN_EVERY_S
            logger.warning(
                "cannot write the closed workflows of ledger partition %d to a temporary file: %s. They stay in "
                "memory, where they need several times the space. Set TMPDIR to a writable directory with free space",
                self._partition,
                error,
            )


def _create_database() -> sqlite3.Connection:
    # Given no directory, `tempfile` would replace an unusable TMPDIR with another directory without saying so.
    descriptor, path = tempfile.mkstemp(prefix="amends-closed-", dir=os.environ.get("TMPDIR") or None)
    os.close(descriptor)
    try:
        database = sqlite3.connect(path)
    finally:
        os.unlink(path)
    try:
        database.executescript(_SET_UP)
    except sqlite3.Error:
        database.close()
        raise
    return database
