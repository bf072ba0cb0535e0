"""Protects an agent of the OpenAI Agents SDK.

docs/reference/frameworks.md has the usage and the limits. These are the details that it leaves out:

- `protect` wraps the SDK's default runner, which runs other agents unchanged. A protected agent that runs any other way
  raises `NotProtected`.
- A run that starts at the original of a handoff target uses the protected copy, and raises `NotProtected` if several
  `protect` calls cover that target. The target's `clone()` runs without amends.
- Each operation of an `ApplyPatchTool` is a call. Calls of MCP servers in `mcp_servers` are recorded too.
- The `RunState` carries the workflow id, also as JSON. A session cannot name a paused task, so another process finds
  the pause only while amends remembers the thread.
- A stream's last events arrive after the workflow has ended, and `cancel(mode="after_turn")` pauses it.
- The note is added to one task's instructions. For later tasks, it is stored as a user message in the session and in
  `to_input_list()`.
- Trimming a session's old items is no edit, provided that it keeps the last answer and the item before it.
- If the provider keeps the history, the note is not stored there.
- If a chat's first pause expires, its finished calls stay, unless `requires` or `succeeded` objects.
- A task fails if one of the `error_handlers` gives the final output.
"""

from __future__ import annotations

from typing import Any, Unpack, cast

from amends.integrations._extras import needs_extra, require_names
from amends.integrations.agents import NotProtected, Options

with needs_extra("openai-agents"):
    from agents import Agent

    from amends.integrations.openai_agents._agents import Guard, guard_of
    from amends.integrations.openai_agents._runner import install_runner

__all__ = ["protect"]


FRAGILE_NAMES = (
    "agents:Agent.get_all_tools",
    "agents:Agent.get_system_prompt",
    "agents:FunctionTool.__wrapped__",
    "agents:FunctionTool._agent_instance",
    "agents:FunctionTool._is_agent_tool",
    "agents:FunctionTool._mcp_server_ref",
    "agents:Handoff._agent_ref",
    "agents.lifecycle:RunHooksBase.on_tool_end",
    "agents.models.chatcmpl_stream_handler:ChatCmplStreamHandler.handle_stream",
    "agents:OpenAIChatCompletionsModel._fetch_response",
    "agents:RunContextWrapper._approval_records_for_key",
    "agents:RunContextWrapper._tool_invocations",
    "agents.run_context:_ToolInvocationRecord.executed",
    "agents:RunResult._tool_use_tracker_snapshot",
    "agents:RunResultStreaming._cancel_mode",
    "agents:RunResultStreaming._check_errors",
    "agents:RunResultStreaming._stored_exception",
    "agents:RunResultStreaming._tool_use_tracker_snapshot",
    "agents:RunResultStreaming.run_loop_task",
    "agents:RunState._current_agent",
    "agents:RunState.get_tool_use_tracker_snapshot",
    "agents.run:get_default_agent_runner",
    "agents.run:set_default_agent_runner",
    "agents.run_config:RunOptions.error_handlers",
    "agents.tool:_FailureHandlingFunctionToolInvoker.__agents_bind_function_tool__",
    "agents.tool:_FailureHandlingFunctionToolInvoker._invoke_tool_impl",
    "agents.tool_context:ToolContext._function_tool_arguments",
)


def protect[AgentT: Agent[Any]](agent: AgentT, **options: Unpack[Options]) -> AgentT:
    """Return a copy of `agent` whose runs are workflows. Run it with `Runner`, like any agent.

    The agents that it hands off to share its workflow, and those that it calls as tools run as child workflows.
    The copy's `last_run` holds the workflow id, the outcome and the rollback report of its latest run.
    """
    if not isinstance(agent, Agent):
        raise TypeError(f"protect() needs an agents.Agent, not {type(agent).__name__}.")
    if guard_of(agent):
        raise NotProtected(f"The agent {agent.name!r} is already protected. Pass all options to one protect() call.")
    require_names("openai-agents", *FRAGILE_NAMES)
    protected = Guard(agent, options).root
    install_runner()
    return cast("AgentT", protected)
