"""Intercepts asyncpg, including connections that already exist."""

from __future__ import annotations

import functools
from collections.abc import Callable
from typing import Any

from asyncpg.connection import Connection
from asyncpg.cursor import BaseCursor
from asyncpg.prepared_stmt import PreparedStatement

from amends.integrations._patching import patch
from amends.integrations.postgres import recording
from amends.integrations.postgres.link import Action, Link

_QUERIES = ("executemany", "fetch", "fetchval", "fetchrow", "fetchmany")
_COPIES = ("copy_to_table", "copy_records_to_table", "copy_from_query")


class _Link(Link):
    is_async = True

    def in_transaction(self) -> bool:
        return not self.connection.is_closed() and self.connection.is_in_transaction()

    def is_autocommit(self) -> bool:
        return True

    def execute(self, *statements: str) -> Any:
        return self.connection.execute("; ".join(statements))

    async def fetch(self, query: str) -> Any:
        statement = await self.connection.prepare(query, name="")  # PgBouncer may not support a named one
        return await statement.fetchval()

    def settle(self) -> Any:
        protocol = self.connection._protocol  # asyncpg's pool waits in the same way
        return protocol._wait_for_cancellation() if protocol and protocol._is_cancelling() else None


async def _run(connection: Any, text: str, send: Action) -> Any:
    link = _Link(connection)
    return await (send() if link.is_nested else link.run_async(recording.statement(link, text, send)))


def _query(original: Any, connection: Any, *arguments: Any, **keywords: Any) -> Any:
    text = arguments[0] if arguments else keywords.get("query") or keywords.get("command")
    send = functools.partial(original, connection, *arguments, **keywords)
    return _run(connection, text if isinstance(text, str) else "", send)


def _copy(original: Any, connection: Any, *arguments: Any, **keywords: Any) -> Any:
    return _run(connection, "", functools.partial(original, connection, *arguments, **keywords))


def _prepared(original: Any, resource: Any, *arguments: Any, **keywords: Any) -> Any:
    send = functools.partial(original, resource, *arguments, **keywords)
    resource._check_conn_validity(original.__name__)  # a pool may have given its connection to another user
    if not resource._state.name:  # the server forgets an unnamed statement when amends sends one of its own
        resource._state.mark_unprepared()
    return _run(resource._connection, resource._query, send)


def _cursor(original: Any, cursor: Any, *arguments: Any, **keywords: Any) -> Any:
    if not cursor._connection.is_in_transaction():  # asyncpg refuses it
        return original(cursor, *arguments, **keywords)
    return _prepared(original, cursor, *arguments, **keywords)


def install() -> Callable[[], None]:
    queries = [name for name in _QUERIES if hasattr(Connection, name)]
    return patch(
        *((Connection, name, _query) for name in ("execute", *queries)),
        *((Connection, name, _copy) for name in _COPIES),
        *((PreparedStatement, name, _prepared) for name in queries),
        *((BaseCursor, name, _cursor) for name in ("_bind", "_bind_exec")),
    )
