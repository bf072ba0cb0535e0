"""Protects an agent of the OpenAI Agents SDK.

`protect` returns a copy of your agent, which you run with `Runner.run`, `run_sync` or `run_streamed` as before.

- Runner: `protect` wraps the SDK's default runner, which runs other agents unchanged. If you call
  `set_default_agent_runner`, call it before `protect`. A protected agent that runs any other way raises `NotProtected`.
- Handoffs continue the same workflow, so protect only the first agent. `result.last_agent` is a protected copy of the
  target; compare agents by name. A run that starts at the original of a target uses that copy too.
- Sub-agents are agents used as tools, and those that your tools run with `Runner`.
- Other local tools are recorded by name, with these arguments: `commands` for `ShellTool`, `command` for
  `LocalShellTool`, `input` for `CustomTool`, and `type`, `path`, `diff` and `move_to` for each operation of
  `ApplyPatchTool`. A shell's exit code is not a failure.
- Computer use: The clicks, drags and keys of a `ComputerTool` are recorded as `computer_use_preview`, unless you pass
  `unclassified="allow"`. A contract for it needs `duplicates="allow"`, or an equal click is not repeated.
- Operators: An operator's approval is one of `result.interruptions`. Resume with `state.approve`, or decline with
  `state.reject`. Shell, patch and computer tools wait in place instead.
- Early endings are a final output from one of your `error_handlers`, such as `max_turns`, and a last message that is
  `incomplete`, truncated or filtered. They fail the run.
- Approvals pause the workflow. The `RunState` carries the workflow id, also as JSON. Pass the protected agent to
  `RunState.from_json`.
- Streams: The last events of the final message arrive after the workflow has ended. Closing `stream_events()` before
  that cancels the run, except in a chat with a session, where the SDK finishes it and stores the answer.
  `cancel(mode="after_turn")` pauses it.
- Conversations: The session id, `conversation_id` or `group_id` begins the workflow id. A session has no place for a
  workflow id, so `keep_open` needs a session and adds a user message that names the open task, `[amends task ...]`.
  Leave it out when you display the conversation.
- A note for the model is added to one task's instructions. For later tasks, it is stored as a user message that begins
  with `[Note from amends`, in the session and in `to_input_list()`, but not in a history that the provider keeps.
- Edit and Regenerate: If calls were removed from a session, the model is told that they are still in effect.
  Trimming old items is no edit, provided that the session keeps the last answer and the item before it.

amends cannot see the following:

- Tools that the provider runs: web search, file search, the code interpreter, image generation, hosted shells and
  `HostedMCPTool`. Calls of MCP servers in `mcp_servers` are recorded.
- Side effects of guardrails, hooks and `on_handoff` callbacks, unless they call decorated functions. In a streamed run,
  guardrails and an agent's own `hooks` run outside the workflow.
- That the answer of your own `Model` class was cut off, unless it gives the message the status `incomplete` or passes
  on the response of one of the SDK's models. amends logs one warning for a model that shows no finish reason.
- Realtime agents, which `protect` refuses.
"""

from __future__ import annotations

from typing import Any, TypeVar, Unpack, cast

from amends.integrations._extras import needs_extra, require_names
from amends.integrations.agents import NotProtected, Options

with needs_extra("openai-agents"):
    from agents import Agent

    from amends.integrations.openai_agents._agents import Guard, guard_of
    from amends.integrations.openai_agents._runner import install_runner

__all__ = ["protect"]

_AgentT = TypeVar("_AgentT", bound=Agent[Any])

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


def protect(agent: _AgentT, **options: Unpack[Options]) -> _AgentT:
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
    return cast("_AgentT", protected)
