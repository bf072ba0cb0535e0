"""Track the shards to which a workflow's status records are sent.

A scope that starts or resumes the workflow subscribes its shard. The subscriptions are stored in `Header.resumptions`
under a reserved agent name, so that they need no new state layout. Any other shard that asks is a guest, which is kept
only in memory.
"""

from __future__ import annotations

from collections.abc import Iterable

from amends.processors.aggregate.workflow import Workflow
from amends.processors.model.state import Header, replace
from amends.schemas.facts import WorkflowEvent
from amends.schemas.rules.status_shards import shard_named

SUBSCRIBED_MAX = 4
"""Each subscription costs a copy of every status record, and a durable engine resumes a workflow from many workers."""

_SHARD = "(status shard)"

Entries = tuple[tuple[str, int], ...]


def subscribed_shards(header: Header) -> list[int]:
    """Return the shards that get every status record of the workflow, oldest first."""
    return [shard for name, shard in header.resumptions if name == _SHARD]


def resuming_agents(header: Header) -> Entries:
    """Return each agent that resumed the workflow, and when it last did so, oldest first."""
    return tuple([each for each in header.resumptions if each[0] != _SHARD])


def resumption_entries(agents: Entries, shards: Iterable[int]) -> Entries:
    """Return the value of `Header.resumptions` for these agents and shards."""
    return (*agents, *[(_SHARD, shard) for shard in shards])


def first_subscription(started: WorkflowEvent) -> Entries:
    """Return the value of `Header.resumptions` for a workflow that begins with this event."""
    shard = shard_named(started)
    return () if shard is None else ((_SHARD, shard),)


def subscribe(workflow: Workflow, started: WorkflowEvent) -> None:
    """Subscribe the shard of a scope that resumes the workflow. If there are too many, the oldest becomes a guest."""
    shard, header = shard_named(started), workflow.header
    if shard is None:
        return
    shards = [*(other for other in subscribed_shards(header) if other != shard), shard]
    workflow.guest_shards |= set(shards[:-SUBSCRIBED_MAX])
    entries = resumption_entries(resuming_agents(header), shards[-SUBSCRIBED_MAX:])
    workflow.put_header(replace(header, resumptions=entries))


def invite(workflow: Workflow, event: WorkflowEvent) -> None:
    """Have the answer to this event sent to the shard that it names, if any."""
    if (shard := shard_named(event)) is not None:
        workflow.guest_shards |= {shard}
