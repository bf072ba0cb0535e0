"""The number of the rules by which a run is judged.

A run keeps the number in its first STARTED, so that a replay reaches the verdict that the run has had. A rule that
would change a verdict therefore applies only from the number of its release on.

Servers are upgraded before agents, so no run has a number that a running server does not know. To enforce that order,
a processor states its own number in its answers, and an agent with a higher one refuses to work.
"""

from __future__ import annotations

from collections.abc import Mapping

from amends.schemas.attributes.chats import FINISHES_CALLS
from amends.schemas.attributes.workflows import RULES

RULES_OF_0_8 = 0  # and of all earlier releases
RULES_OF_0_9 = 1  # they differ only for turns that keep their calls, and for jobs that wait for a retry
RULES_OF_1_0 = 2
CURRENT_RULES = RULES_OF_1_0

RULES_HEADER = "amends-rules"
"""The header of every answer to a lookup: the processor's `CURRENT_RULES`."""


def read_rules(attributes: Mapping[str, str]) -> int:
    """Return the number in the attributes of a STARTED, or of a running workflow's status record."""
    if RULES in attributes:
        return _read_number(attributes[RULES])
    return RULES_OF_0_9 if FINISHES_CALLS in attributes else RULES_OF_0_8


def is_from_older_processor(headers: Mapping[str, bytes]) -> bool:
    """Return whether the answer to a lookup has come from a processor that does not know this release's rules."""
    return _read_number(headers.get(RULES_HEADER, b"")) < CURRENT_RULES


def _read_number(text: str | bytes) -> int:
    try:
        return int(text)
    except ValueError:
        return RULES_OF_0_8
