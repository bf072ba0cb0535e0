"""The `WorkflowEvent` attributes that link parent and child workflows. Numbers are stored as decimal strings.

A parent announces a child with a CHILD_STARTED under its own key. The offset of that event identifies the child, even
if a child id is reused. The child's STARTED, the parent's requests and the child's answers all carry it.
"""

from __future__ import annotations

from amends.schemas.facts import UNKNOWN_OFFSET, WorkflowEvent

CHILD_STARTED_OFFSET = "child_started_offset"
"""On the child's STARTED, the parent's ROLLBACK_REQUESTED and CHILD_CLOSED: the offset of CHILD_STARTED."""
QUEUED_BY = "queued_by"
"""On CHILD_STARTED: the child is a job that runs apart from its parent's agent. The value is the step that queued it.

The event does not show that the parent is alive, and an interrupted turn does not end the job as it ends a sub-agent.
If that step is abandoned and undone, so is the job. The value is empty if the job was queued outside a call.
"""
SINCE_MS = "since_ms"
"""On the parent's ROLLBACK_REQUESTED: the append time of the first CHILD_STARTED for this child id."""
AS_OF = "as_of"
"""On CHILD_CLOSED: the offset in the child's partition that the answer reflects."""
UNBORN = "unborn"
"""On CHILD_CLOSED: the announced child has not started."""
# On CHILD_CLOSED: an undo of the child or a descendant has reported one of the sentences of `later_updates`.
NEEDS_CHECK = "needs_check"
RECOUNTED = "recounted"

RESIDUE = "residue"
"""On CHILD_CLOSED: what the undos of the child and its descendants have left behind. Also on an undo's outcome."""
CHILD_OFFSET = "child_workflow_offset"
"""On the CHILD_CLOSED that a child's agent writes before it reports success: the offset of the child's STARTED."""
UNDONE_BY_RELATIVE = "#undone-by-sub-agent"
"""Ends the call id of a step that is a copy of another workflow's call of an undo's `agent_tool`, and has no effect."""


def int_attribute(event: WorkflowEvent, name: str) -> int:
    """Return an attribute as a non-negative integer, or UNKNOWN_OFFSET if it is missing or malformed."""
    text = event.attributes.get(name, "")
    return int(text) if text.isascii() and text.isdigit() and len(text) < 20 else UNKNOWN_OFFSET
