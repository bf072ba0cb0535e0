"""The lines that protect a chat, for the framework that the project has imported."""

from __future__ import annotations

import sys
from collections.abc import Sequence

from amends.integrations.agents.tools.frameworks import list_loaded

_LINES = """\
import amends

{name} = amends.chat({name}, contracts={sources})
with amends.answering(message_id) as turn:  # For each message. A resent message has the same id.
    try:
        {call}
    finally:
        if turn.notice:  # Show it beside the answer or the error.
            print(turn.notice)"""

# For each adapter: what it protects, and a call that names the conversation.
_USAGE = {
    "agent_framework": ("agent", "result = await agent.run(text, session=session)"),
    "crewai": ("crew", 'result = crew.kickoff(inputs={"message": text})  # No two chats may share a message_id.'),
    "google_adk": (
        "runner",
        "events = [each async for each in runner.run_async(user_id=user, session_id=chat_id, new_message=message)]",
    ),
    "langchain": ("graph", 'result = graph.invoke({"messages": text}, {"configurable": {"thread_id": chat_id}})'),
    "llama_index": ("agent", "result = await agent.run(text, ctx=ctx, memory=memory)"),
    "openai_agents": ("agent", "result = await Runner.run(agent, text, session=session)"),
    "pydantic_ai": ("agent", "result = await agent.run(text, message_history=history, conversation_id=chat_id)"),
    "strands": ("agent", "result = agent(text)  # One agent for each chat, with a session manager."),
    "tool_loop": (
        "tools",
        "with tools.task(thread=chat_id) as task:\n"
        "            ...  # Your loop, with task.note, task.call_tools(calls) and task.finish(answer).",
    ),
}

_SERVED = """

Under {servers}, which {loads}, step 2 is only:

import amends

# The client receives the notice as `amends_notice`; see `amends docs {page}`.
{name} = amends.chat({name}, contracts={sources})"""

# For each adapter whose framework has a server: what the server loads, and the page that describes it.
_SERVERS = {
    "google_adk": {
        "servers": "`adk api_server`",
        "loads": "loads the `App` in agent.py",
        "name": "app",
        "page": "reference/frameworks",
    },
    "langchain": {
        "servers": "`langgraph dev` or AG-UI",
        "loads": "calls the graph for you",
        "name": "graph",
        "page": "guide/langgraph",
    },
}

# A module that only defines tools imports these packages without their frameworks' agents.
_TOOL_PACKAGES = {
    "agent_framework": "agent_framework",
    "google.adk": "google_adk",
    "llama_index.core": "llama_index",
    "langchain_core": "langchain",
}


def _find_adapter() -> str:
    """Return the adapter of the project's framework. The project's modules must have been imported."""
    frameworks = list_loaded()
    if frameworks:
        return frameworks[0].adapter
    for package, adapter in _TOOL_PACKAGES.items():
        if package in sys.modules:
            return adapter
    return "tool_loop"


def render_chat(sources: Sequence[str]) -> str:
    """Return the lines for the project's framework."""
    adapter = _find_adapter()
    name, call = _USAGE[adapter]
    lines = _LINES.format(name=name, sources=list(sources), call=call)
    if adapter in _SERVERS:
        lines += _SERVED.format(sources=list(sources), **_SERVERS[adapter])
    return lines
