"""The built-in checks against a real HTTP service, which must see no write."""

import json
import socket
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from typing import Annotated

import httpx
import pytest
from tests.support.fake_framework import Agent, Ask
from tests.support.http_server import served

from amends.integrations import intercept
from amends.integrations.gate import Gate, GateRejected
from amends.producers import workflow
from amends.testing import Sandbox
from amends.tools import ContractError, Secret, compensable, irreversible

pytestmark = pytest.mark.usefixtures("no_public_certificates")

ME = {"http": {"method": "GET", "url": "{base}/me"}, "credentials": "shop"}
USAGE = {"http": {"method": "GET", "url": "{base}/usage"}, "credentials": "shop"}


class Shop:
    def __init__(self):
        self.url, self.reads, self.writes = "", [], []
        self.of_undos = {}
        self.tokens = {"Bearer call-token", "Bearer undo-token"}
        self.replies = {"/me": (200, {}), "/usage": (200, {"calls": 2, "cents": 1000, "currency": "eur"})}

    def charge(self, cents: int, currency: str = "EUR") -> None:
        httpx.post(f"{self.url}/charges", trust_env=False)

    def tool(self, name="shop.charge", **checks):
        money = {"amount": "input.cents", "currency": "input.currency", "amount_unit": "minor"}
        return irreversible(name, checks=checks, **money)(self.charge)

    def gate(self, *tools, token="call-token", **options):
        return Gate(tools, connections={"shop": {"url": self.url, "token": token}}, within="60s", **options)

    def failures(self, gate, tool, *arguments):
        """Make one call behind a gate. Return the failed checks, after comparing them with what the service saw."""
        before, failures = len(self.writes), {}
        with Sandbox(connections=self.of_undos):
            try:
                with workflow("w", gate=gate):
                    tool(*(arguments or (100,)))
            except GateRejected as error:
                failures = error.failures
        assert len(self.writes) - before == (0 if failures else 1)
        assert "-token" not in str(failures)
        return failures


@pytest.fixture
def shop():
    made = Shop()

    class Handler(BaseHTTPRequestHandler):
        def do_GET(self):
            token = self.headers["Authorization"]
            made.reads.append((self.path, token))
            self.answer(*(made.replies.get(self.path, (404, {})) if token in {None, *made.tokens} else (401, token)))

        def do_POST(self):
            made.writes.append(self.path)
            self.answer(200, {"id": 1})

        def answer(self, status, body):
            data = body if isinstance(body, bytes) else json.dumps(body).encode()
            self.send_response(status)
            self.send_header("Content-Type", "text/html" if isinstance(body, bytes) else "application/json")
            self.send_header("Content-Length", str(len(data)))
            self.end_headers()
            self.wfile.write(data)

        def log_message(self, *_):
            pass

    with ThreadingHTTPServer(("127.0.0.1", 0), Handler) as server, served(server):
        made.url = f"http://127.0.0.1:{server.server_port}"
        yield made


@pytest.mark.parametrize("scheme", ["http", "tcp"])
def test_reachable_fails_for_a_later_tool_whose_service_is_down(shop, scheme):
    charge = shop.tool(reachable=shop.url.replace("http", scheme))
    assert shop.failures(shop.gate(), charge) == {}
    with socket.socket() as unused:
        unused.bind(("127.0.0.1", 0))
        ship = shop.tool("post.ship", reachable=f"{scheme}://127.0.0.1:{unused.getsockname()[1]}")
        reason = shop.failures(shop.gate(ship), charge)["reachable"]
    assert reason.startswith("post.ship: ")
    assert "ConnectionRefusedError" in reason


def test_reachable_sends_no_credentials_and_fails_on_a_server_error(shop):
    shop.replies["/me"] = 503, {}
    assert "answered 503" in shop.failures(shop.gate(), shop.tool(reachable=ME))["reachable"]
    assert shop.reads == [("/me", None)]


def test_the_credentials_of_the_call_and_of_the_undo_are_checked_separately(shop):
    charge = shop.tool(credentials=ME, undo_credentials=ME)
    assert "AMENDS_COMPENSATOR__CONNECTIONS__SHOP__URL" in shop.failures(shop.gate(), charge)["undo_credentials"]
    assert shop.failures(shop.gate(skip=["undo_credentials"]), charge) == {}
    shop.of_undos = {"shop": {"url": shop.url, "token": "undo-token"}}
    assert shop.failures(shop.gate(), charge) == {}
    assert list(shop.failures(shop.gate(token="revoked-token"), charge)) == ["credentials"]
    assert "AMENDS_PRODUCER__GATE_CONNECTIONS__SHOP__URL" in shop.failures(Gate(within="60s"), charge)["credentials"]
    shop.tokens.remove("Bearer undo-token")
    assert shop.failures(shop.gate(), charge) == {"undo_credentials": f"shop.charge: GET {shop.url}/me answered 401"}


