"""The gateway's protocol and its refusals, on a sandbox. Every reply is checked against the OpenAPI document."""

import asyncio
import json
import sys
from uuid import uuid4

import httpx
import jsonschema
import pytest
from docs.generators import openapi

from amends.common.config.loader import load_settings
from amends.common.errors import SettingsWrong
from amends.gateway import contracts, session
from amends.gateway.app import BODY_BYTES_MAX, App
from amends.gateway.protocol import Open
from amends.gateway.service import Gateway
from amends.gateway.settings import GatewaySettings
from amends.integrations.agents import ToolCall
from amends.producers import ProducerSettings
from amends.schemas.facts import StepEvent
from amends.testing import Sandbox

TOKEN, OTHER_TOKEN = "a-token-for-the-tests", "another-token-for-them"
BOOK = {"effect": "compensable", "undo": {"arguments": {"id": "output.id"}}}
DOCUMENT = json.loads(openapi.DOCUMENT.read_text("utf-8"))


class Client:
    """One run on one gateway."""

    def __init__(self, gateway, run_id=None, find_outage=str):
        self.gateway, self.run_id = gateway, run_id or uuid4().hex
        self.pending = 0
        self.http = httpx.AsyncClient(transport=httpx.ASGITransport(App(gateway, find_outage)), base_url="http://g")

    async def send(self, path, content=None, headers=None, **body):
        headers = {"Authorization": f"Bearer {TOKEN}"} if headers is None else headers
        content = content or json.dumps({"run_id": self.run_id, **body})
        response = await self.http.post(f"/v1/{path}", content=content, headers=headers)
        declared = DOCUMENT["paths"][f"/v1/{path}"]["post"]["responses"][str(response.status_code)]
        jsonschema.validate(response.json(), DOCUMENT | declared["content"]["application/json"]["schema"])
        if response.json().get("error") == "pending":
            self.pending += 1
            return await self.send(path, content, headers)
        return response.json()

    async def open(self, **more):
        return await self.send("open", **{"tools": {"book": BOOK}} | more)

    async def call(self, id="1", **more):
        return await self.send("call", **{"id": id, "tool": "book", "input": {"room": id}} | more)

    async def report(self, permit, status="returned", output=None, **more):
        outcome = {"ticket": permit["ticket"], "status": status, "output": output or {"id": "b-1"}}
        return await self.call(outcome=outcome, **more)

    async def end(self, how="finished"):
        return await self.send("end", how=how)


@pytest.fixture
def sandbox():
    with Sandbox() as sandbox:
        yield sandbox


@pytest.fixture
async def start(sandbox):
    """A function that returns a client of a new gateway."""
    gateways = []

    def start(run_id=None, **settings):
        gateways.append(Gateway(GatewaySettings(**{"token": TOKEN} | settings)))
        return Client(gateways[-1], run_id)

    yield start
    for gateway in gateways:
        await gateway.close()


def steps(sandbox):
    return [event.status.value for event in sandbox.events() if isinstance(event, StepEvent)]


def test_the_checked_in_document_is_current():
    assert openapi.DOCUMENT.read_text("utf-8") == openapi.render(), "run `python -m docs.generators`"


async def test_every_request_can_arrive_twice_at_once_and_again_later(start, sandbox):
    async def thrice(send):
        replies = [*await asyncio.gather(send(), send()), await send()]
        assert len({json.dumps(each | {"start_within_ms": 0}) for each in replies}) == 1
        return replies[0]

    client = start()
    opened = await thrice(client.open)
    permit = await thrice(client.call)
    assert await thrice(lambda: client.report(permit)) == await client.call() == {"do": "return"}
    assert (await thrice(client.end))["outcome"] == "succeeded"
    assert (sandbox.workflows(), steps(sandbox)) == ([opened["workflow_id"]], ["STARTED", "SUCCEEDED"])
    assert (await client.call("2"))["do"] == "stop"


@pytest.mark.parametrize("is_other_gateway", [False, True])
async def test_a_clients_credentials_stay_out_of_the_ledger(start, sandbox, is_other_gateway):
    client = start()
    await client.open()
    login = {"input": {"password": "correct-horse"}}
    permit = await client.call(**login)
    reporter = start(client.run_id) if is_other_gateway else client
    await reporter.report(permit, output={"id": "b-1", "accessToken": "token-of-ada"}, **login)
    ledger = repr(sandbox.events())
    assert [each for each in ("b-1", "correct-horse", "token-of-ada") if each in ledger] == ["b-1"]


async def test_an_expired_permit_is_renewed_and_is_no_failure(start):
    client = start()
    await client.open()
    late = await client.call(turn="1")
    renewed = await client.report(late, "not_started", turn="1")
    assert (renewed["do"], renewed["ticket"] != late["ticket"]) == ("run", True)
    assert await client.report(renewed, turn="1") == {"do": "return"}
    assert (await client.end())["outcome"] == "succeeded"


