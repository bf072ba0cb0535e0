"""Capture and compare-before-restore as MCP calls, through the in-memory pipeline and a stdio server."""

import asyncio
import json
import sys

import pytest
from tests.unit.integrations.mcp_proxy import price_server

from amends.compensators.declarative.connections import Connection
from amends.integrations.mcp_proxy.gateway import Gateway
from amends.integrations.mcp_proxy.stdio import StdioRelay
from amends.integrations.mcp_proxy.tool_contracts import ToolContracts
from amends.producers import default_runtime

pytestmark = pytest.mark.slow

CONTRACTS = """
tools:
  set:
    effect: reversible
    capture:
      mcp: {tool: get, arguments: {item: "{input.item}"}}
      output: body.price
      absent_when: {status: error, if: "body == 'FileNotFoundError'"}
    undo: {mcp: {tool: set, arguments: {item: "{input.item}", price: "{captured}"}}}
    undo_if_absent: {mcp: {tool: remove, arguments: {item: "{input.item}"}}}
"""


@pytest.fixture
def prices(tmp_path, pipeline):
    folder = tmp_path / "prices"
    folder.mkdir()
    (folder / "cup").write_text("5")
    (tmp_path / "contracts.yaml").write_text(CONTRACTS)
    settings = {"kind": "mcp", "command": [sys.executable, price_server.__file__], "env": {"prices": str(folder)}}
    pipeline.connections["shop"] = Connection.model_validate(settings)
    return folder


def set_and_disconnect(folder, *changes, **more):
    """Send the calls at once, and return their results."""
    results = []

    async def run():
        contracts = ToolContracts("shop", [str(folder.parent / "contracts.yaml")])
        relay = StdioRelay(
            Gateway(default_runtime(), contracts, undo_on_disconnect=True),
            lambda line: results.append(json.loads(line)["result"]),
            lambda line: asyncio.get_running_loop().call_soon(
                relay.from_server, price_server.answer(folder, line).encode()
            ),
        )
        for id, (item, price) in enumerate(changes):
            arguments = {"item": item, "price": price, **more}
            params = {"name": "set", "arguments": arguments, "_meta": {"dev.amends/workflow": "w"}}
            relay.from_client(json.dumps({"id": id, "method": "tools/call", "params": params}).encode())
        await relay.drain()
        await relay.close()

    asyncio.run(run())
    return results


def held(folder):
    return {path.name: path.read_text() for path in folder.iterdir() if path.is_file()}


def test_parallel_writes_are_restored_and_a_new_item_is_removed(pipeline, prices):
    set_and_disconnect(prices, ("cup", "6"), ("cup", "7"), ("mug", "1"), password="correct-horse")
    assert "correct-horse" not in repr(pipeline.all_events())
    assert held(prices) == {"cup": "7", "mug": "1"}
    pipeline.work(30)
    assert (held(prices), pipeline.end()) == ({"cup": "5"}, ["COMPENSATED"])


def test_a_newer_value_is_kept_for_an_operator(pipeline, prices):
    set_and_disconnect(prices, ("cup", "6"))
    (prices / "cup").write_text("9")
    pipeline.work(30)
    assert (held(prices), len(pipeline.end())) == ({"cup": "9"}, 2)


def test_a_call_whose_target_cannot_be_read_is_not_made(pipeline, prices):
    (prices / "shelf").mkdir()
    (result,) = set_and_disconnect(prices, ("shelf", "6"))
    assert "could not be read" in result["content"][0]["text"]
    assert pipeline.steps("w") == []


def test_an_undo_waits_for_a_command_that_does_not_start(pipeline, prices):
    set_and_disconnect(prices, ("cup", "6"))
    working = pipeline.connections["shop"]
    pipeline.connections["shop"] = working.model_copy(update={"command": (str(prices / "missing"),)})
    pipeline.work(2)
    assert held(prices) == {"cup": "6"}
    pipeline.connections["shop"] = working
    pipeline.work(30)
    assert (held(prices), pipeline.end()) == ({"cup": "5"}, ["COMPENSATED"])


def test_a_restore_whose_second_request_fails_has_an_unknown_outcome(pipeline, prices):
    second = """    undo_then:
      mcp: {tool: remove, arguments: {item: tag}}
      refused_when: {status: error, if: body}
"""
    (prices.parent / "contracts.yaml").write_text(CONTRACTS + second)
    set_and_disconnect(prices, ("cup", "6"))
    pipeline.work(2)
    messages = [event.error.message for event in pipeline.all_events() if getattr(event, "error", None)]
    assert any("for undo_then the service answered error" in each for each in messages), messages


@pytest.mark.parametrize(
    ("text", "option", "outcome"),
    [
        ('{"success": false}', "", "unknown"),
        ('{"result": {"ok": false}}', "", "unknown"),
        ("Error: busy", "", "unknown"),
        ("Error: busy", "error_text: false", "succeeded"),
        ("Sold out", "refusal_text: Sold out", "failed"),
        ('{"status": "full"}', "refused_when: output.status == 'full'", "failed"),
        ('{"status": "free"}', "refused_when: output.status == 'full'", "succeeded"),
    ],
)
def test_a_failure_without_the_error_flag_is_no_success(pipeline, prices, monkeypatch, text, option, outcome):
    (prices.parent / "contracts.yaml").write_text(f"tools:\n  set:\n    effect: irreversible\n    {option}\n")
    monkeypatch.setattr(price_server, "result_of", lambda *_: {"content": [{"type": "text", "text": text}]})
    (result,) = set_and_disconnect(prices, ("cup", "6"))
    assert result["content"][0]["text"] == text
    assert [each.status.name.lower() for each in pipeline.steps("w")] == ["started", outcome]
