"""The list of unfinished children that a run leaves for the process that resumes it. No I/O.

The list is the attribute of a heartbeat, and the latest one is valid.
"""

from __future__ import annotations

import json
from collections.abc import Sequence
from typing import NamedTuple

from amends.schemas.facts import WorkflowEvent, WorkflowStatus

_OPEN_CHILDREN = "open_children"


class OpenChildren(NamedTuple):
    """The children that a run has left unfinished.

    Attributes:
        paused: The workflow ids of its paused sub-agents.
        stopped: For the workflow id of each cancelled child, the id of the call that ran it.
    """

    paused: list[str]
    stopped: dict[str, str | None]

    def build_note(self) -> dict[str, str]:
        """Return the attributes of the heartbeat."""
        return {_OPEN_CHILDREN: json.dumps(self._asdict())}


def find_open_children(events: Sequence[object]) -> OpenChildren:
    """Return the latest list, or an empty one."""
    for event in reversed(events):
        if isinstance(event, WorkflowEvent) and _OPEN_CHILDREN in event.attributes:
            stored = json.loads(event.attributes[_OPEN_CHILDREN])
            return OpenChildren(stored["paused"], stored["stopped"])
    return OpenChildren([], {})


def find_unclosed_children(events: Sequence[object]) -> set[str]:
    """Return the ids of the children that have started and not reported their end. A killed run leaves no list."""
    last = {each.child_workflow_id: each.status for each in events if isinstance(each, WorkflowEvent)}
    return {id for id, status in last.items() if id and status is WorkflowStatus.CHILD_STARTED}
