"""Intercepts psycopg 3, synchronous and asynchronous, including connections that already exist."""

from __future__ import annotations

import functools
from collections.abc import AsyncIterator, Callable, Iterator
from contextlib import aclosing, asynccontextmanager, closing, contextmanager, suppress
from typing import Any

import psycopg
from psycopg.pq import TransactionStatus
from psycopg.rows import tuple_row

from amends.integrations._patching import patch
from amends.integrations.postgres import recording
from amends.integrations.postgres.link import Action, Flow, Link


class _Link(Link):
    def in_transaction(self) -> bool:
        return self.connection.pgconn.transaction_status not in (TransactionStatus.IDLE, TransactionStatus.UNKNOWN)

    def is_autocommit(self) -> bool:
        return bool(self.connection.autocommit)

    def is_pipelined(self) -> bool:
        return bool(self.connection.pgconn.pipeline_status)

    def send_after(self, send: Action, statements: list[str]) -> Any:
        try:
            with psycopg.Cursor(self.connection) as cursor, self.connection.pipeline():
                for each in statements:
                    cursor.execute(each.encode(), prepare=False)
                return send()
        finally:
            if self.is_pipelined():  # a signal has interrupted the pipeline, in which later writes would never commit
                self.connection.close()

    def _batches(self, statements: tuple[str, ...]) -> tuple[str, ...]:
        return statements if self.is_pipelined() else ("; ".join(statements),)

    def execute(self, *statements: str) -> Any:
        with psycopg.Cursor(self.connection) as cursor:
            for batch in self._batches(statements):
                cursor.execute(batch.encode(), prepare=False)
        self.settle()

    def fetch(self, query: str) -> Any:
        with psycopg.Cursor(self.connection, row_factory=tuple_row) as cursor:
            return _text(cursor.execute(query.encode(), prepare=False).fetchone())

    def settle(self) -> Any:
        if self.is_pipelined():
            with self.connection.pipeline():  # leaving a nested pipeline synchronises it
                pass


class _AsyncLink(_Link):
    is_async = True

    async def execute(self, *statements: str) -> Any:
        async with psycopg.AsyncCursor(self.connection) as cursor:
            for batch in self._batches(statements):
                await cursor.execute(batch.encode(), prepare=False)
        await self.settle()

    async def fetch(self, query: str) -> Any:
        async with psycopg.AsyncCursor(self.connection, row_factory=tuple_row) as cursor:
            await cursor.execute(query.encode(), prepare=False)
            return _text(await cursor.fetchone())

    async def settle(self) -> Any:
        if self.is_pipelined():
            async with self.connection.pipeline():
                pass


def _text(row: tuple[Any, ...] | None) -> str | None:
    return None if row is None else row[0].decode() if isinstance(row[0], bytes) else row[0]  # bytes in SQL_ASCII


def _link_to(connection: Any) -> _Link:
    return (_AsyncLink if isinstance(connection, psycopg.AsyncConnection) else _Link)(connection)


def _run(link: _Link, flow: Flow[Any], send: Action) -> Any:
    if link.is_nested:
        return send()
    return link.run_async(flow) if link.is_async else link.run(flow)


def _text_of(cursor: Any, arguments: tuple[Any, ...], keywords: dict[str, Any]) -> str:
    query = arguments[0] if arguments else keywords.get("query")
    if isinstance(query, psycopg.sql.SQL):
        return query.as_string(cursor)
    if isinstance(query, psycopg.sql.Composed):
        return " name ".join(each.as_string(cursor) for each in query if isinstance(each, psycopg.sql.SQL))
    return query if isinstance(query, str) else query.decode(errors="replace") if isinstance(query, bytes) else ""


def _execute(original: Any, cursor: Any, *arguments: Any, **keywords: Any) -> Any:
    link = _link_to(cursor.connection)
    send = functools.partial(original, cursor, *arguments, **keywords)
    # An ordinary cancellation can leave an async connection in its pipeline.
    can_pipeline = (
        psycopg.Pipeline.is_supported() and not link.is_async and not isinstance(cursor, psycopg.ServerCursor)
    )
    send_after = functools.partial(link.send_after, send) if can_pipeline else None
    return _run(link, recording.statement(link, _text_of(cursor, arguments, keywords), send, send_after), send)


def _commit(original: Any, connection: Any) -> Any:
    link = _link_to(connection)
    send = functools.partial(original, connection)
    if connection._num_transactions:  # psycopg refuses it inside a `transaction` block
        return send()
    return _run(link, recording.commit(link, send), send)


def _two_phase(original: Any, connection: Any, *arguments: Any, **keywords: Any) -> Any:
    link = _link_to(connection)
    send = functools.partial(original, connection, *arguments, **keywords)
    return _run(link, recording.commit(link, send, is_two_phase=True), send)


