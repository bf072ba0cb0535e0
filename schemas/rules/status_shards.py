"""How a process asks for status records on its own shard, which is a partition of the topic `amends.status`.

A process names its shard in the attribute `status_shard` of a workflow's STARTED and of a status query. The processor
sends every status record to the shards of the last four scopes that started or resumed the workflow. A refused
duplicate, a query and a displaced shard are *guests*: their copy has the header `amends-guest`, and promises no more.

A follower that is not subscribed, or whose answer is a second overdue, also reads the workflow's partition of
`amends.workflows`. A subscribed one goes back at most 5,000 records, because a failover would otherwise make every
agent reread the topic.

If an answer arrives only there, the processor does not route to shards, and the process stops using its own for five
minutes. If such a processor takes over a subscribed workflow, the agent learns of a rollback only when it next awaits
an answer. Calls that slip through are undone, and strict fences hold.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from amends.schemas.attributes.workflows import STATUS_SHARD

if TYPE_CHECKING:
    from amends.schemas.facts import WorkflowEvent


GUEST = "amends-guest"
"""The header of a status record on a shard that is not promised the workflow's later records."""

SHARDS_MAX = 4_096


def shard_named(event: WorkflowEvent) -> int | None:
    """Return the shard that an event names, or None if it names no valid one."""
    text = event.attributes.get(STATUS_SHARD, "")
    return int(text) if text.isdecimal() and len(text) <= len(str(SHARDS_MAX)) else None
