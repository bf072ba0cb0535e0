"""Undos and verifies declared as MCP tool calls, against a server built on the `mcp` package."""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Iterator
from pathlib import Path

import httpx2
import pytest
from mcp import Client
from mcp.client.streamable_http import streamable_http_client
from pydantic import SecretStr
from tests.support.pipeline import MemoryPipeline
from tests.support.remote_services import TOKEN, dead_remote, mcp_remote

from amends.compensators.clock import lease_clock_ms
from amends.compensators.declarative.connections import Connection
from amends.compensators.declarative.responses import NoReply, NotSent, Reply, interpret_exchange
from amends.compensators.execution import mcp_transport
from amends.producers import default_runtime, recorder, workflow
from amends.tools import AlreadyUndone, Unknown
from amends.tools.definition.handlers import Role
from amends.tools.overrides.precedence import ContractSources
from amends.tools.overrides.request_spec import parse_request_spec

pytestmark = [pytest.mark.usefixtures("no_public_certificates"), pytest.mark.slow]

FAR_MS = 120_000


@pytest.fixture(scope="module")
def served(tmp_path_factory: pytest.TempPathFactory) -> Iterator[tuple[str, Path]]:
    calls = tmp_path_factory.mktemp("mcp") / "calls"
    with mcp_remote(calls) as url:
        yield url, calls


class Server:
    def __init__(self, url: str, calls: Path) -> None:
        self.url, self._calls = url, calls
        calls.write_text("")

    @property
    def calls(self) -> list[str]:
        """But for one that hangs, which may arrive when its test is over."""
        return [line for line in self._calls.read_text().splitlines() if line != "hangs"]

    @property
    def hangs(self) -> bool:
        return "hangs" in self._calls.read_text()

    def connection(self, path: str = "/mcp", token: str = TOKEN) -> Connection:
        return Connection(url=self.url + path, kind="mcp", token=SecretStr(token))


@pytest.fixture
def server(served: tuple[str, Path]) -> Server:
    return Server(*served)


def odd(connection: Connection, how: str, *, end_within_ms: int = FAR_MS) -> Reply | NotSent | NoReply:
    call, now_ms = {"tool": "odd", "arguments": {"how": how}}, lease_clock_ms()
    return mcp_transport.call_mcp_tool(connection, call, now_ms + FAR_MS, now_ms + end_within_ms)


@pytest.mark.parametrize("path", ["/mcp", "/older"])
def test_a_call_is_undone_and_verified_as_its_server_says_in_its_listing(
    pipeline: MemoryPipeline, server: Server, path: str
) -> None:
    async def agent() -> int:
        http = httpx2.AsyncClient(headers={"authorization": f"Bearer {TOKEN}"}, timeout=None, trust_env=False)
        async with http, Client(streamable_http_client(f"{server.url}/mcp", http_client=http)) as client:
            listed = (await client.list_tools()).tools
            names = {tool.name: default_runtime().sources.learn("shop", tool.name, tool.meta) for tool in listed}
            made = (await client.call_tool("order", {"item": "cup"})).structured_content
        with pytest.raises(TimeoutError):  # noqa: PT012 - it is the workflow's block that is to fail
            async with workflow("w"):
                async with recorder.step(names["order"], {"item": "cup"}) as step:
                    step.succeed(made)
                raise TimeoutError
        return int(made["id"])

    pipeline.connections["shop"] = server.connection(path)
    # A session must begin within half the lease, by the real clock.
    default_runtime().sources = ContractSources({"tools": {"shop.order": {"undo": {"lease": "4m"}}}})
    id = asyncio.run(agent())
    pipeline.work(10)
    assert (pipeline.end(), server.calls) == (["COMPENSATED"], [f"cancel {id}", f"look {id}"])


def test_an_error_of_a_tool_is_unknown_unless_the_contract_knows_it_and_shows_no_token(
    server: Server, caplog: pytest.LogCaptureFixture
) -> None:
    caplog.set_level(logging.DEBUG)
    failed = odd(server.connection(), "fails")
    call = {"mcp": {"tool": "odd"}}
    knows = {**call, "already_undone_when": {"status": "error", "if": "contains(body, 'no such order')"}}
    answers = [
        interpret_exchange(Role.UNDO, parse_request_spec("undo", Role.UNDO, options), failed, {})
        for options in (call, knows)
    ]
    assert ([type(answer) for answer in answers], server.calls) == ([Unknown, AlreadyUndone], ["fails"])
    assert TOKEN not in repr(failed) + caplog.text


def test_a_text_that_is_json_is_read_as_that(server: Server) -> None:
    assert odd(server.connection(), "plainly") == Reply("ok", {"as": "text"})


@pytest.mark.parametrize("path", ["/mcp", "/older"])
def test_an_oversized_reply_counts_as_no_reply_and_the_call_is_not_repeated(server: Server, path: str) -> None:
    assert isinstance(odd(server.connection(path), "floods"), NoReply)
    assert server.calls == ["floods"]


def test_a_call_that_is_not_answered_in_its_time_may_have_happened(server: Server) -> None:
    for within_ms in (200, 2_000, 20_000):  # on a busy machine the shorter ones end before it has arrived
        assert isinstance(odd(server.connection(), "hangs", end_within_ms=within_ms), NoReply)
        if server.hangs:
            break
    assert server.hangs


def test_where_no_session_begins_nothing_was_sent_and_no_redirect_is_followed(server: Server) -> None:
    with dead_remote() as url:
        for connection in (Connection(url=url, kind="mcp"), server.connection(token="x"), server.connection("/moved")):
            assert isinstance(odd(connection, "plainly"), NotSent)
    assert server.calls == []


@pytest.mark.parametrize("path", ["/mcp", "/older"])
def test_a_tool_with_a_header_argument_is_called(server: Server, path: str) -> None:
    call, by_ms = {"tool": "close", "arguments": {"region": "Zürich"}}, lease_clock_ms() + FAR_MS
    mcp_transport.call_mcp_tool(server.connection(path), call, by_ms, by_ms)
    assert server.calls == ["close Zürich"]


def test_the_incident_quotes_the_error_of_a_tool(pipeline: MemoryPipeline, server: Server) -> None:
    undo = {"mcp": {"tool": "odd", "arguments": {"how": "fails"}}, "credentials": "shop", "lease": "4m"}
    default_runtime().sources = ContractSources({"tools": {"shop.order": {"effect": "compensable", "undo": undo}}})
    pipeline.connections["shop"] = server.connection()
    with pipeline.failing(), recorder.step("shop.order", {}) as step:
        step.succeed({})
    pipeline.work(10)
    (incident,) = pipeline.incidents.values()
    assert "no such order" in repr(incident)
    assert TOKEN not in repr(incident)
