"""The sentences with which a PostgreSQL undo reports that its rows have been written again.

The undo puts them in its evidence, where an operator reads them. A workflow's report and a rewind read them there too.
"""

from __future__ import annotations

RECOUNT_RISK = "a wrong counter, if a later write set it to an absolute value, as a stocktake does"
"""What an undo may leave behind if `has_recount` is true."""

_START = "Another writer has since updated "
_RECOUNT_START = "Its difference was subtracted after a later write to "


def describe_later_update(rows: str) -> str:
    """Return the sentence for `rows`, such as "the row (id = 7) of orders". It must come last in the evidence."""
    return f"{_START}{rows}. If it also wrote the same value, the undo has taken that back"


def find_later_update(evidence: str) -> str:
    """Return the sentence if an undo's evidence has it, or else ""."""
    return "".join(evidence.partition(_START)[1:])


def describe_recount(rows: str) -> str:
    """Return the sentence for `rows` whose counters were undone by difference."""
    return f"{_RECOUNT_START}{rows}. The counter is wrong if that write set an absolute value"


def has_recount(evidence: str) -> bool:
    """Return whether an undo's evidence has the sentence of `describe_recount`."""
    return _RECOUNT_START in evidence
