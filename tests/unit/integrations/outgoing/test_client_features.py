"""Authentication flows, hooks and compression, which make a client do more than send one request."""

import gzip
import urllib.request
from contextlib import suppress

import httpx
import pytest
import requests
from tests.support.order_service import Fault, order_contracts

CHALLENGE = Fault(401, {}, {"WWW-Authenticate": 'Digest realm="shop", nonce="n", qop="auth"'})


class ClosingDigestHandler(urllib.request.HTTPDigestAuthHandler):
    def http_error_401(self, request, response, *arguments):
        response.close()  # urllib leaves it open
        return super().http_error_401(request, response, *arguments)


def post_with_digest(library, url):
    if library == "requests":
        return requests.post(url, json={}, auth=requests.auth.HTTPDigestAuth("ada", "pw"), timeout=30).status_code
    if library == "httpx":
        return httpx.post(url, json={}, auth=httpx.DigestAuth("ada", "pw"), timeout=30, verify=False).status_code
    handler = ClosingDigestHandler()
    handler.add_password("shop", url, "ada", "pw")
    try:
        response = urllib.request.build_opener(handler).open(url, b"{}", timeout=30)
    except urllib.error.HTTPError as error:
        response = error
    with response:
        return response.status


@pytest.mark.parametrize("library", ["requests", "httpx", "urllib"])
@pytest.mark.parametrize(("then", "status", "outcome"), [([], 201, "SUCCEEDED"), ([Fault(422, {})], 422, "FAILED")])
def test_a_challenge_to_authenticate_is_not_a_try_that_may_have_taken_effect(
    library, then, status, outcome, rig, caplog
):
    rig.intercept(order_contracts(key_header=None))
    rig.service.faults = [CHALLENGE, *then]
    with rig.sandbox.failing_workflow():
        assert post_with_digest(library, f"{rig.service.url}/orders") == status
    assert (rig.steps(), rig.sandbox.incidents(), rig.service.orders) == ([[outcome]], [], {})
    assert "retried" not in caplog.text


class RetryingAuth(httpx.Auth):
    def auth_flow(self, request):
        while (yield request).status_code in (401, 503):
            pass


def test_a_challenge_does_not_hide_a_try_that_may_have_taken_effect(rig):
    rig.intercept(order_contracts(key_header=None))
    rig.service.faults = [Fault(503, {}, applies=True), CHALLENGE, Fault(422, {})]
    with rig.sandbox.failing_workflow():
        httpx.post(f"{rig.service.url}/orders", json={}, auth=RetryingAuth(), verify=False)
    assert rig.steps() == [["UNKNOWN"]]


def test_a_retry_by_an_authentication_flow_is_reported(rig, caplog):
    rig.intercept(order_contracts(key_header=None))
    rig.service.faults = [Fault(503, {}, applies=True)]
    with rig.sandbox.failing_workflow():
        httpx.post(f"{rig.service.url}/orders", json={}, auth=RetryingAuth(), verify=False)
    assert rig.service.created == 2
    assert "the client retried orders.create" in caplog.text


def test_a_connection_error_from_a_hook_does_not_mean_that_nothing_was_sent(rig):
    def audit(_):
        raise httpx.ConnectError("the audit service is down")

    client = httpx.Client(event_hooks={"response": [audit]}, verify=False)
    with client, rig.sandbox.failing_workflow(), suppress(httpx.ConnectError):
        client.post(f"{rig.service.url}/orders", json={})
    assert (rig.service.created, rig.service.orders) == (1, {})


def test_a_token_that_a_hook_adds_is_not_recorded(rig):
    rig.service.faults, rig.service.extra = [CHALLENGE], {"caller": "fresh-4711-value"}

    def refresh(response, **_):
        if response.status_code == 401:
            again = response.request.copy()
            again.headers["Authorization"] = "Token fresh-4711-value"
            return response.connection.send(again)
        return None

    with rig.sandbox.failing_workflow():
        requests.post(f"{rig.service.url}/orders", json={}, hooks={"response": refresh}, timeout=30)
    assert rig.service.deleted == 1
    assert "4711-value" not in repr(rig.sandbox.events())


def test_a_compressed_response_is_recorded_and_reaches_the_caller_as_usual(each):
    packed = gzip.compress(b'{"id": "ord_1"}')
    each.service.faults = [Fault(201, packed, {"Content-Encoding": "gzip"}, applies=True)]
    with each.sandbox.failing_workflow():
        assert each.send().content == (packed if each.client == "urllib" else b'{"id": "ord_1"}')
    assert (each.service.orders, each.sandbox.incidents()) == ({}, [])
