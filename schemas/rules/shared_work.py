"""A child workflow that callers other than its parent can join, such as through a fixed id.

A parent's rollback request does not roll back such a child. The child's status record shows the request, and a watcher
that can ask the engine about the other callers answers with a `Verdict`.
"""

from __future__ import annotations

from collections.abc import Mapping
from enum import StrEnum

from amends.schemas.attributes.children import CALLERS, CALLERS_JSON

OUTSIDE = "?"
"""Stands for callers whose outcome cannot be known, because they are not workflows or are too many to store."""


class Verdict(StrEnum):
    """What becomes of shared work whose parent is rolled back."""

    NOT_ASKED = "not_asked"  # The parent has not requested a rollback.
    PENDING = "pending"
    OVERDUE = "overdue"  # No watcher has answered. The first to decide, a watcher or an operator, has the last word.
    IN_USE = "in_use"  # Another caller is still running. The parent's rollback continues without the child.
    KEEP = "keep"  # Another caller has succeeded.
    UNDO = "undo"  # All callers have failed.
    UNKNOWN = "unknown"  # An operator decides.


UNDECIDED = frozenset({Verdict.PENDING, Verdict.IN_USE})


def read_callers(attributes: Mapping[str, str]) -> list[str]:
    """Return the callers that a status record lists besides the parent."""
    return CALLERS_JSON.decode(attributes.get(CALLERS, "[]"))
