"""Recognises the statements of a text, those that control a transaction, and those that probably only read. No I/O.

The database refuses a COMMIT that follows a write in the same text, and so would bypass the ledger. Any other text that
has a COMMIT or ROLLBACK among its statements runs, and a rollback of the workflow leaves it to an operator. Two-phase
commit is refused.
"""

from __future__ import annotations

import re
from enum import Enum, auto
from itertools import pairwise

_COMMENT = r"/\*.*?\*/|--[^\n]*"
_GAP = rf"(?:\s|{_COMMENT})*+"
_ENDING = r"(?:\s+(?:work|transaction))?(?:\s+and\s+(?:no\s+)?chain)?"
_FLAGS = re.IGNORECASE | re.DOTALL
_CONTROL = re.compile(
    rf"{_GAP}(?:(?P<COMMIT>(?:commit|end){_ENDING})|(?P<ROLLBACK>(?:rollback|abort){_ENDING})"
    r"|(?P<BEGIN>(?:begin|start)\b[^;]*+)|(?P<SAVEPOINT>(?:savepoint|release)\b[^;]*+)"
    rf"|(?P<ROLLBACK_TO>rollback\b[^;]*+))(?:{_GAP};)*{_GAP}",
    _FLAGS,
)
_NOTHING = re.compile(_GAP, _FLAGS)
_QUOTED = re.compile(rf"""\be'(?:\\.|''|[^'\\])*+'|'[^']*+'|"[^"]*+"|(?<!\w)(\$\w*\$).*?\1|{_COMMENT}""", _FLAGS)
_MAY_MISLEAD = re.compile(r"\\'|/\*(?:(?!\*/).)*?/\*", _FLAGS)  # an escaped quote, or a nested comment
_STATEMENT = re.compile(r"[^;\s](?:[^;]*[^;\s])?")
_MAINTENANCE = re.compile(rf"{_GAP}(?:vacuum|discard|reindex|cluster)\b", _FLAGS)
_COMMAND = re.compile(rf"{_GAP}([a-z]*(?: [a-z_]+)?)", _FLAGS)
_QUERY = re.compile(rf"{_GAP}[(\s]*(?:select|with|table|values|show)\b[^;]*+[;\s]*", _FLAGS)
_SIGN_OF_WRITE = re.compile(r"\b(?:insert|update|delete|into|share|nextval)\b", _FLAGS)


class Control(Enum):
    """A statement that only begins or ends a transaction or a savepoint."""

    BEGIN = auto()
    COMMIT = auto()
    ROLLBACK = auto()
    SAVEPOINT = auto()  # makes or releases one
    ROLLBACK_TO = auto()  # also takes back a later SET LOCAL


def find_control(text: str) -> Control | None:
    """Return what `text` does if it is one such statement and nothing else."""
    match = _CONTROL.fullmatch(text)
    return None if match is None or match.lastgroup is None else Control[match.lastgroup]


def find_controls(text: str) -> set[Control]:
    """Return the kinds of such statements in a text that has several statements."""
    return set(filter(None, map(find_control, _QUOTED.sub(" ", text).split(";")))) if ";" in text else set()


def append_comment(text: str, comment: str) -> str:
    """Return a text with `comment` after each statement, or only after the last if splitting it is unsafe."""
    masked = _QUOTED.sub(lambda found: "_" * len(found[0]), text)
    ends = [found.end() for found in _STATEMENT.finditer(masked) if not _NOTHING.fullmatch(text, *found.span())]
    if _MAY_MISLEAD.search(text):
        ends = [len(text.rstrip("; \t\r\n"))]
    parts = (text[start:end] for start, end in pairwise([0, *ends, len(text)]))
    return f"\n{comment}".join(parts)  # a statement may end in a line comment


def is_maintenance(text: str) -> bool:
    """Return whether a statement that cannot run in a transaction leaves all rows and definitions as they are."""
    return _MAINTENANCE.match(text) is not None


def name_command(text: str) -> str:
    """Return the first two words of a statement, which hold no value."""
    found = _COMMAND.match(text)
    return found[1].upper() if found else ""


def is_likely_read(text: str) -> bool:
    """Return whether a text is one query. This only saves round trips: the server still says whether it has written."""
    return _QUERY.fullmatch(text) is not None and _SIGN_OF_WRITE.search(text) is None