@pytest.mark.parametrize(
    ("reply", "options"),
    [
        ((200, b"<html>Log in</html>"), {}),
        ((302, {}), {}),
        ((200, {"ok": False}), {}),
        ((200, {"error": "invalid_token"}), {}),
        ((200, {"result": {"errors": ["denied"]}}), {}),
        ((200, {"scopes": ["read"]}), {"passes_when": "contains(body.scopes, 'write')"}),
        ((200, {}), {"passes_when": "body.role != 'guest'"}),
    ],
)
def test_a_response_that_does_not_prove_the_permission_fails(shop, reply, options):
    shop.replies["/me"] = reply
    assert list(shop.failures(shop.gate(), shop.tool(credentials={**ME, **options}))) == ["credentials"]


def test_a_quota_must_cover_the_planned_calls_of_all_tools_that_share_it(shop):
    quota = {**USAGE, "calls_left": "body.calls"}
    charge, tip = shop.tool(quota=quota), shop.tool("shop.tip", quota=quota)
    plan = [(charge, {"cents": 100}), (tip, {"cents": 1})]
    assert shop.failures(shop.gate(plan=plan), charge, 100) == {}
    assert "3 call(s) are needed, but 2 are left" in shop.failures(shop.gate(plan=plan), charge, 101)["quota"]
    assert len(shop.reads) == 2
    shop.replies["/usage"] = 200, {}
    assert "no number at body.calls" in shop.failures(shop.gate(), charge)["quota"]


def test_a_balance_must_cover_the_planned_amounts(shop):
    charge = shop.tool(
        quota={**USAGE, "amount_left": "body.cents", "currency": "body.currency", "amount_unit": "minor"}
    )
    gate = shop.gate(plan=[(charge, {"cents": 400, "currency": "EUR"})])
    assert shop.failures(gate, charge, 600) == {}
    assert "10.01 EUR is needed, but 10.00 EUR is left" in shop.failures(gate, charge, 601)["quota"]
    assert "cannot be compared" in shop.failures(shop.gate(), charge, 1, "USD")["quota"]


def test_a_planned_call_gets_the_defaults_of_its_tool(shop):
    charge = shop.tool()
    gate = shop.gate(plan=[(charge, {"cents": 400})], limits={"amount": {"EUR": 5}})
    assert shop.failures(gate, charge, 100) == {}


def test_limits_apply_to_a_tool_or_to_the_whole_workflow(shop):
    charge, tip = shop.tool(limits={"amount": {"EUR": 5}}), shop.tool("shop.tip")
    plan = [(tip, {"cents": 200, "currency": "EUR"})]
    assert shop.failures(shop.gate(plan=plan), charge, 500) == {}
    assert "5.01 EUR is planned, but the limit is 5.00 EUR" in shop.failures(shop.gate(), charge, 501)["limits"]
    assert "only for EUR" in shop.failures(shop.gate(), charge, 1, "USD")["limits"]
    assert "7.00 EUR" in shop.failures(shop.gate(plan=plan, limits={"amount": 6}), charge, 500)["limits"]
    assert "2 call(s)" in shop.failures(shop.gate(plan=plan, limits={"calls": 1}), charge)["limits"]
    assert "not known" in shop.failures(shop.gate(plan=[(tip, {})], limits={"amount": 6}), charge)["limits"]


def test_only_passes_that_do_not_depend_on_the_workflow_are_cached(shop):
    per_call = {"http": {"method": "GET", "url": "{base}/{input.currency}"}, "credentials": "shop"}
    shop.replies["/EUR"] = 200, {}
    charge = shop.tool(reachable=per_call, credentials=ME, quota={**USAGE, "calls_left": "body.calls"})
    gate, uncached = shop.gate(cache="1h"), shop.gate(cache=0)
    shop.replies["/me"] = 403, {}
    assert list(shop.failures(gate, charge)) == ["credentials"]
    shop.replies["/me"] = 200, {}
    assert shop.failures(gate, charge) == shop.failures(uncached, charge) == {}
    shop.reads.clear()
    shop.replies["/me"] = 403, {}
    assert shop.failures(gate, charge) == {}
    assert sorted(path for path, _ in shop.reads) == ["/EUR", "/usage"]
    assert list(shop.failures(uncached, charge)) == ["credentials"]


