"""The console's database: a SQLite file for one process, or a PostgreSQL schema that several processes share."""

from __future__ import annotations

from pathlib import Path

from amends.common.extras import install_command
from amends.console.store.database.base import (
    Database,
    Reader,
    RowRejectedError,
    StoreError,
    Transaction,
    empty_read_model,
    replacing,
)
from amends.console.store.database.schema import SHARED_ROWS, sort_key
from amends.console.store.database.sqlite import SqliteDatabase

__all__ = [
    "SHARED_ROWS", "URL_SCHEMES", "Database", "Reader", "RowRejectedError", "StoreError", "Transaction",
    "empty_read_model", "open_database", "replacing", "sort_key",
]  # fmt: skip

URL_SCHEMES = ("postgresql://", "postgres://")


def open_database(location: str | Path, topic_prefix: str) -> Database:
    """Open a SQLite file or a PostgreSQL URL, and create or migrate its tables. Raises StoreError."""
    if not str(location).startswith(URL_SCHEMES):
        return SqliteDatabase(Path(location).expanduser())
    try:
        from amends.console.store.database.postgres import PostgresDatabase
    except ImportError as missing:
        raise StoreError(
            f"a PostgreSQL database for the console needs psycopg ({missing}): {install_command('web,postgres')}"
        ) from None
    return PostgresDatabase(str(location), topic_prefix)
