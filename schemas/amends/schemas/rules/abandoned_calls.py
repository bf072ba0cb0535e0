"""The attributes with which an agent and the processor agree on calls whose caller got no result.

Each value that lists steps holds their ids, separated by spaces.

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

UNDO_ABANDONED = "undo_abandoned"
"""Attribute of a workflow's STARTED: the scope will list its abandoned calls when it reports success."""

ABANDONED = "abandoned"
"""Attribute of a workflow's SUCCEEDED: the steps that are not part of the success.

In a HEARTBEAT it tells later scopes that the agent gave these steps up. In a status record it lists the abandoned steps
that are marked for compensation.
"""

KEPT = "kept"
"""Attribute of a workflow's HEARTBEAT, for later scopes: the agent has learnt of these steps and relies on them."""

RESOLVE = "resolve"
"""Attribute of a workflow's HEARTBEAT: the steps whose outcome the agent is waiting for."""

AT_ONCE = "resolve_at_once"
"""Attribute beside `RESOLVE`: also probe the steps once before their visibility delay, when only "present" counts.

In a status record it lists the steps for which that probe has not answered yet.
"""

KEEPS_ANSWER = "keeps_answer"
"""Attribute of the STARTED of a chat's task: a call that proves to have had no effect does not fail its success.

Its user has read the answer by then. The other calls stay, as after an immediate refusal, and an incident opens.
"""

REFUSED_LATER = "refused_later"
"""Attribute of such a task's status record: the tools whose calls were accepted for later and never carried out."""

ABANDONED_CALL = "abandoned_call"
"""The kind of the incident for an abandoned call that may have taken effect and is left in place."""


class Finding(StrEnum):
    """Attributes of a status record: the steps named in `RESOLVE`, by what is known. Unlisted ones stay unknown."""

    PRESENT = "calls_present"
    ABSENT = "calls_absent"
    PENDING = "calls_pending"  # the call is running or being probed


def steps_in(attributes: Mapping[str, str], name: str) -> list[str]:
    """Return the step ids that an attribute lists."""
    return attributes.get(name, "").split()
