"""The support agent. It stops for the customer's approval before it books an extra."""

from typing import Any

import support_model
from langgraph.checkpoint.memory import InMemorySaver
from langgraph.graph import END, START, MessagesState, StateGraph
from langgraph.prebuilt import ToolNode
from support_tools import book_extra, change_seat

import amends

FREE_TOOLS = [change_seat, amends.undo_last_request]
TOOLS = [*FREE_TOOLS, book_extra]
model = support_model.ScriptedModel().bind_tools(TOOLS)


async def assistant(state: MessagesState) -> dict[str, Any]:
    return {"messages": await model.ainvoke(state["messages"])}


def route(state: MessagesState) -> str:
    names = {call["name"] for call in getattr(state["messages"][-1], "tool_calls", [])}
    if not names:
        return END
    return "approval" if book_extra.name in names else "free_tools"


builder = StateGraph(MessagesState)
builder.add_node("assistant", assistant)
builder.add_node("free_tools", ToolNode(FREE_TOOLS))
builder.add_node("approval", lambda state: {})  # Its checkpoint remembers an approval if the tool is then stopped.
builder.add_node("paid_tools", ToolNode(TOOLS))
builder.add_edge(START, "assistant")
builder.add_conditional_edges("assistant", route)
builder.add_edge("free_tools", "assistant")
builder.add_edge("approval", "paid_tools")
builder.add_edge("paid_tools", "assistant")
graph = builder.compile(checkpointer=InMemorySaver(), interrupt_before=["approval"])
