"""The proxy between a scripted client and a scripted server, on an in-memory ledger."""

import asyncio
import json

import pytest

from amends.integrations.mcp_proxy.gateway import Gateway
from amends.integrations.mcp_proxy.stdio import StdioRelay
from amends.integrations.mcp_proxy.tool_contracts import ToolContracts
from amends.producers.settings import ProducerSettings
from amends.producers.testing import memory_runtime

W, OUTCOME = {"dev.amends/workflow": "w"}, "dev.amends/outcome"
TOOLS = [{"name": "send", "inputSchema": {"type": "object"}, "annotations": {"readOnlyHint": True}}]


class Wire:
    """Both ends of a relay. The server answers each call with `answer`, or not at all if that is None."""

    def __init__(self, memory, **options):
        self.ledger, self.answer = memory.ledger, {"result": {"content": []}}
        self.at_server, self.at_client, self.called = [], asyncio.Queue(), asyncio.Event()
        gateway = Gateway(memory.runtime, ToolContracts("s"), **options)
        self.relay = StdioRelay(gateway, self.at_client.put_nowait, self._serve)

    def _serve(self, line):
        self.at_server.append(line)
        message = json.loads(line)
        answers = {"tools/list": {"result": {"tools": TOOLS}}, "tools/call": self.answer, "ping": {"result": {}}}
        if message.get("method") == "tools/call":
            self.called.set()
        if answer := answers.get(message.get("method")):
            self.relay.from_server(json.dumps({"id": message["id"], **answer}).encode())

    def send(self, method, meta=W, id=1, **params):
        self.relay.from_client(json.dumps({"id": id, "method": method, "params": {**params, "_meta": meta}}).encode())

    async def ask(self, method="tools/call", meta=W):
        self.send(method, meta, name="send")
        response = json.loads(await self.at_client.get())
        await self.relay.drain()
        return response

    @property
    def calls(self):
        return sum(b'"tools/call"' in line for line in self.at_server)

    def outcomes(self):
        return [step.status.name for step in self.ledger.steps("w") if step.status.name != "STARTED"]


@pytest.fixture
async def connect():
    with memory_runtime() as memory:
        wires = []

        def connect(**options):
            wires.append(Wire(memory, **options))
            return wires[-1]

        yield connect
        for wire in wires:
            wire.ledger.up()
            await wire.relay.close()


async def test_other_messages_pass_byte_for_byte_and_start_no_workflow(connect):
    wire = connect()
    up, down = b'{ "id": 1, "result": {"n": 1.10}}\n', b'{"id":1,  "method":"roots/list"}\n'
    wire.relay.from_server(down)
    wire.relay.from_client(up)
    assert (wire.at_client.get_nowait(), wire.at_server, wire.ledger.all_events()) == (down, [up], [])


async def test_equal_calls_all_reach_the_server_and_hints_are_not_trusted(connect):
    wire = connect()
    assert [await wire.ask(), await wire.ask()] == [{"id": 1, **wire.answer}] * 2
    assert (wire.calls, wire.outcomes()) == (2, ["SUCCEEDED"] * 2)
    assert wire.ledger.steps("w")[0].side_effect_classification == "unclassified"


def text_error(text):
    return {"result": {"isError": True, "content": [{"type": "text", "text": text}]}}


@pytest.mark.parametrize(
    ("answer", "outcome"),
    [
        (text_error("timed out"), "UNKNOWN"),
        (text_error("MCP error -32602: Input validation error: path"), "FAILED"),
        (text_error("MCP error -32602: Output validation error: id"), "UNKNOWN"),
        ({"error": {"code": -32602, "message": "no such tool"}}, "FAILED"),
        ({"error": {"code": -32603, "message": "crashed"}}, "UNKNOWN"),
        ({"result": {"task": {"taskId": "t"}}}, "UNKNOWN"),
    ],
)
async def test_an_error_reaches_the_client_and_counts_as_no_effect_only_if_the_tool_never_ran(connect, answer, outcome):
    wire = connect()
    wire.answer = answer
    assert await wire.ask() == {"id": 1, **answer}
    assert wire.outcomes() == [outcome]


