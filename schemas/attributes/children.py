"""Parent and child workflows."""

import msgspec

from amends.schemas.attributes.declaration import (
    FLAG,
    JSON,
    NUMBER,
    TEXT,
    Json,
    declare,
)


class UndoableChild(msgspec.Struct, array_like=True):
    """The value of `UNDOABLE_CHILD`. A later release may add fields."""

    workflow_id: str
    workflow_offset: int
    agent_tool: str
    deciding: list[str]  # the arguments that say which step a call of that tool undoes


class LaterWrite(msgspec.Struct, array_like=True):
    """The value of `LATER_WRITE`. A later release may add fields."""

    step_id: str
    workflow_id: str
    is_below_parent: bool
    stands: bool


CHILD_STARTED_OFFSET = declare("child_started_offset", "WorkflowEvent", NUMBER, "0.2.0")
"""On a child's STARTED, its parent's requests and its answers, the offset of the CHILD_STARTED that identifies it."""

QUEUED_BY = declare("queued_by", "WorkflowEvent", TEXT, "0.8.0")
"""On CHILD_STARTED, the child is a job that runs apart from its parent's agent, and this step has queued it.

The event does not show that the parent is alive, and an interrupted turn does not end the job as it ends a sub-agent.
If that step is abandoned and undone, so is the job. The value is empty if the job was queued outside a call.
"""

SINCE_MS = declare("since_ms", "WorkflowEvent", NUMBER, "0.2.0")
"""On a parent's ROLLBACK_REQUESTED, the append time of the first CHILD_STARTED for this child's id."""

AS_OF = declare("as_of", "WorkflowEvent Timeout", NUMBER, "0.2.0")
"""On CHILD_CLOSED and on a lane's timeout, the offset in the writer's partition that the event reflects."""

CHILD_NOT_STARTED = declare("unborn", "WorkflowEvent", FLAG, "0.2.0")
"""On CHILD_CLOSED, the announced child has not started."""

CHILD_OFFSET = declare("child_workflow_offset", "WorkflowEvent", NUMBER, "0.2.0")
"""On the CHILD_CLOSED that a child's agent writes before it reports success, the offset of the child's STARTED."""

NEEDS_CHECK = declare("needs_check", "WorkflowEvent", TEXT, "0.4.0")
"""On CHILD_CLOSED, an undo of the child or a descendant has given the warning of `later_update`."""

RECOUNTED = declare("recounted", "WorkflowEvent", TEXT, "0.4.0")
"""On CHILD_CLOSED, an undo of the child or a descendant has given the warning of `recount`."""

RESIDUE = declare("residue", "WorkflowEvent UndoEvent", TEXT, "0.4.0")
"""What an undo, or on CHILD_CLOSED those of the child and its descendants, have left behind."""

UNDOABLE_CHILD = declare("undoable_child", "WorkflowEvent", JSON, "0.4.0")
"""On a HEARTBEAT, a descendant with a step that the agent can undo itself: `[workflow id, offset, tool, argument
names]`.

Its codec is `UNDOABLE_CHILD_JSON`.
"""

LATER_WRITE = declare("later_write", "WorkflowEvent", JSON, "1.0.0")
"""On a child's HEARTBEAT, another workflow of its tree is about to write a step's record, or that no longer counts:
`[step id, workflow id, whether that is the child's parent or below it, whether it counts]`.

Its codec is `LATER_WRITE_JSON`.
"""

SHARED = declare("shared", "WorkflowEvent WorkflowEcho", TEXT, "0.4.0")
"""On a child's STARTED, callers other than its parent can join it, and in its status record what is to become of it."""

JOINED_BY = declare("joined_by", "WorkflowEvent", TEXT, "0.4.0")
"""On a HEARTBEAT, the workflow id of a caller that has joined the child, or `?` for one that is no workflow."""

CALLERS = declare("callers", "WorkflowEcho", JSON, "0.4.0")
"""The list of the callers that have joined a shared child.

Its codec is `CALLERS_JSON`.
"""

VERDICT = declare("verdict", "WorkflowEvent", TEXT, "0.4.0")
"""On a HEARTBEAT, a watcher's decision on a shared child, which the event's `reason` explains."""

CALLERS_CONSIDERED = declare("callers", "WorkflowEvent", NUMBER, "0.4.0")
"""Beside `verdict`, how many of the child's callers it considers."""

UNDOABLE_CHILD_JSON = Json(UndoableChild)
LATER_WRITE_JSON = Json(LaterWrite)
CALLERS_JSON = Json(list[str])
