"""Empty databases that already have the console's tables, because creating those takes longer than most tests."""

from __future__ import annotations

import functools
import tempfile
from pathlib import Path

import psycopg
import pytest
from tests.support.console_databases import emptied_postgres_url

from amends.console.store import Store
from amends.schemas.topics import Topics

POSTGRES = pytest.param("postgres", marks=pytest.mark.slow)
DATABASES = ["sqlite", pytest.param("postgres", marks=[pytest.mark.slow, pytest.mark.exhaustive])]
"""For a case that PostgreSQL only repeats, which CI runs on SQLite alone. Use `POSTGRES` where the two differ."""

_RELATIONS = """
    SELECT relkind = 'r', nspname || '.' || relname, relnatts, relchecks, relhastriggers
    FROM pg_class JOIN pg_namespace ON pg_namespace.oid = relnamespace WHERE nspname ~ '^console_' ORDER BY 2
"""


def empty_database(kind: str, path: Path, name: str = "0") -> Path | str:
    """Return the location of a database as a new store leaves it: `path`, or a URL that tests reuse under `name`."""
    if kind == "postgres":
        return _reused_postgres(name).empty()
    if not path.exists():  # a test may have prepared its own file
        path.touch(0o600)
        path.write_bytes(_empty_sqlite_file())
    return path


@functools.cache
def _empty_sqlite_file() -> bytes:
    with tempfile.TemporaryDirectory() as directory:
        Store(path := Path(directory, "console.db"), Topics()).close()
        return path.read_bytes()


class _ReusedPostgres:
    def __init__(self, name: str) -> None:
        self._name = f"with tables {name}"
        self._create()

    def _create(self) -> None:
        self._url = emptied_postgres_url(self._name)
        Store(self._url, Topics()).close()
        with psycopg.connect(self._url) as db:
            self._relations = db.execute(_RELATIONS).fetchall()
            tables = [name for is_table, name, *_ in self._relations if is_table]
            self._rows = {table: db.execute(f"SELECT * FROM {table}").fetchall() for table in tables}

    def empty(self) -> str:
        """Restore the first rows, or create the tables again if a test has changed them."""
        with psycopg.connect(self._url) as db:
            if db.execute(_RELATIONS).fetchall() == self._relations:
                db.execute(";".join(f"DELETE FROM {table}" for table in self._rows))
                for table, rows in self._rows.items():
                    for row in rows:
                        db.execute(f"INSERT INTO {table} VALUES ({', '.join(['%s'] * len(row))})", row)
                return self._url
        self._create()
        return self._url


_reused_postgres = functools.cache(_ReusedPostgres)