async def test_permits_are_not_renewed_for_ever(start):
    client = start()
    await client.open()
    reply = await client.call()
    for _ in range(3):
        reply = await client.report(reply, "not_started")
    assert (reply, (await client.end())["is_undone"]) == ({"do": "throw"}, True)


@pytest.mark.parametrize(
    ("status", "output", "outcome"),
    [
        ("returned", {"id": "b-1"}, "succeeded"),
        ("returned", {"error": "busy"}, "rolled_back"),
        ("returned", "Error: busy", "rolled_back"),
        ("refused", None, "rolled_back"),
        ("threw", None, "rolled_back"),
    ],
)
async def test_another_gateway_judges_an_outcome_as_the_first_would(start, sandbox, status, output, outcome):
    first = start(token=f"{OTHER_TOKEN},{TOKEN}")
    state, permit = (await first.open())["state"], await first.call()
    await first.gateway.close()
    assert steps(sandbox) == ["STARTED"]
    second = start(first.run_id, token=f"{TOKEN},{OTHER_TOKEN}")
    assert (await second.report(permit, status, output))["error"] == "run_gone"
    await second.open(resume=state)
    assert (await second.report(permit, status, output))["do"] == ("return" if status == "returned" else "throw")
    assert ((await second.end())["outcome"], steps(sandbox).count("STARTED")) == (outcome, 1)


async def test_an_operators_rollback_stops_the_client(start, sandbox):
    client = start()
    id = (await client.open())["workflow_id"]
    await client.call()
    assert await client.send("heartbeat") == {"stop": False}
    await client.report(await client.call(), "refused")
    await asyncio.to_thread(sandbox.roll_back, id)
    assert (await client.send("heartbeat"), (await client.call("2"))["do"]) == ({"stop": True}, "stop")
    assert (await client.end())["outcome"] == "rolled_back"


async def test_a_call_that_waits_for_an_operator_is_pending_and_then_pauses_its_task(start, sandbox, monkeypatch):
    monkeypatch.setattr(session, "HOLD_S", 0.01)
    client, tools = start(), {"book": BOOK | {"approval": True}}
    await client.open(tools=tools)
    client.pending = 0
    reply = await client.call()
    assert client.pending
    ended = await client.end("failed")
    assert (reply["do"], ended["outcome"]) == ("stop", "paused")
    await asyncio.to_thread(sandbox.decide, sandbox.incidents()[0], "approve")
    client = Client(client.gateway)
    await client.open(tools=tools, resume=ended["state"])
    await client.report(await client.call(id="2", input={"room": "1"}), id="2", input={"room": "1"})
    assert (await client.end())["outcome"] == "succeeded"


async def test_a_silent_clients_place_is_freed(start):
    client = start(runs_max=1)
    await client.open(options={"lease": "1s"})
    other = Client(client.gateway)
    async with asyncio.timeout(60):
        while "error" in await other.open():  # noqa: ASYNC110
            await asyncio.sleep(0.1)
    assert (await client.send("heartbeat"))["error"] == "run_gone"
    assert "amends_gateway_silent_runs_total 1.0" in (await client.http.get("/metrics")).text


async def test_too_many_runs_are_refused_and_the_open_one_goes_on(start):
    client = start(runs_max=1)
    await client.open()
    other = Client(client.gateway)
    refusal = await other.open()
    assert (refusal["error"], refusal["retry_safe"]) == ("too_many_runs", True)
    assert (await client.end())["outcome"] == "succeeded"
    assert "workflow_id" in await other.open()


def with_undo(**undo):
    return {"tools": {"book": BOOK | {"undo": undo}}}


@pytest.mark.parametrize(
    ("body", "message"),
    [
        (with_undo(python="tabnanny:check"), "names Python code"),
        ({"tools": {"book": BOOK | {"probe": {"python": "tabnanny:check"}}}}, "names Python code"),
        ({"tools": {"book": BOOK | {"capture": {"python": "tabnanny:check"}}}}, "no option 'capture'"),
        ({"tools": {"book": BOOK | {"checks": {"x": {"python": "tabnanny:check"}}}}}, "no option 'checks'"),
        ({"options": {"contracts": ["tabnanny"]}}, "no option 'contracts'"),
        (with_undo(http={"method": "GET", "url": "http://127.0.0.1:1/"}), 'must begin with "{base}"'),
        (with_undo(http={"method": "GET", "url": "{base}/../admin"}), "without dot segments"),
        (with_undo(arguments={"id": "outptu.id"}), "must start from one of"),
        ({"tools": {"book": {"undo": {}}}}, "effect"),
        ({"tools": {"*": BOOK}}, "tools.*"),
        ({"connection": "No such"}, "credentials"),
        ({"options": {"lease": "soon"}}, "lease"),
        ({"options": {"requires": "book"}}, "list of tool names"),
        ({"resume": "nonsense"}, "must be the `state`"),
        ({"run_id": "1"}, "run_id: String should have at least 16"),
        ({"thred": "t"}, "thred: Extra inputs"),
    ],
)
async def test_a_wrong_declaration_is_refused_before_anything_is_written(start, sandbox, body, message):
    refusal = await start().open(**body)
    assert (refusal["error"], message in refusal["message"]) == ("invalid", True), refusal
    assert (sandbox.events(), "tabnanny" in sys.modules) == ([], False)


