"""Builds an agent of each framework whose tools come from an MCP server, through that framework's own MCP client."""

from __future__ import annotations

import asyncio
import sys
from contextlib import AsyncExitStack, asynccontextmanager
from dataclasses import dataclass, field
from functools import partial
from types import SimpleNamespace
from unittest.mock import patch

import pytest
from tests.frameworks.driver import Blueprint


@dataclass(frozen=True)
class Server:
    """How a client reaches a server: by `url`, or else by starting Python with `args`."""

    url: str = ""
    args: list[str] = field(default_factory=list)
    env: dict[str, str] = field(default_factory=dict)

    @property
    def stdio(self):
        return {"command": sys.executable, "args": self.args, "env": self.env}

    def transport(self):
        from mcp import StdioServerParameters, stdio_client
        from mcp.client.streamable_http import streamable_http_client

        return streamable_http_client(self.url) if self.url else stdio_client(StdioServerParameters(**self.stdio))


@asynccontextmanager
async def agent_with_server(framework, driver, script, server):
    """Yield an unprotected agent that the framework's driver can protect and run."""
    async with AsyncExitStack() as stack:
        yield await globals()[f"_{framework}"](driver, partial(Blueprint, script), server, stack)


async def _langchain(driver, blueprint, server, stack):
    pytest.importorskip("langchain_mcp_adapters", reason="it needs version 1 of mcp, so only its environment has it")
    from langchain_mcp_adapters.client import MultiServerMCPClient  # It opens a session for each call.

    connection = {"transport": "http", "url": server.url} if server.url else {"transport": "stdio", **server.stdio}
    return driver.build(blueprint(await MultiServerMCPClient({"shop": connection}).get_tools()))


async def _openai_agents(driver, blueprint, server, stack):
    from agents.mcp import MCPServerStdio, MCPServerStreamableHttp

    kind, given = (MCPServerStreamableHttp, {"url": server.url}) if server.url else (MCPServerStdio, server.stdio)
    agent = driver.build(blueprint([]))
    agent.mcp_servers.append(await stack.enter_async_context(kind(given, client_session_timeout_seconds=120)))
    return agent


async def _pydantic_ai(driver, blueprint, server, stack):
    from fastmcp.client.transports import StdioTransport
    from pydantic_ai import Agent
    from pydantic_ai.mcp import MCPToolset

    toolset = MCPToolset(server.url or StdioTransport(**server.stdio, keep_alive=False), init_timeout=120)
    return Agent(driver.build(blueprint([])).model, toolsets=[toolset], retries=3)


async def _crewai(driver, blueprint, server, stack):
    from crewai.mcp import MCPServerHTTP, MCPServerStdio  # It opens a session for each call, in another thread.

    if server.url:
        # Without a running event loop, CrewAI's HTTP client raises after each call, with or without amends.
        as_if_in_loop = SimpleNamespace(get_running_loop=lambda: None, run=asyncio.run)
        stack.enter_context(patch("crewai.tools.mcp_native_tool.asyncio", as_if_in_loop))
    crew = driver.build(blueprint([]))
    crew.agents[0].mcps = [MCPServerHTTP(url=server.url) if server.url else MCPServerStdio(**server.stdio)]
    return crew


async def _agent_framework(driver, blueprint, server, stack):
    from agent_framework import Agent, MCPStdioTool, MCPStreamableHTTPTool

    tool = MCPStreamableHTTPTool("shop", server.url) if server.url else MCPStdioTool("shop", **server.stdio)
    agent = Agent(client=driver.build(blueprint([])).client, tools=[await stack.enter_async_context(tool)])
    agent.sessions = {}
    return agent


async def _google_adk(driver, blueprint, server, stack):
    from google.adk.tools.mcp_tool import McpToolset, StdioConnectionParams, StreamableHTTPConnectionParams
    from mcp import StdioServerParameters

    if server.url:
        given = StreamableHTTPConnectionParams(url=server.url, timeout=120)
    else:
        given = StdioConnectionParams(server_params=StdioServerParameters(**server.stdio), timeout=120)
    runner = driver.build(blueprint([]))
    runner.agent.tools.append(toolset := McpToolset(connection_params=given))
    stack.push_async_callback(toolset.close)
    return runner


async def _llama_index(driver, blueprint, server, stack):
    from llama_index.tools.mcp import BasicMCPClient, McpToolSpec  # It opens a session for each call.

    client = BasicMCPClient(server.url or sys.executable, server.args, server.env, timeout=120)
    agent = driver.build(blueprint([]))
    agent.tools = await McpToolSpec(client).to_tool_list_async()
    return agent


async def _strands(driver, blueprint, server, stack):
    from strands import Agent
    from strands.tools.mcp import MCPClient  # It sends each call from a background thread.

    from amends.integrations.strands import protect

    client = stack.enter_context(MCPClient(server.transport, startup_timeout=120))
    conversations = driver.build(blueprint([]))
    model = conversations.new_agent(None).model

    def new_agent(thread):
        agent = Agent(model=model, tools=client.list_tools_sync(), callback_handler=None)
        return protect(agent, **conversations.options)

    conversations.new_agent = new_agent
    return conversations


async def _tool_loop(driver, blueprint, server, stack):
    from mcp import ClientSession

    streams = await stack.enter_async_context(server.transport())
    session = await stack.enter_async_context(ClientSession(*streams[:2]))
    await session.initialize()

    async def set_price(item: str, price: str) -> str:
        return (await session.call_tool("set_price", {"item": item, "price": price})).content[0].text

    async def order(item: str) -> str:
        return (await session.call_tool("order", {"item": item})).content[0].text

    async def get_price(item: str) -> str:
        return (await session.call_tool("get_price", {"item": item})).content[0].text

    async def cancel(order_id: str) -> str:
        return (await session.call_tool("cancel", {"order_id": order_id})).content[0].text

    return driver.build(blueprint([set_price, order, get_price, cancel]))
