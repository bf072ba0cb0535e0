"""The proxy between the official SDK's client and a streamable HTTP server, with and without sessions."""

import socket
import uuid

import httpx
import pytest
from mcp import Client
from tests.mcp_proxy.deployment import DEADLINE_S, OUTCOME, WORKFLOW

from amends.local.supervision.child_process import free_port

pytestmark = [pytest.mark.kafka, pytest.mark.redis]

CONTRACTS = """
tools:
  set_price:
    effect: reversible
    capture: {mcp: {tool: get_price, arguments: {item: "{input.item}"}}, output: body.price}
    undo: {mcp: {tool: set_price, arguments: {item: "{input.item}", price: "{captured}"}}}
  get_*: {effect: none}
"""


def is_listening(port):
    with socket.socket() as probe:
        return probe.connect_ex(("127.0.0.1", port)) == 0


@pytest.fixture(scope="module")
def shop(deployment):
    folder = deployment.folder / "shop"
    folder.mkdir()
    (deployment.folder / "shop.yaml").write_text(CONTRACTS)
    deployment.parts.python("shop", "tests.mcp_proxy.shop_server", str(deployment.shop_port), str(folder))
    deployment.until(lambda: is_listening(deployment.shop_port))
    return folder


def start_proxy(deployment, *options):
    port = free_port()
    server = ["--name", "shop", "--url", f"http://127.0.0.1:{deployment.shop_port}/mcp", "--contracts", "shop.yaml"]
    options = [*server, "--listen", str(port), "--on-disconnect", "undo", *options]
    deployment.parts.amends(f"proxy-{port}", "mcp-proxy", *options, environment=deployment.environment)
    deployment.until(lambda: is_listening(port))
    return f"http://127.0.0.1:{port}/mcp"


@pytest.fixture(scope="module")
def url(deployment, shop):
    return start_proxy(deployment)


@pytest.fixture
def item():
    return uuid.uuid4().hex


def post(url, method, params, **headers):
    message = {"jsonrpc": "2.0", "id": 1, "method": method, "params": params}
    headers = {"accept": "application/json, text/event-stream", **headers}
    return httpx.post(url, json=message, headers=headers, timeout=DEADLINE_S, trust_env=False)


async def test_a_session_is_a_workflow_and_its_progress_reaches_the_client(deployment, shop, url, item):
    progress = []

    async def note(done, total, message):
        progress.append(done)

    async with Client(url, mode="legacy") as client:
        await client.call_tool("order", {"item": item}, progress_callback=note)
        await client.call_tool("book", {"item": item})
        await client.call_tool("book", {"item": item})
        assert len(list(shop.glob(f"{item}-*"))) == 3
    assert progress == [1]
    deployment.until(lambda: not list(shop.glob(f"{item}-*")))


async def test_without_a_session_a_call_needs_a_workflow_id(deployment, shop, url, item):
    (shop / item).write_text("5")
    reaches = deployment.watch(item)
    async with Client(url) as client:
        refused = await client.call_tool("set_price", {"item": item, "price": "6"})
        assert WORKFLOW in refused.content[0].text
        assert (await client.call_tool("get_price", {"item": item})).structured_content == {"price": "5"}
        await client.call_tool("set_price", {"item": item, "price": "7"}, meta={WORKFLOW: item})
        assert (shop / item).read_text() == "7"
        await client.list_tools(meta={WORKFLOW: item, OUTCOME: "failed"})
    reaches("COMPENSATED")
    assert (shop / item).read_text() == "5"


async def test_a_client_that_the_server_turns_away_cannot_fail_a_workflow(deployment, shop, url, item):
    reaches = deployment.watch(item)
    async with Client(url) as client:
        await client.call_tool("order", {"item": item}, meta={WORKFLOW: item})
        report = post(url, "tools/list", {"_meta": {WORKFLOW: item, OUTCOME: "failed"}}, authorization="Bearer wrong")
        call = post(url, "tools/call", {"name": "other"}, authorization="Bearer wrong")
        assert [(each.status_code, each.headers["www-authenticate"]) for each in (report, call)] == [
            (401, "Bearer")
        ] * 2
        await client.list_tools(meta={WORKFLOW: item, OUTCOME: "succeeded"})
    reaches("SUCCEEDED")
    assert list(shop.glob(f"{item}-*"))


def test_an_idle_session_is_undone_and_cannot_continue(deployment, shop, item):
    url = start_proxy(deployment, "--idle-timeout", "2s")
    hello = {"protocolVersion": "2025-06-18", "capabilities": {}, "clientInfo": {"name": "test", "version": "1"}}
    session = {"mcp-session-id": post(url, "initialize", hello).headers["mcp-session-id"]}
    call = {"name": "order", "arguments": {"item": item}}
    assert f"{item}-" in post(url, "tools/call", call, **session).text
    deployment.until(lambda: not list(shop.glob(f"{item}-*")))
    assert post(url, "tools/call", call, **session).status_code == 404


async def test_a_proxy_that_is_stopped_ends_its_workflows(deployment, shop, item):
    url = start_proxy(deployment, "--on-disconnect", "keep")
    proxy, reaches = deployment.parts.running[-1], deployment.watch(item)
    async with Client(url) as client:
        await client.call_tool("order", {"item": item}, meta={WORKFLOW: item})
    proxy.child.process.terminate()
    reaches("SUCCEEDED")
    deployment.until(lambda: not proxy.child.alive)
    assert list(shop.glob(f"{item}-*"))
    assert "Traceback" not in proxy.log.read_text()


def test_nothing_leads_past_the_proxy(url):
    assert post(url, "ping", {}, **{"x-moved": "yes"}).status_code == 502
    assert post(f"{url}/other", "ping", {}).status_code == 404
    assert post(url, "ping", {}, host="shop.example").status_code == 421
