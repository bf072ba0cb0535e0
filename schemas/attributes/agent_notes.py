"""What an agent's run leaves on a HEARTBEAT for the process that resumes it.

Their codec is `integrations.agents.conversation.notes.Note`, which has a field for each.
"""

from amends.schemas.attributes.declaration import FLAG, JSON, LIST, TEXT, Json, declare

KEPT_OPEN = declare("kept_open", "WorkflowEvent", FLAG, "0.4.0")
"""The pause that follows waits for the thread's next message."""

CONTINUED_BY = declare("continued_by", "WorkflowEvent", TEXT, "0.4.0")
"""The unique name of a claim to the paused task."""

ONLY_IF_KEPT = declare("only_if_kept", "WorkflowEvent", FLAG, "0.4.0")
"""That claim is void unless the task is kept open."""

CALL_ID_OWNERS = declare("call_id_owners", "WorkflowEvent", LIST, "0.4.0")
"""The digests of tool-call ids and of their responses, each pair as `id:owner`."""

CALL_WITHOUT_STEP = declare("call_without_step", "WorkflowEvent", JSON, "0.4.0")
"""A call that counts for the verdict although it was rejected, or answered with another agent's result."""

CALLS_DONE = declare("calls_done", "WorkflowEvent", JSON, "0.4.0")
"""The calls that the task's other agents must not repeat, of which a call's last entry is the valid one."""

CHANGED_STEP = declare("changed_step", "WorkflowEvent", TEXT, "0.4.0")
"""A step that a sub-agent has affected."""

CHANGE = declare("change", "WorkflowEvent", TEXT, "0.4.0")
"""What the sub-agent has done to that step."""

OPEN_CHILDREN = declare("open_children", "WorkflowEvent", JSON, "0.4.0")
"""The sub-agents that the run has left paused or cancelled, in place of any earlier list."""

AWAITS_APPROVALS = declare("awaits_approvals", "WorkflowEvent", JSON, "0.4.0")
"""The calls that wait for an operator, in place of any earlier list."""

ANSWERED = declare("answered", "WorkflowEvent", TEXT, "0.5.0")
"""A message or a pause that the task has dealt with, so that it must not arrive again."""

INVALID_CALL = declare("invalid_call", "WorkflowEvent", JSON, "0.5.0")
"""The tool and the response of a call with invalid arguments, or an empty name to withdraw that."""

PAUSED_AT = declare("paused_at", "WorkflowEvent", JSON, "0.8.0")
"""The response of each call that waits, by its id, for a conversation that cannot name its task."""

QUESTIONED = declare("questioned", "WorkflowEvent", JSON, "0.9.0")
"""The earlier turns' steps whose repeats were questioned before a pause. Only release 0.9.0 writes and reads it."""

TOOL_RETURNED = declare("tool_returned", "WorkflowEvent", JSON, "1.0.0")
"""The steps that a tool's code has made, if the tool has returned a result that is too large or may have a secret."""

TOOL_RESULT = declare("tool_result", "WorkflowEvent", JSON, "0.9.0")
"""The steps that a tool's code has made, and the payload that the tool has returned.

Receipts read it with `TOOL_RESULT_JSON`.
"""

TOOL_RESULT_JSON = Json(tuple[list[str], str])
