"""An approval in the proxy's contract holds for the calls that an agent records itself. All parts run in process."""

from types import SimpleNamespace

import pytest
from mcp.types import CallToolRequest, CallToolResult

from amends.integrations import NotProtected
from amends.integrations.agents import Adapter, ApprovalPending, Protection, ToolCall
from amends.integrations.agents.call.mcp import client_hook
from amends.integrations.mcp_proxy import messages
from amends.integrations.mcp_proxy.gateway import Gateway
from amends.integrations.mcp_proxy.tool_contracts import ToolContracts
from amends.integrations.propagation.settings import load_service_settings
from amends.testing import Sandbox
from amends.tools import contract


class Bank:
    """A server with one tool, behind the proxy's gateway."""

    def __init__(self, runtime, contracts):
        services = load_service_settings(None, needs_secret=True)
        self.gateway = Gateway(runtime, ToolContracts("bank", [contracts]), services=services)
        self.payments, self.answer = 0, None

    async def ask(self, request, schema):
        return {"id": request["id"], "result": {"tools": [{"name": "pay", "inputSchema": {"type": "object"}}]}}

    async def forward(self):
        self.payments += 1
        self.answer = {"id": 1, "result": {"content": [{"type": "text", "text": "paid"}]}}
        return messages.exchange_of(self.answer)

    async def send(self, request):
        call = {"id": 1, **request.model_dump(by_alias=True, mode="json", exclude_none=True)}
        response = await self.gateway.call(None, call, self) or self.answer
        if "error" in response:
            error = Exception(response["error"]["message"])
            error.error = SimpleNamespace(**response["error"])
            raise error
        return CallToolResult.model_validate(response["result"])

    async def pay(self, arguments):
        request = CallToolRequest.model_validate({"method": "tools/call", "params": {"name": "pay"}})
        return (await client_hook._send(client_hook.Request(request, self.send))).content[0].text


@pytest.fixture
def sandbox(monkeypatch):
    monkeypatch.setenv("AMENDS_SERVICES__SECRETS", "a secret that the agent and the proxy share")
    with Sandbox() as opened:
        yield opened


@pytest.fixture
def new_bank(sandbox, tmp_path):
    def build(entry):
        (path := tmp_path / "bank.yaml").write_text(f"tools: {{pay: {{{entry}}}}}")
        return Bank(sandbox.runtime, str(path))

    return build


def with_undo(**options):
    declared = contract("pay", effect="compensable", **options)
    declared.undo(arguments={})(lambda: None)
    return declared


async def pay(bank, *contracts, resuming=False):
    """Make the call, and return its run, which is paused if the call waits for an operator."""
    protection = Protection(Adapter(), {"pay": None}, {"contracts": contracts})
    async with protection.run(task="task", resuming=resuming) as run:
        try:
            await run.call_async(ToolCall("pay", {}, "call-1", can_pause=True), bank.pay)
        except ApprovalPending:
            run.pause()
    return run


@pytest.mark.parametrize("entry", ["effect: irreversible, approval: 1h", "approval: 1h"])
async def test_a_call_waits_for_the_approval_in_the_proxys_contract(sandbox, new_bank, entry):
    bank = new_bank(entry)
    run = await pay(bank)
    assert (run.paused, bank.payments) == (True, 0)
    sandbox.decide(sandbox.incidents()[0], "approve")
    await pay(bank, resuming=True)
    assert bank.payments == 1


async def test_an_undo_in_the_agent_does_not_replace_the_proxys_approval(new_bank):
    bank = new_bank("effect: irreversible, approval: 1h")
    with pytest.raises(NotProtected, match="approval="):
        await pay(bank, with_undo())
    assert bank.payments == 0


async def test_the_approval_of_the_tool_with_the_undo_counts_for_the_proxy(sandbox, new_bank):
    bank, declared = new_bank("effect: irreversible, approval: 1h"), with_undo(approval="1h")
    await pay(bank, declared)
    sandbox.decide(sandbox.incidents()[0], "approve")
    await pay(bank, declared, resuming=True)
    assert bank.payments == 1