async def test_a_cancelled_call_has_an_unknown_outcome(connect):
    wire = connect()
    wire.answer = None
    wire.send("tools/call", name="send")
    await wire.called.wait()
    wire.send("notifications/cancelled", requestId=1)
    await wire.relay.close()
    assert (wire.outcomes(), wire.at_client.empty()) == (["UNKNOWN"], True)


async def test_a_server_that_exits_during_a_call_leaves_an_unknown_outcome(connect):
    wire = connect()
    wire.answer = None
    asking = asyncio.create_task(wire.ask())
    await wire.called.wait()
    wire.relay.server_gone()
    assert ("error" in await asking, wire.outcomes()) == (True, ["UNKNOWN"])


async def test_a_call_that_cannot_be_recorded_is_not_made(connect):
    wire = connect()
    wire.ledger.down()
    assert ((await wire.ask())["result"]["isError"], wire.calls) == (True, 0)
    wire.ledger.up()
    await wire.ask()
    assert wire.calls == 1


@pytest.mark.parametrize(("policy", "calls"), [("block", 0), ("allow", 1)])
async def test_the_policy_decides_on_a_tool_without_a_contract(connect, policy, calls):
    wire = connect(unclassified=policy)
    await wire.ask()
    assert (wire.calls, wire.ledger.all_events()) == (calls, [])


async def test_a_call_that_would_be_blocked_is_recorded_when_the_mode_is_observe():
    with memory_runtime(ProducerSettings(mode="observe")) as memory:
        wire = Wire(memory, unclassified="block")
        await wire.ask()
        await wire.relay.close()
        assert (wire.calls, wire.outcomes()) == (1, ["SUCCEEDED"])


@pytest.mark.parametrize(
    ("undoes", "reported", "end"),
    [(False, None, "SUCCEEDED"), (True, None, "FAILED"), (False, "failed", "FAILED"), (True, "succeeded", "SUCCEEDED")],
)
async def test_a_report_or_else_the_option_decides_how_a_connection_ends(connect, undoes, reported, end):
    wire = connect(undo_on_disconnect=undoes)
    await wire.ask(meta={})
    if reported:
        assert await wire.ask("ping", {OUTCOME: reported}) == {"id": 1, "result": {}}
    await wire.relay.close()
    (id,) = {event.workflow_id for event in wire.ledger.all_events()}
    assert wire.ledger.statuses(id)[-1] == f"workflow {end}"


async def test_a_success_that_comes_after_a_rollback_is_an_error(connect):
    wire = connect()
    await wire.ask()
    wire.ledger.turn("w")
    assert "rolled back" in (await wire.ask("ping", {**W, OUTCOME: "succeeded"}))["error"]["message"]


async def test_a_failure_that_comes_after_a_success_is_an_error(connect):
    wire = connect()
    await wire.ask()
    await wire.ask("ping", {**W, OUTCOME: "succeeded"})
    assert "had succeeded" in (await wire.ask("ping", {**W, OUTCOME: "failed"}))["error"]["message"]


async def test_a_connection_continues_after_an_unacknowledged_start(connect):
    wire = connect()
    wire.ledger.lose_acknowledgements()
    assert (await wire.ask(meta={}))["result"]["isError"]
    wire.ledger.up()
    await wire.ask(meta={})
    assert wire.calls == 1


@pytest.mark.parametrize(
    "line",
    [
        b'{"id": 1, "method": "tools/call",',
        b'[{"id": 1, "method": "tools/call", "params": {"name": "send"}}]',
        b'{"method": "tools/call", "params": {"name": "send"}}',
        b'{"id": 1, "method": "tools/call", "params": {"name": "send", "arguments": []}}',
        b'{"id": 1, "method": "ping", "params": {"_meta": {"dev.amends/outcome": "failure"}}}',
        b'{"id": 1, "method": "ping", "params": {"_meta": {"dev.amends/workflow": 7}}}',
    ],
)
async def test_a_message_that_cannot_be_understood_is_answered_and_not_forwarded(connect, line):
    wire = connect()
    wire.relay.from_client(line)
    assert ("error" in json.loads(wire.at_client.get_nowait()), wire.at_server) == (True, [])
