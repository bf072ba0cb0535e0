"""Recognises the statements that control a transaction. amends reads no other SQL. No I/O."""

from __future__ import annotations

import re
from enum import Enum, auto

_GAP = r"(?:\s|/\*.*?\*/|--[^\n]*)*+"
_ENDING = r"(?:\s+(?:work|transaction))?(?:\s+and\s+(?:no\s+)?chain)?"
_FLAGS = re.IGNORECASE | re.DOTALL
_CONTROL = re.compile(
    rf"{_GAP}(?:(?P<COMMIT>(?:commit|end){_ENDING})|(?P<ROLLBACK>(?:rollback|abort){_ENDING})"
    rf"|(?P<OTHER>(?:begin|start|savepoint|release|rollback)\b[^;]*+))(?:{_GAP};)*{_GAP}",
    _FLAGS,
)
_BEGIN = re.compile(rf"{_GAP}(?:begin|start)\b", _FLAGS)
_MAINTENANCE = re.compile(rf"{_GAP}(?:vacuum|discard|reindex|cluster)\b", _FLAGS)
_ROLLBACK = re.compile("rollback", _FLAGS)


class Control(Enum):
    """A statement that only begins or ends a transaction or a savepoint."""

    COMMIT = auto()
    ROLLBACK = auto()
    OTHER = auto()


def find_control(text: str) -> Control | None:
    """Return what `text` does if it is one such statement and nothing else."""
    match = _CONTROL.fullmatch(text)
    return None if match is None or match.lastgroup is None else Control[match.lastgroup]


def begins_transaction(text: str) -> bool:
    """Return whether `text` opens a transaction that its sender will end."""
    return _BEGIN.match(text) is not None


def is_maintenance(text: str) -> bool:
    """Return whether a statement that cannot run in a transaction leaves all rows and definitions as they are."""
    return _MAINTENANCE.match(text) is not None


def may_roll_back(text: str) -> bool:
    """Return whether `text` may return to a savepoint, which also takes back a later SET LOCAL."""
    return _ROLLBACK.search(text) is not None
