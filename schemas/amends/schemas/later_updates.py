"""The sentence with which a PostgreSQL undo reports that another writer has updated its rows since.

The undo puts the sentence in its evidence, where an operator reads it. A workflow's report and a rewind read it
there too.
"""

from __future__ import annotations

_START = "Another writer has since updated "


def describe_later_update(rows: str) -> str:
    """Return the sentence for `rows`, such as "the row (id = 7) of orders"."""
    return f"{_START}{rows}. If it also wrote the same value, the undo has taken that back"


def find_later_update(evidence: str) -> str:
    """Return the sentence if an undo's evidence has it, or else ""."""
    return "".join(evidence.partition(_START)[1:])
