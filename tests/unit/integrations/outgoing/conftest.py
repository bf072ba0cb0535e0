import asyncio
import importlib
import io
import json
import urllib.error
import urllib.request
from contextlib import ExitStack
from dataclasses import dataclass

import aiohttp
import pytest
import requests
import urllib3
from tests.support.order_service import HOST, order_contracts, order_service

from amends.integrations import intercept
from amends.producers import ProducerSettings
from amends.schemas.facts import StepEvent, StepStatus
from amends.schemas.payload.codec import decode_payload
from amends.testing import Sandbox


@dataclass
class Answer:
    status: int
    headers: object
    content: bytes

    def json(self):
        return json.loads(self.content)


def with_requests(method, url, body, headers):
    response = requests.request(method, url, data=body, headers=headers, timeout=30)
    return Answer(response.status_code, response.headers, response.content)


def with_urllib(method, url, body, headers):
    try:
        response = urllib.request.urlopen(urllib.request.Request(url, body, headers, method=method), timeout=30)
    except urllib.error.HTTPError as error:
        response = error
    with response:
        return Answer(response.status, response.headers, response.read())


def with_urllib3(method, url, body, headers):
    with urllib3.PoolManager(retries=urllib3.Retry(None, connect=0, read=False, redirect=5, other=0)) as manager:
        response = manager.request(method, url, body=body, headers=headers, timeout=30)
    return Answer(response.status, response.headers, response.data)


def with_aiohttp(method, url, body, headers):
    async def send():
        data = io.BytesIO(body) if body and len(body) > 2**17 else body  # aiohttp wants large bodies as files
        async with aiohttp.request(method, url, data=data, headers=headers) as response:
            return Answer(response.status, response.headers, await response.read())

    return asyncio.run(send())


def with_httpx(library, asynchronous):
    def send(method, url, body, headers):
        httpx = importlib.import_module(library)
        options = {"follow_redirects": True, "timeout": 30, "verify": False}  # loading certificates is slow

        async def send_async():
            async with httpx.AsyncClient(**options) as client:
                return await client.request(method, url, content=body, headers=headers)

        if asynchronous:
            response = asyncio.run(send_async())
        else:
            response = httpx.request(method, url, content=body, headers=headers, **options)
        return Answer(response.status_code, response.headers, response.content)

    return send


CLIENTS = {
    "requests": with_requests,
    "urllib": with_urllib,
    "urllib3": with_urllib3,
    "aiohttp": with_aiohttp,
    "httpx": with_httpx("httpx", False),
    "httpx-async": with_httpx("httpx", True),
    "httpx2": with_httpx("httpx2", False),
    "httpx2-async": with_httpx("httpx2", True),
}


class Rig:
    """A service, a sandbox and an interception, with one client."""

    def __init__(self, stack, client, mode="enforce"):
        self.service = stack.enter_context(order_service())
        connections = {"orders": {"url": self.service.url}}
        self.sandbox = stack.enter_context(Sandbox(connections=connections, settings=ProducerSettings(mode=mode)))
        self.client, self._stack, self.interception = client, stack, None
        self.intercept()

    def intercept(self, contracts=None, **options):
        if self.interception is not None:
            self.interception.remove()
        options.setdefault("hosts", {HOST: self.service.url})
        self.interception = self._stack.enter_context(intercept([contracts or order_contracts()], **options))

    def send(self, method="POST", path="/orders", body=None, headers=None):
        data = body if isinstance(body, bytes) or method == "GET" else json.dumps(body or {"item": "tea"}).encode()
        url = path if "://" in path else self.service.url + path
        return CLIENTS[self.client](method, url, data, {"Content-Type": "application/json", **(headers or {})})

    def _events(self):
        return [each for each in self.sandbox.events() if isinstance(each, StepEvent)]

    def steps(self):
        """Return the outcomes of each step's attempts."""
        found = {}
        for event in self._events():
            if event.status not in (StepStatus.STARTED, StepStatus.HEARTBEAT):
                found.setdefault(event.step_id, []).append(event.status.name)
        return list(found.values())

    def tools(self):
        return [each.tool_name for each in self._events() if each.status is StepStatus.STARTED]

    def inputs(self):
        return [decode_payload(each.input_payload) for each in self._events() if each.input_payload]

    def outputs(self):
        return [decode_payload(each.output_payload) for each in self._events() if each.output_payload]


@pytest.fixture
def mode():
    return "enforce"


@pytest.fixture
def rig(mode, monkeypatch):
    monkeypatch.setenv("AMENDS_MODE", mode)
    with ExitStack() as stack:
        yield Rig(stack, "requests", mode)


@pytest.fixture(params=CLIENTS)
def each(request):
    """The rig, once for each client."""
    with ExitStack() as stack:
        yield Rig(stack, request.param)
