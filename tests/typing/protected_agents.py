"""An agent keeps its types through `protect`. test_distribution.py type-checks this file, and nothing runs it."""

from typing import assert_type

import agents
from langchain.agents import create_agent
from langgraph.graph import MessagesState, StateGraph
from langgraph.graph.state import CompiledStateGraph
from pydantic_ai import Agent

from amends.integrations import langchain, openai_agents, pydantic_ai
from amends.integrations.agents import Run


def with_langchain() -> None:
    agent = create_agent("model", [])
    assert_type(langchain.protect(agent).last_run, Run | None)
    agent = langchain.protect(agent, contracts=["travel_undos"])
    agent.invoke({"messages": [{"role": "user", "content": "Hello."}]})


def with_langgraph() -> CompiledStateGraph[MessagesState]:
    graph = StateGraph(MessagesState).compile()
    graph = langchain.protect(graph, chat=True)
    assert_type(graph.builder.state_schema, type[MessagesState])
    return graph


def with_pydantic_ai() -> None:
    agent = Agent("test", deps_type=str, output_type=int)
    assert_type(pydantic_ai.protect(agent).last_run, Run | None)
    agent = pydantic_ai.protect(agent, contracts=["travel_undos"])
    assert_type(agent.run_sync("Hello.", deps="Ada").output, int)


class TravelAgent(agents.Agent[str]):
    pass


def with_openai_agents() -> None:
    agent = TravelAgent(name="travel")
    agent = openai_agents.protect(agent, contracts=["travel_undos"])
    assert_type(agent, TravelAgent)
