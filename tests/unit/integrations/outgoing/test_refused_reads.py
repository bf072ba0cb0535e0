"""If the read before a call fails as the call would have, the caller gets its client's own answer."""

import asyncio
import errno
import gzip
import urllib.error
import urllib.request

import aiohttp
import httpx
import pytest
import requests
from tests.services.catalog.servers import Front
from tests.support.fake_framework import Agent, Ask
from tests.unit.integrations.outgoing.conftest import CLIENTS

from amends.integrations import intercept, resource
from amends.integrations.agents import RolledBack
from amends.integrations.agents.base.ending import in_brackets
from amends.producers import ProducerSettings, workflow
from amends.testing import Sandbox
from amends.tools import Rejected

CHALLENGE = 'Bearer error="invalid_token"'


@pytest.fixture
def front():
    """A service with one thing, which answers any token but "fresh" with the status that the token spells."""

    def answer(request):
        token = request.headers.get("authorization", "401").removeprefix("Bearer ")
        if token != "fresh":
            return int(token), {"detail": "expired"}, {"WWW-Authenticate": CHALLENGE}
        front.thing.update(request.fields)
        return 200, front.thing

    with Front(answer) as front:
        front.thing = {"id": 1, "stage": "open"}
        front.item = f"{front.url}/things/1"
        with intercept(contracts=resource("shop.thing", collection=f"{front.url}/things", referenced_by=[])):
            yield front


@pytest.fixture
def box(front):
    with Sandbox(connections={"shop": {"url": front.url, "token": "fresh"}}) as box:
        yield box


@pytest.mark.parametrize("client", CLIENTS)
def test_a_client_renews_its_token_and_its_update_is_undone(front, box, client):
    def send(token):
        headers = {"Authorization": token, "Content-Type": "application/json"}
        return CLIENTS[client]("PATCH", front.item, b'{"stage": "won"}', headers)

    with box.failing_workflow():
        refused = send("401")
        stage = send("fresh").json()["stage"]
    seen = (refused.status, refused.json(), refused.headers["www-authenticate"])
    assert seen == (401, {"detail": "expired"}, CHALLENGE)
    assert (stage, front.thing["stage"], box.incidents()) == ("won", "open", [])


def raise_with_httpx(url):
    client = httpx.Client(event_hooks={"response": [httpx.Response.raise_for_status]}, verify=False)
    with client, pytest.raises(httpx.HTTPStatusError) as raised:
        client.patch(url, json={})
    return raised.value.response.status_code, raised.value.request.method


def raise_with_requests(url):
    with pytest.raises(requests.HTTPError) as raised:
        requests.patch(url, json={}, hooks={"response": lambda each, **_: each.raise_for_status()}, timeout=30)
    with raised.value.response as response:
        return response.status_code, response.request.method


def raise_with_urllib(url):
    request = urllib.request.Request(url, b"{}", method="PATCH")
    with pytest.raises(urllib.error.HTTPError) as raised:
        urllib.request.urlopen(request, timeout=30)
    with raised.value as error:
        return error.code, request.method


def raise_with_aiohttp(url):
    async def send():
        async with aiohttp.ClientSession(raise_for_status=True) as session:
            await session.patch(url, json={})

    with pytest.raises(aiohttp.ClientResponseError) as raised:
        asyncio.run(send())
    return raised.value.status, "PATCH"  # aiohttp cannot send a request again


@pytest.mark.parametrize("send", [raise_with_httpx, raise_with_requests, raise_with_urllib, raise_with_aiohttp])
def test_a_client_that_raises_for_a_status_raises_its_own_error(front, box, send):
    with workflow("w"):
        assert send(front.item) == (401, "PATCH")
    assert box.incidents() == []


def test_a_compressed_refusal_is_readable(front, box):
    refusal = httpx.Response(401, headers={"content-encoding": "gzip"}, content=gzip.compress(b"expired"))
    with workflow("w"), httpx.Client(transport=httpx.MockTransport(lambda _: refusal)) as client:
        assert client.patch(front.item, json={}).text == "expired"


def test_a_failure_to_connect_is_the_clients_own_error(front, box, caplog):
    def fail(_):
        raise httpx.ConnectError("down")

    with workflow("w"), httpx.Client(transport=httpx.MockTransport(fail)) as client, pytest.raises(httpx.ConnectError):
        client.patch(front.item, json={})
    assert "was not sent, because amends' read of the object failed with ConnectError" in caplog.text


def test_a_status_that_concerns_only_the_read_is_not_passed_off_as_the_calls(front, box):
    with workflow("w"), pytest.raises(Rejected, match="405"):
        requests.patch(front.item, json={}, headers={"Authorization": "405"}, timeout=30)
    assert [each.method for each in front.requests] == ["GET"]


def test_observe_mode_sends_the_call(front, caplog):
    with Sandbox(settings=ProducerSettings(mode="observe")), workflow("w"):
        assert requests.patch(front.item, json={}, timeout=30).status_code == 401
    assert (front.requests[-1].method, "was not sent" in caplog.text) == ("PATCH", False)


def test_an_agents_framework_gets_the_tools_own_exception(front, box):
    def fail(_):
        raise httpx.ConnectError("down") from ConnectionRefusedError(errno.ECONNREFUSED, "")

    def update():
        httpx.Client(transport=httpx.MockTransport(fail)).patch(front.item, json={})

    agent = Agent(update, unclassified="allow")
    with pytest.raises(RolledBack, match=r"ConnectError: Connection refused\)"):
        agent.invoke(Ask("update"))
    assert agent.messages[0].content == "down"  # this framework shows an exception to the model


def test_a_long_reason_is_cut_between_words():
    assert in_brackets("refused " * 24 + "connections").endswith("refused …)")