async def test_wrong_requests_lose_nothing_of_a_running_task(start):
    client = start()
    await client.open()
    permit = await client.call()
    body, _, signature = permit["ticket"].partition(".")
    stranger = start(token=f"{OTHER_TOKEN},{TOKEN}")
    await stranger.open()
    refusals = [
        await client.send("end", how="failed", headers={}),
        await client.send("end", how="failed", headers={"Authorization": f"Bearer {OTHER_TOKEN}"}),
        await client.report(permit, output="x" * BODY_BYTES_MAX),
        await client.send("call", content='{"input": ' + "[" * 100_000),
        await client.send("call", content=b"\xff"),
        await client.report({"ticket": f"{body}.{signature[::-1]}"}, "refused"),
        await client.report({"ticket": "none"}, "refused"),
        await client.report(await stranger.call(), "refused"),
        await client.call(input={"room": "another"}),
        await client.call("2", tool="undeclared"),
    ]
    assert [each["error"] for each in refusals] == ["unauthorized"] * 2 + ["too_large"] + ["invalid"] * 7
    assert await client.report(permit) == {"do": "return"}
    assert (await client.end())["outcome"] == "succeeded"


async def test_a_gateway_without_a_token_refuses_web_pages(start):
    client = start(token=None)
    assert (await client.open(headers={"Origin": "https://example.com"}))["error"] == "unauthorized"
    assert "workflow_id" in await client.open(headers={})


async def test_an_outage_of_the_ledger_can_be_waited_out(start, sandbox):
    client = start()
    with sandbox.ledger_down():
        assert (await client.open(options={"requires": ["book"]}))["error"] == "unavailable"
    assert "workflow_id" in await client.open()
    http = Client(client.gateway, find_outage=lambda: "no broker answers").http
    assert [(await http.get(path)).status_code for path in ("/healthz", "/livez", "/readyz")] == [503, 200, 200]


async def test_a_task_without_side_effects_succeeds_in_an_outage(start, sandbox):
    client = start()
    with sandbox.ledger_down():
        await client.open()
        assert (await client.end())["outcome"] == "succeeded"


async def test_a_success_that_is_not_in_the_ledger_is_unconfirmed_and_has_a_notice(start, sandbox):
    client = start()
    await client.open(options={"chat": True})
    await client.report(await client.call())
    with sandbox.ledger_down():
        ended = await client.end()
    assert (ended["outcome"], "may be undone" in ended["notice"]) == ("unconfirmed", True)


async def test_only_enforce_mode_opens_tasks():
    with Sandbox(settings=ProducerSettings(mode="observe")):
        assert (await Client(Gateway(GatewaySettings())).open())["error"] == "mode"


@pytest.mark.parametrize(
    ("variables", "message"),
    [({"HOST": "0.0.0.0"}, "set AMENDS_GATEWAY__TOKEN"), ({"TOKEN": "hunter2"}, "at least 16")],
)
def test_unsafe_settings_are_refused(variables, message):
    with pytest.raises(SettingsWrong, match=message) as refusal:
        load_settings(
            GatewaySettings, "gateway", {f"AMENDS_GATEWAY__{name}": value for name, value in variables.items()}
        )
    assert "hunter2" not in str(refusal.value)


@pytest.mark.parametrize(("given", "wait_ms"), [({}, 60_000), ({"settles_in": "9s"}, 9_000)])
def test_a_probe_leaves_the_service_time_to_finish_an_aborted_request(given, wait_ms):
    protection = contracts.protect(Open(run_id="r" * 32, tools={"book": BOOK | {"probe": {}} | given}))
    assert protection.find_contract(ToolCall("book", {})).call.settle_ms == wait_ms


async def test_half_an_emoji_in_an_input_a_result_or_a_reason_is_accepted(start, sandbox):
    half = "cake \ud83c"
    client = start()
    await client.open()
    permit = await client.call(input={"room": half})
    assert (await client.report(permit, output={"id": half}, input={"room": half}))["do"] == "return"
    assert "error" not in await client.send("end", how="finished", reason=half)
    assert steps(sandbox) == ["STARTED", "SUCCEEDED"]
