"""A chat's turn that keeps its finished calls if it is interrupted (`chat="keep"`).

A customer reads "You are booked", and closes the tab. Her turn then ends as a success that abandons its unfinished
calls, and is marked as interrupted. Its own run reports that after an error. After Stop or a kill, the thread's next
task takes the turn over to report it, or the processor applies it when the lease expires.
"""

from __future__ import annotations

from amends.schemas.attributes.chats import (
    INTERRUPTION,
)
from amends.schemas.commands import Phase, StatusRecord

# The values of `INTERRUPTION`.
UNCONTINUED = "uncontinued"  # it has effects, and its thread has had no answer since
TOLD = "told"  # its thread has had an answer, but the conversation still lacks its calls
SETTLED = "settled"

HELD_MS = 3 * 86_400_000
"""How much longer the processor holds a turn that nobody has continued, so that operators find it after a weekend."""


def is_interrupted(status: StatusRecord) -> bool:
    """Return whether a turn has kept its finished calls without giving its answer."""
    return INTERRUPTION in status.attributes and status.phase in (Phase.FINISHING, Phase.SUCCEEDED)


def is_answered(status: StatusRecord) -> bool:
    """Return whether a turn has succeeded without an interruption."""
    return INTERRUPTION not in status.attributes and status.phase in (Phase.FINISHING, Phase.SUCCEEDED)


def is_uncontinued(status: StatusRecord) -> bool:
    """Return whether such a turn may have left half of its work."""
    return is_interrupted(status) and status.attributes[INTERRUPTION] == UNCONTINUED
