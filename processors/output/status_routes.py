"""Decide where a status record goes: to the shards of the workflow's followers, and to `amends.workflows`.

`amends.workflows` always gets a copy. If only the scope that began the workflow has asked for its status, and there is
no strict fence or incident, a busy partition holds that copy for up to 250 ms and replaces it with a later one. A
checkpoint releases it and waits for it. `look_up` also reads the last minute of the shards, so it does not lag the
agent.
"""

from __future__ import annotations

from amends.processors.aggregate.workflow import Workflow
from amends.processors.model.config import PartitionConfig
from amends.processors.model.messages import OutputRecord
from amends.processors.model.state.base import NOWHERE
from amends.schemas._record import replace
from amends.schemas.rules.status_shards import GUEST

_AS_GUEST = (GUEST, b"true")


def route_status(workflow: Workflow, record: OutputRecord, config: PartitionConfig) -> list[OutputRecord]:
    """Return the records to send for a status record that is addressed to `amends.workflows`."""
    topic = config.topics.status
    shards = config.status_shards
    subscribed = [shard for shard in workflow.header.shards if shard < shards]
    records = [replace(record, topic=topic, partition=shard) for shard in subscribed]
    for shard in sorted(workflow.guest_shards):
        if shard < shards and shard not in subscribed:
            records.append(replace(record, topic=topic, partition=shard, headers=(*record.headers, _AS_GUEST)))
    records.append(replace(record, may_wait=True) if subscribed and _has_one_follower(workflow) else record)
    return records


def _has_one_follower(workflow: Workflow) -> bool:
    """Whether only the scope that began the workflow has asked for its status, and no operator has been involved."""
    header = workflow.header
    is_asked_once = header.asked_offset == header.started_offset and header.fenced_offset == NOWHERE
    return is_asked_once and not (workflow.with_incidents or workflow.with_notes or header.incidents)
