"""Shows a call that waits for an operator as an interruption.

The SDK asks for its approvals before a tool starts. amends learns of a request only when the call is made, so it ends
the call in the way of an agent tool whose run was interrupted, and then takes back the SDK's notes that the call was
approved and executed.
"""

from __future__ import annotations

import asyncio
from types import SimpleNamespace
from typing import Any

from agents import FunctionTool, FunctionToolResult, ToolApprovalItem
from agents.agent_tool_state import get_agent_tool_state_scope, record_agent_tool_run_result
from agents.tool import get_function_tool_origin

from amends.integrations.agents import Run

try:
    from agents.tool_internal.identity import get_function_tool_lookup_key_for_tool
except ModuleNotFoundError:  # as in openai-agents 0.30
    from agents._tool_identity import get_function_tool_lookup_key_for_tool  # type: ignore[import-not-found,no-redef]


def interrupt(context: Any, tool: FunctionTool) -> FunctionToolResult:
    """Return the tool's result that makes the SDK pause at this call."""
    item = _build_item(context, tool)
    id = context.tool_call_id
    context._tool_invocations[id].executed = False
    for record in context._approval_records_for_key(tool.qualified_name, call_id=id):
        if id in record.approved:
            record.approved.remove(id)
    nested: Any = SimpleNamespace(interruptions=[item])
    record_agent_tool_run_result(context.tool_call, nested, scope_id=get_agent_tool_state_scope(context))
    return FunctionToolResult(tool=tool, output=None, run_item=None)


async def take_answer(run: Run, context: Any, tool: FunctionTool) -> None:
    """Keep a call waiting if its interruption has no answer. The SDK makes it again, because it needs no approval."""
    if (id := context.tool_call_id) in run.waiting_calls:
        item = _build_item(context, tool)
        answer = context.get_approval_status(tool.name, id, tool_namespace=item.tool_namespace, current_invocation=item)
        await asyncio.to_thread(run.take_answer, id, answer)


def _build_item(context: Any, tool: FunctionTool) -> ToolApprovalItem:
    return ToolApprovalItem(
        agent=context.agent,
        raw_item=context.tool_call,
        tool_name=tool.name,
        tool_namespace=context.tool_namespace,
        tool_origin=get_function_tool_origin(tool),
        tool_lookup_key=get_function_tool_lookup_key_for_tool(tool),
    )
