"""Pages about a lane. They have their own deployment, because their incidents stay open."""

from __future__ import annotations

import pytest
from tests.console.paging import notifier, pages, receivers, wait_for
from tests.console.shop import LANE

from amends.kafka.produce.publisher import Publisher
from amends.tools import compensable

__all__ = ["notifier", "receivers"]

pytestmark = [pytest.mark.kafka, pytest.mark.exhaustive]


def _charge(port: int, order: str, amount: float, currency: str, note: str = "") -> dict[str, str]:
    return {"id": order}


unserved_charge = compensable("crm.charge", amount="input.amount", currency="EUR", settles_in="10ms")(_charge)


@unserved_charge.undo(arguments={"order": "input.order"}, lane="crm", idempotency="neither")
def unserved_refund(order: str) -> None:
    raise AssertionError("no compensator serves this lane")


@pytest.fixture(scope="module")
def deployment_env():
    return {"AMENDS_KAFKA__LANES": f"{LANE},crm", "AMENDS_COMPENSATOR__LANES": LANE}


def test_an_unreadable_command_and_an_unserved_lane_page_and_an_acknowledged_page_does_not_escalate(
    deployment, notifier, receivers
):
    first_line, second_line = receivers
    for _ in range(3):
        deployment.order(fail=True, tool=unserved_charge)
    with Publisher(deployment.settings) as publisher:
        publisher.publish_sync(deployment.settings.topics.undo(LANE), key=b"order", value=b"not a command")
    with notifier("lanes"):
        (unreadable,) = wait_for(lambda: pages(first_line, "unreadable_command"))
        (line,) = [each for each in unreadable["data"]["text"].splitlines() if each.startswith("Acknowledge: amends ")]
        code, out, err = deployment.cli(*line.split()[2:], "--yes")
        assert code == 0, out + err
        (unserved,) = wait_for(lambda: pages(first_line, "lane_unserved"))
    assert (unreadable["data"]["lane"], unserved["data"]["lane"]) == (LANE, "crm")
    wait_for(lambda: any("acknowledged_by" in each.attributes for each in deployment.open_incidents()))
    with notifier("impatient", escalate_after_ms=1_000):
        # The acknowledged page is older, so it would escalate first.
        wait_for(lambda: pages(second_line, "lane_unserved"))
    assert pages(second_line, "unreadable_command") == []
