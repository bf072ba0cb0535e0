"""Track the shards to which a workflow's status records are sent.

A scope that starts or resumes the workflow subscribes its shard, which is stored in `Header.shards`. Any other shard
that asks is a guest, which is kept only in memory.
"""

from __future__ import annotations

from amends.processors.aggregate.workflow import Workflow
from amends.schemas.facts import WorkflowEvent
from amends.schemas.rules.status_shards import shard_named

SUBSCRIBED_MAX = 4
"""Each subscription costs a copy of every status record, and a durable engine resumes a workflow from many workers."""


def first_subscription(started: WorkflowEvent) -> tuple[int, ...]:
    """Return the value of `Header.shards` for a workflow that begins with this event."""
    shard = shard_named(started)
    return () if shard is None else (shard,)


def subscribe(workflow: Workflow, started: WorkflowEvent) -> None:
    """Subscribe the shard of a scope that resumes the workflow. If there are too many, the oldest becomes a guest."""
    shard = shard_named(started)
    header = workflow.header
    if shard is None:
        return
    shards = (*(other for other in header.shards if other != shard), shard)
    workflow.guest_shards |= set(shards[:-SUBSCRIBED_MAX])
    workflow.update_header(shards=shards[-SUBSCRIBED_MAX:])


def invite(workflow: Workflow, event: WorkflowEvent) -> None:
    """Have the answer to this event sent to the shard that it names, if any."""
    if (shard := shard_named(event)) is not None:
        workflow.guest_shards |= {shard}
