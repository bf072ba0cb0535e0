"""How a process asks for status records on its own shard, which is a partition of the topic `amends.status`."""

from __future__ import annotations

from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from amends.schemas.facts import WorkflowEvent

STATUS_SHARD = "status_shard"
"""The attribute of a workflow's STARTED, or of a status query, that names the writer's shard."""

GUEST = "amends-guest"
"""The header of a status record on a shard that is not promised the workflow's later records."""

SHARDS_MAX = 4_096


def shard_named(event: WorkflowEvent) -> int | None:
    """Return the shard that an event names, or None if it names no valid one."""
    text = event.attributes.get(STATUS_SHARD, "")
    return int(text) if text.isdecimal() and len(text) <= len(str(SHARDS_MAX)) else None
