"""Intercepts psycopg2. Its C types cannot be patched, so new connections and their cursors get subclasses."""

from __future__ import annotations

import functools
import gc
import logging
from collections.abc import Callable
from contextlib import suppress
from typing import TYPE_CHECKING, Any

import psycopg2
from psycopg2 import extensions, extras

from amends.integrations._patching import patch
from amends.integrations.postgres import recording
from amends.integrations.postgres.link import Action, Flow, Link

logger = logging.getLogger(__name__)

if TYPE_CHECKING:
    _Base = Any
else:
    _Base = object

_OPEN = (extensions.TRANSACTION_STATUS_INTRANS, extensions.TRANSACTION_STATUS_INERROR)


class _Link(Link):
    def in_transaction(self) -> bool:
        return not self.connection.closed and self.connection.info.transaction_status in _OPEN

    def is_autocommit(self) -> bool:
        connection = self.connection
        # After a COMMIT that was sent as a statement, psycopg2 believes that its transaction is still open.
        return connection.status == extensions.STATUS_BEGIN or (connection.autocommit and not connection.amends_in_with)

    def execute(self, *statements: str) -> Any:
        with extensions.cursor(self.connection) as cursor:
            cursor.execute("; ".join(statements))

    def fetch(self, query: str) -> Any:
        with extensions.cursor(self.connection) as cursor:
            cursor.execute(query)
            return (cursor.fetchone() or [None])[0]

    def roll_back(self) -> Any:
        if self.connection.status == extensions.STATUS_BEGIN:
            with suppress(psycopg2.ProgrammingError):  # it refuses this after `tpc_begin`
                return self.connection.rollback()
        return self.execute("rollback")

    def commit_two_phase(self, send: Action) -> None:
        self.run_unless_nested(recording.commit(self, send, is_two_phase=True), send)

    def run_unless_nested(self, flow: Flow[Any], send: Action) -> Any:
        return send() if self.is_nested else self.run(flow)


class _Connection(_Base):  # type: ignore[misc]  # it is mixed into the caller's connection class
    amends_in_with = False  # a `with` block opens a transaction even in autocommit mode

    def cursor(self, *arguments: Any, **keywords: Any) -> Any:
        return _with_recording(super().cursor(*arguments, **keywords), super().cursor, arguments, keywords)

    def commit(self) -> None:
        link = _Link(self)
        if self.status == extensions.STATUS_BEGIN:
            link.run_unless_nested(recording.commit(link, super().commit), super().commit)
        else:  # psycopg2 sends nothing
            super().commit()

    def rollback(self) -> None:
        link = _Link(self)
        ends = self.status == extensions.STATUS_BEGIN
        link.run_unless_nested(recording.pass_control(link, super().rollback, ends=ends), super().rollback)

    def tpc_prepare(self) -> None:
        _Link(self).commit_two_phase(super().tpc_prepare)

    def tpc_commit(self, *xid: Any) -> None:
        _Link(self).commit_two_phase(functools.partial(super().tpc_commit, *xid))

    def __enter__(self) -> Any:
        entered = super().__enter__()
        self.amends_in_with = True
        return entered

    def __exit__(self, *exception: object) -> Any:
        self.amends_in_with = False
        return super().__exit__(*exception)


def _with_recording(plain: Any, make: Any, arguments: tuple[Any, ...], keywords: dict[str, Any]) -> Any:
    """Make a cursor again as a subclass of its own class, which any of several factories may have chosen."""
    base: type = type(plain)
    factory = _mix(_Cursor, base)
    if len(arguments) > 1:
        return make(arguments[0], factory, *arguments[2:], **keywords)
    return make(*arguments, **{**keywords, "cursor_factory": factory})


def _record(name: str, query_name: str = "") -> Callable[..., Any]:
    def method(cursor: Any, *arguments: Any, **keywords: Any) -> Any:
        link = _Link(cursor.connection)
        send = functools.partial(getattr(super(_Cursor, cursor), name), *arguments, **keywords)
        query: Any = (arguments[0] if arguments else keywords.get(query_name)) if query_name else ""
        if hasattr(query, "as_string"):
            query = query.as_string(cursor)
        text = query.decode(errors="replace") if isinstance(query, bytes) else query if isinstance(query, str) else ""

        def send_after(statements: list[str]) -> Any:
            cursor.amends_prefix = "; ".join(statements) + ";\n"
            return send.func(cursor.amends_prefix + text, *arguments[1:], **keywords)

        is_plain = name == "execute" and arguments and isinstance(query, str) and cursor.name is None
        takes_prefix = is_plain and "/*" not in text  # a planner's or proxy's hint must stay in the first statement
        return link.run_unless_nested(recording.statement(link, text, send, send_after if takes_prefix else None), send)

    return method


class _Cursor(_Base):  # type: ignore[misc]  # it is mixed into the caller's cursor class
    amends_prefix = ""
    execute = _record("execute", "query")
    executemany = _record("executemany", "query")
    callproc = _record("callproc")
    copy_from = _record("copy_from")
    copy_expert = _record("copy_expert")

    @property
    def query(self) -> bytes | None:
        """The caller's last statement, without those that amends sent with it."""
        sent: bytes | None = super().query
        return sent and sent.removeprefix(self.amends_prefix.encode())


@functools.cache
def _mix(mixin: type, base: type) -> type:
    return base if issubclass(base, mixin) else type(base.__name__, (mixin, base), {"__module__": base.__module__})


def _connect(original: Any, dsn: str, connection_factory: Any = None, **keywords: Any) -> Any:
    factory = connection_factory or extensions.connection
    if not isinstance(factory, type) or any(keywords.values()):  # the only other arguments ask for async mode
        _warn("that are asynchronous, or whose `connection_factory` is not a class")
        return original(dsn, connection_factory=connection_factory, **keywords)
    return original(dsn, connection_factory=_mix(_Connection, factory), **keywords)


def _init_cursor(original: Any, cursor: Any, *arguments: Any, **keywords: Any) -> None:
    """Record a cursor that is constructed directly, as in `RealDictCursor(connection)`."""
    original(cursor, *arguments, **keywords)
    if isinstance(cursor.connection, _Connection):
        base: type = type(cursor)
        cursor.__class__ = _mix(_Cursor, base)


def _define_init(kind: Any) -> None:
    """Give a class its own `__init__` to wrap. Wrapping the inherited one would skip a subclass's other bases."""

    def init(cursor: Any, *arguments: Any, **keywords: Any) -> None:
        super(kind, cursor).__init__(*arguments, **keywords)

    if "__init__" not in vars(kind):
        kind.__init__ = init


def _warn(which: str) -> None:
    logger.warning(
        "amends cannot intercept psycopg2 connections %s. Their writes are neither recorded nor undone.", which
    )


def install() -> Callable[[], None]:
    existing = (each for each in gc.get_objects() if issubclass(type(each), extensions.connection))
    if any(not each.closed and not isinstance(each, _Connection) for each in existing):
        _warn("that were opened before `intercept` was called, and this process has one")
    cursors = (extras.DictCursorBase, extras.NamedTupleCursor, extras.LoggingCursor)
    for each in cursors:
        _define_init(each)
    # `connect` looks `_connect` up, also where it was imported by name.
    return patch((psycopg2, "_connect", _connect), *((each, "__init__", _init_cursor) for each in cursors))
