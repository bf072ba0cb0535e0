"""A sandbox whose workflows pay at `payment_service`, with any client."""

import asyncio
import contextlib

import httpx
import requests
from requests.adapters import HTTPAdapter, Retry
from tests.support.payment_service import HOST, PATH, payment_contracts, payment_service

from amends.integrations import intercept
from amends.testing import Sandbox


class PaymentRig:
    def __init__(self, service, sandbox):
        self.service, self.sandbox = service, sandbox

    def pay(self, key=None, *, body=b"tea", retries=0, asynchronous=False):
        """Pay, and return the payment. With `retries`, the client repeats a lost request by itself."""
        url, headers = self.service.url + PATH, {"Idempotency-Key": key} if key else {}
        if asynchronous:
            return asyncio.run(_pay_async(url, headers, body))
        with requests.Session() as session:
            session.mount("http://", HTTPAdapter(max_retries=Retry(retries, allowed_methods=None)))
            response = session.post(url, data=body, headers=headers, timeout=30)
        response.raise_for_status()
        return response.json()

    def incidents(self, id="test"):
        self.sandbox.settle()
        return sorted(each.kind for each in self.sandbox.incidents(id))


async def _pay_async(url, headers, body):
    async with httpx.AsyncClient(timeout=30, verify=False) as client:  # loading certificates is slow
        return (await client.post(url, content=body, headers=headers)).raise_for_status().json()


@contextlib.contextmanager
def payment_rig(request, **options):
    """Yield a rig whose contract has these options. See `payment_contracts`."""
    with (
        payment_service() as service,
        Sandbox(connections={"payments": {"url": service.url}}) as sandbox,
        intercept([payment_contracts(request, **options)], hosts={HOST: service.url}),
    ):
        yield PaymentRig(service, sandbox)
