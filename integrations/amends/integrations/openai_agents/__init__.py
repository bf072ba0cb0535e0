"""Protects an agent of the OpenAI Agents SDK."""

from __future__ import annotations

from typing import TypeVar, Unpack, cast

from amends.integrations._extras import needs_extra, require_names
from amends.integrations.agents import NotProtected, Options

with needs_extra("openai-agents"):
    from agents import Agent

    from amends.integrations.openai_agents._agents import Guard, guard_of
    from amends.integrations.openai_agents._runner import install_runner

__all__ = ["protect"]

_Context = TypeVar("_Context")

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
    "agents:RunState.get_tool_use_tracker_snapshot",
    "agents.run:get_default_agent_runner",
    "agents.run:set_default_agent_runner",
    "agents.run_config:RunOptions.error_handlers",
    "agents.tool:_FailureHandlingFunctionToolInvoker.__agents_bind_function_tool__",
    "agents.tool:_FailureHandlingFunctionToolInvoker._invoke_tool_impl",
    "agents.tool_context:ToolContext._function_tool_arguments",
)


def protect(agent: Agent[_Context], **options: Unpack[Options]) -> Agent[_Context]:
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
    return cast("Agent[_Context]", protected)
