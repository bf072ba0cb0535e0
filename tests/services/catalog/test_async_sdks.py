"""The ready-made contracts also hold for the vendors' SDKs on aiohttp."""

import asyncio
from contextlib import suppress

import aiohttp
import pytest
import stripe
from slack_sdk.web.async_client import AsyncWebClient
from tests.services.catalog.servers import Front
from tests.services.catalog.stripe_double.api import TOKEN, StripeDouble
from tests.services.catalog.vendors import CASES

from amends.integrations import intercept
from amends.testing import Sandbox
from amends.tools.contracts.ready_made import ready_made_among

[SLACK] = ready_made_among(["slack"])
UNDONE = [name for name, entry in SLACK.tools.items() if entry["effect"] in ("compensable", "reversible")]


class Blocking:
    """Runs each method of an async client to its end, so that it can stand in for the synchronous client."""

    def __init__(self, client):
        self._client = client

    def __getattr__(self, name):
        return lambda **arguments: asyncio.run(getattr(self._client, name)(**arguments))


@pytest.mark.parametrize("lost", [None, "answer"])
@pytest.mark.parametrize("case", UNDONE)
def test_a_call_of_slacks_async_client_is_undone(case, lost, vendor, protected):
    slack = vendor("slack")
    slack.api = Blocking(AsyncWebClient(slack.token, base_url=f"{slack.front.url}/api/", retry_handlers=[]))
    call, before = CASES[case](slack), slack.state()
    with protected(slack) as sandbox, sandbox.failing_workflow():
        slack.front.lose = lost
        with suppress(aiohttp.ServerDisconnectedError):
            call()
        assert slack.state() != before
    if lost is None or not sandbox.incidents():  # after a lost response, the probe may leave it to an operator
        assert (slack.state(), sandbox.incidents()) == (before, [])


@pytest.mark.parametrize("lost", [None, "answer"])
async def test_the_calls_of_stripes_aiohttp_client_are_undone(lost, monkeypatch):
    monkeypatch.setattr(stripe, "enable_telemetry", False)
    double, http = StripeDouble(), stripe.AIOHTTPClient()
    payment = {"amount": 1000, "currency": "eur", "payment_method": "pm_card_visa", "confirm": True}
    with (
        Front(double) as front,
        Sandbox(connections={"stripe": {"url": front.url, "token": TOKEN}}) as sandbox,
        intercept("stripe", hosts={"api.stripe.com": front.url}, unclassified="block"),
    ):
        api = stripe.StripeClient(TOKEN, base_addresses={"api": front.url}, http_client=http, max_network_retries=1).v1
        async with sandbox.failing_workflow():
            front.lose = lost
            assert (await api.payment_intents.create_async(payment)).status == "succeeded"
            assert double.kept() == 1000
            customer = await api.customers.create_async()
            await api.payment_methods.attach_async("pm_card_visa", {"customer": customer.id})
        await http.close_async()
    assert (double.kept(), double.all("customer"), sandbox.incidents()) == (0, [], [])
