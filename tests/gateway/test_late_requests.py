"""Requests that land late, with the contracts that the gateway builds from a client's JSON. The bank's books decide."""

import json
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

import pytest
from tests.support.http_server import served

from amends.compensators.settings import CompensatorSettings
from amends.gateway.protocol import Call, End, Open, Outcome
from amends.gateway.service import Gateway
from amends.gateway.settings import GatewaySettings
from amends.testing import Sandbox

RUN = "the-id-of-this-run"
PAY = {"effect": "compensable", "undo": {"arguments": {"id": "output.id"}}, "probe": {}, "verify": {}}


class Bank(ThreadingHTTPServer):
    """The undo route of a service that has one charge, and recognises no repeat of a refund."""

    def __init__(self):
        super().__init__(("127.0.0.1", 0), _Handler)
        self.key = ""
        self.charged_at_ms = 0
        self.refunds_at_ms = []
        self.refund_delay_ms = 0
        self.shows_key = True

    def answer(self, role, key, **_):
        now_ms = self.sandbox.now_ms
        if role == "undo":
            self.refunds_at_ms.append(now_ms + self.refund_delay_ms)
            return {"result": "unknown" if self.refund_delay_ms else "undone"}
        if role == "verify":
            return {"result": "undone" if any(each <= now_ms for each in self.refunds_at_ms) else "still_there"}
        if key != self.key or now_ms < self.charged_at_ms:
            return {"result": "absent"}
        return {"result": "present", "output": {"id": "ch_1", "key": key if self.shows_key else ""}}


class _Handler(BaseHTTPRequestHandler):
    def do_POST(self):
        answer = self.server.answer(**json.loads(self.rfile.read(int(self.headers["content-length"]))))
        body = json.dumps(answer).encode()
        self.send_response(503 if answer["result"] == "unknown" else 200)
        self.send_header("content-type", "application/json")
        self.send_header("content-length", str(len(body)))
        self.end_headers()
        self.wfile.write(body)

    def log_message(self, *_):
        pass


@pytest.fixture
def bank():
    with Bank() as bank, served(bank):
        settings = CompensatorSettings(connections={"app": {"url": f"http://127.0.0.1:{bank.server_port}"}})
        with Sandbox(connections=settings.connections) as bank.sandbox:
            yield bank


async def pay_and_fail(bank, **outcome):
    gateway = Gateway(GatewaySettings())
    await gateway.open(Open(run_id=RUN, tools={"pay": PAY}))
    permit = await gateway.call(Call(run_id=RUN, id="1", tool="pay"))
    bank.key = permit.key
    await gateway.call(Call(run_id=RUN, id="1", tool="pay", outcome=Outcome(ticket=permit.ticket, **outcome)))
    await gateway.end(End(run_id=RUN, how="failed"))
    await gateway.close()
    bank.sandbox.advance("2h")


@pytest.mark.parametrize("shows_key", [True, False])
async def test_a_late_charge_is_refunded_if_the_probe_shows_its_key_and_otherwise_reported(bank, shows_key):
    bank.shows_key = shows_key
    bank.charged_at_ms = bank.sandbox.now_ms + 180_000
    await pay_and_fail(bank, status="threw", message="Timed out.")
    assert (len(bank.refunds_at_ms), len(bank.sandbox.incidents())) == ((1, 0) if shows_key else (0, 1))


async def test_a_refund_by_support_is_not_paid_again(bank):
    bank.refunds_at_ms.append(bank.sandbox.now_ms)
    await pay_and_fail(bank, status="returned", output={"id": "ch_1"})
    assert (len(bank.refunds_at_ms), bank.sandbox.incidents()) == (1, [])


@pytest.mark.parametrize("delay_s", [25, 480])
async def test_a_late_refund_without_a_key_is_paid_once(bank, delay_s):
    bank.refund_delay_ms = delay_s * 1000
    await pay_and_fail(bank, status="returned", output={"id": "ch_1"})
    assert (len(bank.refunds_at_ms), bank.sandbox.incidents()) == (1, [])


@pytest.mark.parametrize(("named", "refunds"), [("ch_00001", 0), ("ch_00002", 1)])
async def test_a_refund_waits_behind_an_irreversible_call_that_names_its_charge(bank, named, refunds):
    gateway = Gateway(GatewaySettings())
    await gateway.open(Open(run_id=RUN, tools={"pay": PAY, "ship": {"effect": "irreversible"}}))
    for tool, given, output in (("pay", {}, {"id": "ch_00001"}), ("ship", {"payment": named}, None)):
        permit = await gateway.call(Call(run_id=RUN, id=tool, tool=tool, input=given))
        outcome = Outcome(ticket=permit.ticket, status="returned", output=output)
        await gateway.call(Call(run_id=RUN, id=tool, tool=tool, input=given, outcome=outcome))
    await gateway.end(End(run_id=RUN, how="failed"))
    await gateway.close()
    bank.sandbox.advance("2h")
    assert len(bank.refunds_at_ms) == refunds
