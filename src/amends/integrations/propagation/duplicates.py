"""Tells from a workflow's history whether another delivery of the same request or task is still at work. No I/O.

Each delivery resumes the workflow and becomes its owner, so a duplicate could fail the work that the original is doing.
"""

from __future__ import annotations

from amends.producers.extension.model import History
from amends.schemas.facts import Party, WorkflowEvent, WorkflowStatus


def has_live_delivery(history: History, own_instance: str, now_ms: int) -> bool:
    """Return whether another scope has written within its lease, and has neither failed nor left the workflow.

    A scope that was killed counts until its lease has passed, because the ledger cannot tell it from a slow one.
    """
    leases: dict[str, int] = {}
    live_until_ms: dict[str, int] = {}
    for _, event in history:
        if not isinstance(event, WorkflowEvent) or event.writer is not Party.AGENT or event.instance == own_instance:
            continue
        if event.status is WorkflowStatus.STARTED:
            leases[event.instance] = event.lease_ms or 0
        if (lease_ms := leases.get(event.instance)) is not None:
            live_until_ms[event.instance] = 0 if _is_last(event, lease_ms) else event.timestamp_ms + lease_ms
    return any(now_ms < until_ms for until_ms in live_until_ms.values())


def _is_last(event: WorkflowEvent, lease_ms: int) -> bool:
    """Return whether a scope ends with this event. One that leaves the workflow open sets another lease."""
    has_left = event.status is WorkflowStatus.HEARTBEAT and event.lease_ms not in (None, lease_ms)
    return has_left or event.status is WorkflowStatus.FAILED or event.error is not None