def test_files_configure_checks_by_name_and_override_them_one_by_one(shop, tmp_path, monkeypatch):
    (tmp_path / "gate_file_checks.py").write_text("async def closed(plan):\n    return plan.calls[0].tool\n")
    monkeypatch.syspath_prepend(tmp_path)
    monkeypatch.setenv("AMENDS_PRODUCER__GATE_CONNECTIONS__SHOP__URL", shop.url)
    monkeypatch.setenv("AMENDS_PRODUCER__GATE_CONNECTIONS__SHOP__TOKEN", "revoked-token")
    file = tmp_path / "contracts.yaml"
    file.write_text("""
tools:
  "char*":
    effect: compensable
    amount: input.cents
    undo: {http: {method: POST, url: "{base}/refunds"}, credentials: shop}
    checks:
      reachable: true
      limits: {amount: 5}
      credentials: {http: {method: GET, url: "{base}/me", query: {since: 2024-06-20, all: no}}}
      office: {python: "gate_file_checks:closed"}
""")
    later = {"tools": {"charge": {"checks": {"limits": False}}}}
    for contracts, failed in (
        ([file], ["credentials", "limits", "office"]),
        ([file, later], ["credentials", "office"]),
    ):
        agent = Agent(shop.charge, contracts=contracts, gate=Gate(within="60s"))
        with Sandbox(), pytest.raises(GateRejected) as raised:
            agent.invoke(Ask("charge", {"cents": 6}))
        assert list(raised.value.failures) == failed
    assert set(shop.reads) == {("/", None), ("/me?since=2024-06-20&all=no", "Bearer revoked-token")}
    assert list(shop.failures(Gate(file, within="60s"), shop.tool())) == ["credentials", "office"]


@pytest.mark.parametrize(
    ("checks", "text"),
    [
        ({"reachble": True}, "did you mean 'reachable'"),
        ({"reachable": "https://ada:pw@example.test"}, "without a user"),
        ({"credentials": True}, "must be a mapping"),
        ({"credentials": {"http": {"method": "POST", "url": "{base}/me"}}}, "GET or HEAD"),
        ({"credentials": {"http": {"method": "GET", "url": "https://example.test"}}}, "must begin with"),
        ({"credentials": {"http": {"method": "GET", "url": "{base}/{output.id}"}}}, "must start from one of input"),
        ({"credentials": {"http": {"method": "GET", "url": "{base}/{input.nobody}"}}}, "no argument 'nobody'"),
        ({"credentials": {"http": {"method": "GET", "url": "{base}/{input.password}"}}}, "reads a secret"),
        ({"quota": USAGE}, "does not say what is left"),
        ({"limits": {"calls": -1}}, "at least 0"),
        ({"limits": {"amount": 5}}, "needs the tool's option `amount`"),
        ({"resources": True}, "needs the tool's option `resources`"),
        ({"resources": {"recent": "soon"}}, "recent"),
        ({"mine": {"python": "no_such_module:check"}}, "cannot be imported"),
    ],
)
def test_an_invalid_check_is_rejected_before_any_workflow(checks, text):
    def login(user: str, password: Annotated[str, Secret]) -> None: ...

    with pytest.raises(ContractError, match=text):
        Gate([compensable("shop.login", checks=checks)(login)])


def test_an_intercepted_request_is_checked_with_its_own_credentials(shop):
    entry = {
        "effect": "irreversible",
        "request": {"method": "POST", "url": "https://shop.example/charges"},
        "amount": "input.body.euros",
        "checks": {"credentials": ME, "limits": {"amount": 5}},
    }
    contracts = {"tools": {"shop.charge": entry}}
    gate = Gate(contracts, plan=[("shop.charge", {"body": {"euros": 5}})], within="60s", cache="1h")

    def post(token):
        with httpx.Client(trust_env=False, headers={"Authorization": f"Bearer {token}"}) as client:
            client.get(f"{shop.url}/usage")
            client.post(f"{shop.url}/charges", data={"euros": 5})

    with intercept(contracts=contracts, hosts={"shop.example": shop.url}):
        assert shop.failures(gate, post, "call-token") == {}
        assert shop.failures(gate, post, "revoked-token") == {
            "credentials": f"shop.charge: GET {shop.url}/me answered 401"
        }


def test_a_check_can_read_a_planned_amount(shop):
    def describe(plan):
        money = plan.calls[0].amount
        return f"{money.currency} {money.amount}"

    assert shop.failures(shop.gate(checks=[describe]), shop.tool(), 250) == {"describe": "EUR 2.50"}
