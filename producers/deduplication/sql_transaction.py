"""Learns from a connection's statements what becomes of the writes that tools have left in its transaction. No I/O."""

from __future__ import annotations

import re
from collections.abc import Callable
from enum import Enum, auto

EndWrite = Callable[[bool], None]
"""Reports whether a write has been committed. It is called once."""
BeginCall = Callable[[bool | None], EndWrite]
"""Notes that a call has run in an open transaction, and whether its tool has written there, or None if it may have."""

_WRITE = re.compile(
    r"(?<!for )(?<!key )\b(?:insert|update|delete|merge|call|from\s+stdin|pg_notify)\b"
    r"|(?:^|;)\s*(?:replace|truncate|alter|grant|revoke|refresh|notify|create(?!\s+temp)|drop(?!\s+temp))\b",
    re.IGNORECASE,
)
_LITERAL_OR_COMMENT = re.compile(r"'[^']*'|--[^\n]*|/\*.*?\*/", re.DOTALL)
_CALLED = re.compile(r"(?<![\w.])([a-z_][\w.]*+)\s*\(")
_NEVER_WRITES = re.compile(
    r"select|from|join|on|using|where|having|by|as|and|or|not|in|any|all|exists|when|then|else|values|over|filter|cast"
    r"|count|sum|min|max|avg|coalesce|lower|upper|now|set_config|current_setting|(?:amends\.|pg_|txid_).*"
)
"""The keywords and the common built-in functions that are followed by a parenthesis."""
_CONTROL = re.compile(
    r"(?:\s|--.*|/\*.*?\*/)*+(?P<verb>begin|start|commit|end|rollback|abort|savepoint|release)\b"
    r"""(?:\s+(?:transaction|work|(?P<to>to)|savepoint)\b)*\s*["`]?(?P<name>[^\s"`;]*)""",
    re.IGNORECASE,
)
_ESCAPE = re.compile(r"\\.", re.DOTALL)
_IMPLICIT_COMMIT = re.compile(
    r"\s*(?:begin|start|truncate|alter|rename|lock|(?:create|drop)(?!\s+temporary))\b", re.IGNORECASE
)


def read_text(sql: object) -> str:
    """Return the text of a statement, which may be bytes or a template string."""
    if isinstance(sql, bytes | bytearray):
        return sql.decode(errors="replace")
    return " ".join(getattr(sql, "strings", [str(sql)]))


def from_mysql(sql: str) -> str:
    """Translate a statement of MySQL, in which DDL and BEGIN commit, and a backslash may escape a quote."""
    return "commit" if _IMPLICIT_COMMIT.match(sql) else _ESCAPE.sub(" ", sql)


def is_write(sql: object) -> bool:
    """Return whether a statement may have an effect that a rollback takes back."""
    return _WRITE.search(_LITERAL_OR_COMMENT.sub(" ", str(sql))) is not None


def calls_function(sql: str) -> bool:
    """Return whether a statement may write through a stored function, as `select place_order(7)` does."""
    query = _LITERAL_OR_COMMENT.sub(" ", sql).lower().replace('"', "")
    return not all(map(_NEVER_WRITES.fullmatch, _CALLED.findall(query)))


def is_end(sql: str) -> bool:
    """Return whether a statement begins or ends a transaction, so that no earlier write is open after it."""
    match = _CONTROL.match(sql)
    return match is not None and not match["to"] and match["verb"].lower() not in ("savepoint", "release")


def is_control(sql: str) -> bool:
    """Return whether a statement acts on the transaction itself, or on a savepoint."""
    return bool(_CONTROL.match(sql))


def is_commit(sql: str) -> bool:
    match = _CONTROL.match(sql)
    return match is not None and match["verb"].lower() in ("commit", "end")


class Status(Enum):
    """The state of a connection's transaction, as its driver reports it."""

    IDLE = auto()
    OPEN = auto()
    ABORTED = auto()


class SqlTransaction:
    """The open writes of one connection, and the savepoints that were made after them."""

    def __init__(self) -> None:
        self._entries: list[EndWrite | str] = []
        self.is_aborted = False  # PostgreSQL then answers COMMIT with a rollback, and raises nothing

    @property
    def is_followed(self) -> bool:
        """Whether anything awaits the end of the transaction."""
        return bool(self._entries)

    def add(self, end: EndWrite) -> None:
        """Note a write or a call."""
        if end not in self._entries[-1:]:
            self._entries.append(end)

    def expect(self, sql: str, status: Status) -> None:
        """Note the status before a statement. If the transaction has ended unseen, its writes are not committed."""
        if status is Status.ABORTED and is_commit(sql):
            self.is_aborted = True
        elif status is Status.IDLE and not sql.lower().startswith("commit prepared"):
            self.note("rollback", status)

    def note(self, sql: str, status: Status) -> None:
        """Note a statement that has succeeded and left this status, and report the writes that it has ended."""
        match = _CONTROL.match(sql) if self._entries else None
        if match is None:
            return
        verb = match["verb"].lower()
        name = match["name"].lower()
        places = [place for place, entry in enumerate(self._entries) if entry == name]
        if verb == "savepoint":
            self._entries.append(name)
        elif verb == "release" and status is Status.IDLE:  # in SQLite, the outermost savepoint is a transaction
            self.note("commit", status)
        elif verb == "release":
            if places:
                del self._entries[places[-1]]
        else:  # a savepoint that is not listed is older than all the writes
            kept = places[-1] + 1 if match["to"] and places else 0
            ended = self._entries[kept:]
            del self._entries[kept:]
            is_committed = is_commit(sql) and not self.is_aborted
            self.is_aborted = False
            for entry in ended:
                if not isinstance(entry, str):
                    entry(is_committed)
