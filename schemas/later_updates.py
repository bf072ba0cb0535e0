"""The warnings with which a PostgreSQL undo reports that its rows have been written again.

The undo puts a sentence for each warning in its evidence, or in its error if it restored only some rows, where an
operator reads it. An attribute of the `UndoEvent` states that the warning applies. Its value is the position of the
sentence in that text, such as "24:150", so that a report can quote the sentence without knowing its words.

The events and state rows of releases up to 0.5.0 have no such attributes, so their text is searched.
"""

from __future__ import annotations

import re
from collections.abc import Mapping
from typing import Final, NamedTuple

from amends.schemas.attributes.undos import LATER_UPDATE, RECOUNT

UNNAMED_ROWS = "restored rows"
_POSITION = re.compile(r"(\d{1,9}):(\d{1,9})")
_PACKED = re.compile(rf" \[({LATER_UPDATE}|{RECOUNT})=(\d+:\d+)\]")


class UndoWarnings(NamedTuple):
    """The sentence of each warning, or "" if the warning does not apply."""

    later_update: str = ""
    recount: str = ""


NO_WARNINGS: Final = UndoWarnings()


def describe_later_update(rows: str) -> str:
    """Return the sentence for `rows`, such as "the row (id = 7) of orders"."""
    risk = "If it also wrote the same value, the undo took that back"
    return f"Another writer or a migration has since updated {rows}. {risk}"


def describe_recount(rows: str) -> str:
    """Return the sentence for `rows` whose counters were undone by their difference."""
    risk = "If it set an absolute value, the counter is now wrong"
    return f"Another writer or a migration has since written {rows}. {risk}"


def append_warnings(text: str, warnings: UndoWarnings) -> tuple[str, dict[str, str]]:
    """Return `text` followed by the warnings' sentences, and the attributes that go with it."""
    attributes: dict[str, str] = {}
    for name, sentence in ((RECOUNT, warnings.recount), (LATER_UPDATE, warnings.later_update)):
        if sentence:
            text = f"{text}. {sentence}"
            attributes[name] = f"{len(text) - len(sentence)}:{len(text)}"
    return text, attributes


def pack_evidence(evidence: str, attributes: Mapping[str, str]) -> str:
    """Return an undo's evidence and attributes as one text, which its database keeps in case the answer is lost.

    The attributes have no column there, because adding one would lock a table that the application's writes use.
    """
    return evidence + "".join(f" [{name}={position}]" for name, position in attributes.items())


def unpack_evidence(packed: str) -> tuple[str, dict[str, str]]:
    """Return the arguments of `pack_evidence`."""
    return _PACKED.sub("", packed), dict(_PACKED.findall(packed))


def read_warnings(text: str, attributes: Mapping[str, str]) -> UndoWarnings:
    """Return the warnings of an undo's outcome. `text` is its evidence or error message, and may have been cut off."""
    if LATER_UPDATE not in attributes and RECOUNT not in attributes:
        return read_warnings_of_0_5(text)
    return UndoWarnings(
        later_update=_quote(text, attributes.get(LATER_UPDATE), describe_later_update(UNNAMED_ROWS)),
        recount=_quote(text, attributes.get(RECOUNT), describe_recount(UNNAMED_ROWS)),
    )


def _quote(text: str, position: str | None, default: str) -> str:
    """Return the sentence at `position`, or "" without one. If the text lacks the sentence, return `default`."""
    if position is None:
        return ""
    found = _POSITION.fullmatch(position)
    if found is None:
        return default
    return text[int(found[1]) : int(found[2])] or default


# --- the stored format of releases up to 0.5.0, whose strings must never change ---------------------------------------

WARNING_START = "Another writer or a migration has since"
_UPDATE = (f"{WARNING_START} updated ", ". If it also wrote the same value, the undo took that back")
_RECOUNT = (f"{WARNING_START} written ", ". If it set an absolute value, the counter is now wrong")


def read_warnings_of_0_5(text: str) -> UndoWarnings:
    """Return the warnings that an event or a state row of a release up to 0.5.0 holds only in its text."""
    if WARNING_START not in text:
        return NO_WARNINGS
    return UndoWarnings(_find(text, *_UPDATE), _find(text, *_RECOUNT))


def _find(text: str, start: str, end: str) -> str:
    return "".join("".join(text.partition(start)[1:]).partition(end)[:2])
