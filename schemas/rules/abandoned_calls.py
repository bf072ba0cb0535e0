"""How an agent and the processor agree on calls whose caller got no result.

- A scope with `undo_abandoned` lists the abandoned steps in its SUCCEEDED. Only the agent knows them, because a repeat
  that is answered from the record writes no step event. Such a repeat, like `keep` and `abandon`, is noted in a
  HEARTBEAT for later scopes. A listed step never contradicts the success.
- A SUCCEEDED lists in `handled` the intercepted requests whose error the program caught. Tools and activities report
  theirs in a HEARTBEAT, for later scopes and the watcher. A request whose response `looks_successful` is not listed,
  because the program may rely on it.
- A tool that pauses its agent's run may have acted, so its attempt is UNKNOWN with the error type `amends.Interrupted`.
  A rollback resolves it like any unknown outcome. A success lists it in `handled`, and neither probes nor reports it.
- A HEARTBEAT can ask for the outcomes of unknown steps. The processor probes them while the workflow is RUNNING, and
  reports the findings in the status record's attributes. It neither re-sends a call nor opens an incident for this.
"""

from __future__ import annotations

from collections.abc import Mapping
from enum import StrEnum

from amends.schemas.attributes.calls import (
    CALLS_ABSENT,
    CALLS_PENDING,
    CALLS_PRESENT,
)

ABANDONED_CALL = "abandoned_call"
"""The kind of the incident for an abandoned call that may have taken effect and is left in place."""

DENIED = "is proven not to have happened"
"""How a report says that a success has failed, because it included a call that had no effect."""


class Finding(StrEnum):
    """Attributes of a status record: the steps named in `RESOLVE`, by what is known. Unlisted ones stay unknown."""

    PRESENT = CALLS_PRESENT
    ABSENT = CALLS_ABSENT
    PENDING = CALLS_PENDING


def steps_in(attributes: Mapping[str, str], name: str) -> list[str]:
    """Return the step ids that an attribute lists."""
    return attributes.get(name, "").split()
