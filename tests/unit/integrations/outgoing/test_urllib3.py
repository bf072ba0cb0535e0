"""What is special about urllib3: pools, its own retries, unread responses, and the libraries that are built on it."""

import gzip
import io
import json
import socket
from contextlib import suppress

import pytest
import requests
import urllib3
from tests.support.order_service import DROP, HOST, Fault, order_contracts, order_service

from amends.integrations import intercept
from amends.integrations.propagation.tickets import HEADER
from amends.producers import workflow

RETRY = urllib3.Retry(2, allowed_methods=None, status_forcelist=[429, 503], raise_on_status=False)
SECRET = "a-secret-that-is-long-enough-for-signing"


@pytest.fixture
def pool(rig):
    with urllib3.connection_from_url(rig.service.url, headers={"Authorization": "Token pool-4711-value"}) as made:
        yield made


def test_a_pool_captures_and_sends_with_its_own_headers(rig, pool):
    rig.service.orders["ord_0"] = {"state": "open"}
    with rig.sandbox.failing_workflow():
        pool.urlopen("POST", "/orders", b"{}")
        pool.urlopen("PATCH", "/orders/ord_0", '{"state": "closed"}')
        seen = [(each.method, each.path, each.headers["authorization"]) for each in rig.service.seen]
    paths = [("POST", "/orders"), ("GET", "/orders/ord_0"), ("PATCH", "/orders/ord_0")]
    assert seen == [(*each, "Token pool-4711-value") for each in paths]
    assert (rig.service.orders, list(pool.headers)) == ({"ord_0": {"state": "open"}}, ["Authorization"])
    assert "4711-value" not in repr(rig.sandbox.events())


@pytest.mark.parametrize(
    ("faults", "outcome"),
    [
        ([Fault(DROP, applies=True)], "SUCCEEDED"),
        ([Fault(DROP, applies=True), Fault(400)], "UNKNOWN"),
        ([Fault(503, applies=True), Fault(429), Fault(429)], "UNKNOWN"),
        ([Fault(DROP, applies=True), Fault(DROP), Fault(DROP)], "UNKNOWN"),
        ([Fault(429), Fault(400)], "FAILED"),
    ],
)
def test_retries_are_one_attempt_that_is_refused_only_if_every_try_was(rig, pool, faults, outcome):
    rig.service.faults += faults
    with rig.sandbox.failing_workflow(), suppress(urllib3.exceptions.MaxRetryError):
        pool.request("POST", "/orders", body=b"{}", retries=RETRY)
    assert (rig.steps(), rig.service.created, rig.service.orders) == ([[outcome]], int(outcome != "FAILED"), {})


@pytest.mark.parametrize(
    ("first", "is_doubtful"),
    [
        (Fault(DROP, applies=True), True),
        (Fault(302, None, {"Location": "/orders"}, applies=True), True),
        (Fault(307, None, {"Location": "/orders"}), False),
        (Fault(429), False),
    ],
)
def test_a_retry_without_a_key_is_reported_only_if_it_may_have_left_an_effect(rig, pool, caplog, first, is_doubtful):
    rig.intercept(order_contracts(key_header=None))
    rig.service.faults.append(first)
    with rig.sandbox.failing_workflow():
        pool.request("POST", "/orders", body=b"{}", retries=RETRY)
    assert bool(rig.sandbox.incidents() or "retried" in caplog.text) == bool(rig.service.orders) == is_doubtful


def test_a_failure_to_reconnect_does_not_erase_the_first_try(rig, pool):
    class MovingAway(urllib3.Retry):
        def sleep(self, response=None):
            pool.port = unused.getsockname()[1]

    rig.service.faults.append(Fault(DROP, applies=True))
    with socket.socket() as unused, rig.sandbox.failing_workflow():
        unused.bind(("127.0.0.1", 0))
        with pytest.raises(urllib3.exceptions.MaxRetryError, match="refused"):
            pool.request("POST", "/orders", body=b"{}", retries=MovingAway(1, allowed_methods=None))
    assert (rig.steps(), rig.service.created, rig.service.orders) == ([["UNKNOWN"]], 1, {})


def test_an_error_before_connecting_had_no_effect(rig, pool):
    pool.close()
    with rig.sandbox.failing_workflow(), pytest.raises(urllib3.exceptions.ClosedPoolError):
        pool.request("POST", "/orders", body=b"{}")
    assert rig.steps() == [["FAILED"]]


@pytest.mark.parametrize("decodes", [True, False])
def test_a_response_that_is_not_preloaded_is_recorded_and_can_still_be_streamed(rig, pool, decodes):
    packed = gzip.compress(b'{"id": "ord_1"}')
    rig.service.faults.append(Fault(201, packed, {"Content-Encoding": "gzip"}, applies=True))
    with rig.sandbox.failing_workflow():
        response = pool.request("POST", "/orders", body=io.BytesIO(b"file"), preload_content=False)
        assert b"".join(response.stream(4, decode_content=decodes)) == (b'{"id": "ord_1"}' if decodes else packed)
    assert (rig.service.writes[0].body, rig.service.orders, rig.sandbox.incidents()) == (b"file", {}, [])


def test_a_replayed_response_can_be_streamed(rig, pool):
    for _ in range(2):
        with workflow("w", on_existing="resume") as wf:
            assert json.load(pool.request("POST", "/orders", body=b"{}", preload_content=False)) == {"id": "ord_1"}
            wf.leave_open("1h")
    assert rig.service.created == 1


def test_a_request_through_a_proxy_is_matched_by_its_own_host(rig):
    rig.intercept(hosts={HOST: "http://shop.test"})
    with urllib3.ProxyManager(rig.service.url) as proxy, workflow("w"):
        proxy.request("POST", "http://shop.test/orders", body=b"{}")
    assert (rig.tools(), rig.service.writes[0].path) == (["orders.create"], "http://shop.test/orders")


def test_a_refusal_through_requests_counts_as_one_try(rig):
    rig.service.faults.append(Fault(400))
    with workflow("w"):
        requests.post(f"{rig.service.url}/orders", timeout=30)
    assert rig.steps() == [["FAILED"]]


@pytest.mark.parametrize("each", ["requests", "urllib3", "aiohttp"], indirect=True)
def test_the_workflow_reference_goes_to_its_service_and_not_along_a_redirect(each):
    each.interception.remove()
    with order_service() as other, intercept(propagate_to=[each.service.url], secrets=[SECRET]), workflow("w"):
        each.service.faults.append(Fault(307, None, {"Location": f"{other.url}/orders"}))
        assert each.send().status == 201
    assert [HEADER.lower() in service.writes[0].headers for service in (each.service, other)] == [True, False]
