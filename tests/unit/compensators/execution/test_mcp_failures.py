"""HTTP statuses and errors from a scripted MCP server. These tests pass with either major version of `mcp`."""

import json

import pytest
from pydantic import SecretStr
from tests.support.remote_services import TOKEN, http_remote, reply

from amends.compensators.clock import lease_clock_ms
from amends.compensators.declarative.connections import Connection
from amends.compensators.declarative.responses import interpret_exchange
from amends.compensators.execution.mcp_transport import call_mcp_tool
from amends.tools import NotUndone, Undone, Unknown
from amends.tools.definition.handlers import Role
from amends.tools.overrides.request_spec import parse_request_spec

pytestmark = pytest.mark.usefixtures("no_public_certificates")

CALL = {"tool": "cancel", "arguments": {"id": 7}}
HELLO = {"protocolVersion": "2025-06-18", "capabilities": {"tools": {}}, "serverInfo": {"name": "s", "version": "1"}}


def send(answer, *, at="tools/call"):
    """Return the exchange and the number of calls, if the server gives `answer` to the method `at`."""
    calls = []

    def serve(seen):
        message = json.loads(seen.body or b"{}")
        method = message.get("method")
        if method == "tools/call":
            calls.append(message)
        given = answer if method == at else {"result": HELLO} if method == "initialize" else None
        if given is None:
            return reply(400 if "id" in message else 202)
        return given if isinstance(given, bytes) else reply(200, {"jsonrpc": "2.0", "id": message["id"], **given})

    with http_remote() as remote:
        remote.answer, by_ms = serve, lease_clock_ms() + 120_000
        exchange = call_mcp_tool(Connection(url=remote.url, kind="mcp", token=SecretStr(TOKEN)), CALL, by_ms, by_ms)
    return exchange, len(calls)


def undo(answer, *, at="tools/call"):
    exchange, calls = send(answer, at=at)
    return interpret_exchange(Role.UNDO, parse_request_spec("undo", Role.UNDO, {"mcp": CALL}), exchange, {}), calls


@pytest.mark.parametrize("at", ["initialize", "tools/call"])
@pytest.mark.parametrize(
    ("response", "is_outage"),
    [(reply(503), True), (b"", True), (reply(401), False), ({"error": {"code": -32603, "message": "bug"}}, False)],
)
def test_an_outage_is_told_from_other_failures(response, is_outage, at):
    assert send(response, at=at)[0].is_unavailable == is_outage


def result(text, **more):
    return {"result": {"content": [{"type": "text", "text": text}], **more}}


def test_a_success_is_undone():
    answer, calls = undo(result("done"))
    assert (type(answer), calls) == (Undone, 1)


@pytest.mark.parametrize("at", ["initialize", "tools/call"])
@pytest.mark.parametrize("status", [401, 403, 429])
def test_a_rejected_caller_is_a_refusal_with_its_status_and_delay(status, at):
    answer, calls = undo(reply(status, retry_after="60"), at=at)
    assert (type(answer), answer.retry_after, calls) == (NotUndone, 60, int(at == "tools/call"))
    assert str(status) in answer.reason


@pytest.mark.parametrize("response", [reply(404), reply(500), reply(503), reply(307, location="/other"), b""])
def test_any_other_failure_is_unknown_and_not_repeated(response):
    answer, calls = undo(response)
    assert (type(answer), calls) == (Unknown, 1)


def test_a_response_that_is_too_large_is_unknown():
    assert "larger than" in undo(result("x" * 600_000))[0].evidence


ERROR_TEXT = f"order is\nlocked for {TOKEN} " + "x" * 5_000


@pytest.mark.parametrize(
    "error", [result(ERROR_TEXT, isError=True), {"error": {"code": -32603, "message": ERROR_TEXT}}]
)
def test_an_error_is_quoted_briefly_and_without_the_token(error):
    answer, _ = undo(error)
    assert isinstance(answer, Unknown)
    assert "order is locked" in answer.evidence
    assert TOKEN not in answer.evidence
    assert len(answer.evidence) < 500
