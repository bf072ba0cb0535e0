"""One bulk retry after an outage, with no console, and circuit breakers that would stay open for an hour."""

import json

import pytest
from tests.console.deployment import DEADLINE_S
from tests.support.kafka_helpers import eventually

from amends.schemas.keys import partition_for

pytestmark = pytest.mark.exhaustive


@pytest.fixture(scope="module")
def deployment_env():
    hour = "3600000"
    return {
        "AMENDS_PROCESSOR__BREAKER_FAILURES": "2",
        "AMENDS_PROCESSOR__BREAKER_PAUSE_MS": hour,
        "AMENDS_PROCESSOR__BREAKER_PAUSE_CAP_MS": hour,
    }


def test_undos_held_by_the_circuit_breaker_of_every_partition_resume(headless_deployment):
    d = headless_deployment
    left, right = ([f"o{n}" for n in range(40) if partition_for(f"o{n}".encode(), 2) == p][:5] for p in (0, 1))
    d.shop.fail_refunds()
    for order in (*left[:2], *right[:2]):
        d.order(order, fail=True, tenant="acme" if order in left else "globex")
    d.wait_for_incidents([*left[:2], *right[:2]])
    held = [d.order(order, fail=True) for order in (*left[2:], *right[2:])]
    d.shop.recover()
    assert not any(d.shop.refund_requests(order) for order in held)

    code, out, err = d.cli("incidents", "retry", "--tenant", "acme", "--reason", "back", "--yes", "--json")
    assert (code, json.loads(out)["states"]) == (0, {"done": 2}), err
    eventually(lambda: all(d.shop.refunds(order) for order in held), DEADLINE_S)
    assert [d.shop.refunds(order) for order in (*left, *right)] == [1] * 5 + [0, 0] + [1] * 3
