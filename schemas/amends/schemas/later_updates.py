"""The sentences with which a PostgreSQL undo reports that its rows have been written again.

The undo puts them in its evidence, or in its error if it restored only some rows, where an operator reads them. A
workflow's report and a rewind read them there too, even if the text has been cut off. No field of an `UndoEvent` holds
the same information, so the sentences are a stored format and must not be reworded.
"""

from __future__ import annotations

WARNING_START = "Another writer or a migration has since"
_UPDATE = (f"{WARNING_START} updated ", ". If it also wrote the same value, the undo took that back")
_RECOUNT = (f"{WARNING_START} written ", ". If it set an absolute value, the counter is now wrong")


def describe_later_update(rows: str) -> str:
    """Return the sentence for `rows`, such as "the row (id = 7) of orders"."""
    return rows.join(_UPDATE)


def find_later_update(text: str) -> str:
    """Return the sentence of `describe_later_update` if an undo's result has it, or else ""."""
    return _find(text, *_UPDATE)


def describe_recount(rows: str) -> str:
    """Return the sentence for `rows` whose counters were undone by their difference."""
    return rows.join(_RECOUNT)


def find_recount(text: str) -> str:
    """Return the sentence of `describe_recount` if an undo's result has it, or else ""."""
    return _find(text, *_RECOUNT)


def _find(text: str, start: str, end: str) -> str:
    return "".join("".join(text.partition(start)[1:]).partition(end)[:2])
