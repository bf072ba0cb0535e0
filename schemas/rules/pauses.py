"""What a paused workflow waits for. Its agent's last HEARTBEAT says so, and its status record repeats that."""

from __future__ import annotations

from collections.abc import Mapping
from enum import StrEnum

from amends.schemas.attributes.workflows import PAUSE_KIND, PAUSED

_KEPT_OPEN = "kept open for the next message"
"""Begins the reason for a `NEXT_MESSAGE` pause in the records of releases up to 0.5.0, which name no kind."""


class PauseKind(StrEnum):
    """What ends a pause."""

    RESUME = "resume"  # for example after an interrupt or an approval
    NEXT_MESSAGE = "next_message"  # a chat's task is kept open
    RETRY = "retry"  # a job's try has stopped, and its calls are kept for the next one


def is_kept_open(attributes: Mapping[str, str]) -> bool:
    """Return whether a status record's attributes show a pause that waits for the thread's next message."""
    if PAUSE_KIND in attributes:
        return attributes[PAUSE_KIND] == PauseKind.NEXT_MESSAGE
    return attributes.get(PAUSED, "").startswith(_KEPT_OPEN)
