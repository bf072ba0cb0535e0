"""amends' own connections to a database. No error from here quotes a URL or a row."""

from __future__ import annotations

import os
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager, suppress
from threading import Timer
from typing import Any

from amends.integrations._extras import needs_extra
from amends.tools.calling.exemption import exempt
from amends.tools.http_errors import is_unavailable

with needs_extra("postgres"):
    import psycopg
    from psycopg import sql

Database = psycopg.Connection[tuple[Any, ...]]

KEEP_S = 1
"""How long an idle connection stays open. DROP DATABASE waits five seconds for other sessions."""

_kept: dict[tuple[int, str], tuple[Database, Timer]] = {}  # by process and URL

_REJECTIONS = (
    "password authentication failed",
    "no password supplied",
    "no pg_hba.conf entry",
    "does not exist",
    "not permitted to log in",
)
_CAUSES = (
    "Connection refused",
    *_REJECTIONS,
    "too many",
    "timeout expired",
    "resolve host",
    "translate host name",
    "certificate",
    "SSL",
)


class DatabaseError(Exception):
    """A database cannot be reached, or has refused a statement.

    Attributes:
        retry_after: Set if the database is unavailable. A handler passes it on, which marks its failure as an outage.
    """

    def __init__(self, message: str, *, is_outage: bool = False) -> None:
        super().__init__(message)
        self.retry_after = 0 if is_outage else None


@contextmanager
def connect(url: str, *, keeps: bool = False) -> Iterator[Database]:
    """Connect in autocommit mode, outside any workflow. Raises DatabaseError, also for errors inside the block.

    Args:
        keeps: Unless the block raises, leave the connection to the next one, because a new session fills its caches
            slowly. The block must leave no state in the session.
    """
    try:
        with exempt(), ExitStack() as closing:
            database = closing.enter_context((_take_kept(url) if keeps else None) or _open(url))
            yield database
            if keeps:
                closing.pop_all()
                timer = Timer(KEEP_S, database.close)
                timer.daemon = True
                timer.start()
                _kept[os.getpid(), url] = database, timer
    except psycopg.Error as error:
        raise DatabaseError(describe(error), is_outage=is_unavailable(error)) from None


def _take_kept(url: str) -> Database | None:
    """Return the kept connection, unless its timer, the server or a pooler has closed it."""
    with suppress(KeyError, psycopg.Error):
        database, timer = _kept.pop((os.getpid(), url))
        timer.cancel()
        timer.join()
        database.execute("select")
        return database
    return None


def _open(url: str) -> Database:
    try:
        return psycopg.connect(url, autocommit=True, prepare_threshold=None, connect_timeout=10, client_encoding="utf8")
    except psycopg.Error as error:  # a malformed URL makes its message quote a part of the password
        other = "the URL is invalid" if isinstance(error, psycopg.ProgrammingError) else "the connection failed"
        cause = next((f"the error has {each!r}" for each in _CAUSES if each in str(error)), other)
        is_outage = is_unavailable(error) and not any(each in str(error) for each in _REJECTIONS)
        raise DatabaseError(f"cannot connect to PostgreSQL: {cause}", is_outage=is_outage) from None


def describe(error: psycopg.Error) -> str:
    """Return the server's message, unless that can quote a value."""
    if error.sqlstate is None:
        return "the connection to PostgreSQL was lost"
    is_safe = not error.sqlstate.startswith(("22", "P0"))  # an invalid value, or a RAISE in a user's function
    return f"{error.diag.message_primary if is_safe else type(error).__name__} (SQLSTATE {error.sqlstate})"


def literal(value: object) -> str:
    """Return a value as SQL. Statements are sent without parameters, because names may contain percent signs."""
    return sql.Literal(value).as_string()


def identifier(name: str) -> str:
    return sql.Identifier(name).as_string()


def fetch_one(database: Database, query: str) -> tuple[Any, ...]:
    """Return the row of a query that always has one."""
    row = database.execute(query).fetchone()
    assert row is not None
    return row


def is_installed(database: Database) -> bool:
    return bool(fetch_one(database, "select to_regprocedure('amends.prepare_commit(uuid)') is not null")[0])
