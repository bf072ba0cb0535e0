"""Generates `docs/reference/agent-rules.md` from the modules that implement the rules of `protect`."""

from tests.docs.markdown import page
from tests.docs.topics import sections
from tests.docs.topics._examples import show_example

_MODULES = {
    "Tools without a contract": "toolbox",
    "Repeated calls": "repeats",
    "Failures": "ending",
    "Results that report an error": "observer",
    "Recovery": "recovery",
    "Rollbacks and pauses": "run.end",
    "Streams": "streams",
    "Tasks that are kept open": "conversation.open_tasks",
    "The next task in a thread": "run.start",
    "Messages that arrive twice": "conversation.messages",
    "Workflow and conversation ids": "identity",
    "Sub-agents": "subagents",
    "Approvals": "run.approvals",
}


def render() -> str:
    blocks = [
        "These rules apply to every [framework](frameworks.md). Start with [the guide](../guide/agents.md).",
        *sections({heading: f"amends.integrations.agents.{module}" for heading, module in _MODULES.items()}),
        "This function waits for the operator and resumes a LangGraph agent:",
        show_example("frameworks/examples/langchain_approvals", "python"),
    ]
    return page("Agent rules", blocks)
