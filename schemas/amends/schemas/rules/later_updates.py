"""The sentence with which a PostgreSQL undo reports that another workflow has updated one of its rows since.

The undo puts the sentence in its evidence, where an operator reads it. A rewind reads it there too.
"""

from __future__ import annotations

import re
from datetime import UTC, datetime

_SENTENCE = re.compile(r"At (\d{4}-\d\d-\d\d \d\d:\d\d:\d\d\.\d{3}) UTC, a workflow updated other columns .*", re.S)


def format_write_time(at: datetime) -> str:
    return f"{at.astimezone(UTC).replace(tzinfo=None).isoformat(' ', 'milliseconds')} UTC"


def describe_later_update(at: datetime, row: str) -> str:
    """Return the sentence for `row`, such as "the row (id = 7) of orders"."""
    return (
        f"At {format_write_time(at)}, a workflow updated other columns of {row}. If it also wrote the same value as "
        "this transaction, the undo has taken that back"
    )


def find_later_update(evidence: str) -> tuple[int, str] | None:
    """Return the time of the update in milliseconds and the sentence, if an undo's evidence has one."""
    if (found := _SENTENCE.search(evidence)) is None:
        return None
    try:
        return round(datetime.fromisoformat(found[1]).replace(tzinfo=UTC).timestamp() * 1_000), found[0]
    except ValueError:
        return None