def _rollback(original: Any, connection: Any) -> Any:
    link = _link_to(connection)
    send = functools.partial(original, connection)
    return _run(link, recording.pass_control(link, send, ends=not connection._num_transactions), send)


def _enter_block(original: Any, block: Any) -> Any:
    link = _link_to(block.connection)
    send = functools.partial(original, block)
    return _run(link, recording.begin_block(link, send), send)


def _exit_block(original: Any, block: Any, kind: Any, error: Any, traceback: Any) -> Any:
    link = _link_to(block.connection)
    send = functools.partial(original, block, kind, error, traceback)
    if error is None and not block.force_rollback:
        if not block._outer_transaction:  # RELEASE leaves the tag as it is
            return send()
        return _run(link, _commit_block(link, functools.partial(original, block)), send)
    return _run(link, recording.pass_control(link, send, ends=block._outer_transaction), send)


def _commit_block(link: _Link, leave: Callable[[Any, Any, Any], Any]) -> Flow[Any]:
    """Commit a `transaction` block, which psycopg must leave also if amends refuses the commit."""
    has_left = False

    def send() -> Any:
        nonlocal has_left
        has_left = True
        return leave(None, None, None)

    try:
        return (yield from recording.commit(link, send))
    except BaseException as error:
        if not has_left and not isinstance(error, GeneratorExit):
            yield functools.partial(leave, type(error), error, None)
        raise


@contextmanager
def _one_statement(link: _Link) -> Iterator[None]:
    """Surround a statement during which the caller's own code runs."""
    if link.is_nested:
        yield
        return
    with link.state.lock:
        try:
            link.run_locked(recording.begin_statement(link))
            yield
        except BaseException as error:
            link.hide_rows(error)
            link.run_locked(recording.fail_statement(link))
            raise
        link.run_locked(recording.end_statement(link, ""))


@asynccontextmanager
async def _one_statement_async(link: _Link) -> AsyncIterator[None]:
    if link.is_nested:
        yield
        return
    async with link.state.lock:
        try:
            await link.run_locked_async(recording.begin_statement(link))
            yield
        except BaseException as error:
            link.hide_rows(error)
            await link.run_locked_async(recording.fail_statement(link))
            raise
        await link.run_locked_async(recording.end_statement(link, ""))


@contextmanager
def _copy(original: Any, cursor: Any, *arguments: Any, **keywords: Any) -> Iterator[Any]:
    with _one_statement(_Link(cursor.connection)), original(cursor, *arguments, **keywords) as copy:
        yield copy


@asynccontextmanager
async def _copy_async(original: Any, cursor: Any, *arguments: Any, **keywords: Any) -> AsyncIterator[Any]:
    async with _one_statement_async(_AsyncLink(cursor.connection)), original(cursor, *arguments, **keywords) as copy:
        yield copy


def _stream(original: Any, cursor: Any, *arguments: Any, **keywords: Any) -> Iterator[Any]:
    with _one_statement(_Link(cursor.connection)), closing(original(cursor, *arguments, **keywords)) as rows:  # noqa: SIM117
        with suppress(GeneratorExit):  # a reader that stops early does not take back a write
            yield from rows


async def _stream_async(original: Any, cursor: Any, *arguments: Any, **keywords: Any) -> AsyncIterator[Any]:
    link = _AsyncLink(cursor.connection)
    async with _one_statement_async(link), aclosing(original(cursor, *arguments, **keywords)) as rows:
        with suppress(GeneratorExit):
            async for row in rows:
                yield row


def install() -> Callable[[], None]:
    cursors = (psycopg.Cursor, psycopg.AsyncCursor)
    connections = (psycopg.Connection, psycopg.AsyncConnection)
    server_cursors = (psycopg.ServerCursor, psycopg.AsyncServerCursor)
    return patch(
        *((each, "execute", _execute) for each in (*cursors, *server_cursors)),
        *((each, "executemany", _execute) for each in cursors),
        *((each, "commit", _commit) for each in connections),
        *((each, name, _two_phase) for each in connections for name in ("tpc_prepare", "tpc_commit")),
        *((each, "rollback", _rollback) for each in connections),
        (psycopg.Cursor, "copy", _copy),
        (psycopg.AsyncCursor, "copy", _copy_async),
        (psycopg.Cursor, "stream", _stream),
        (psycopg.AsyncCursor, "stream", _stream_async),
        (psycopg.Transaction, "__enter__", _enter_block),
        (psycopg.AsyncTransaction, "__aenter__", _enter_block),
        (psycopg.Transaction, "__exit__", _exit_block),
        (psycopg.AsyncTransaction, "__aexit__", _exit_block),
    )
