"""During an outage, an operator finds the undos that wait and stops them, on the page and in the CLI."""

import pytest
from playwright.sync_api import expect
from tests.console.browser.user import PROXY_LOGIN, press
from tests.console.deployment import DEADLINE_S
from tests.console.shop import patient_charge
from tests.support.kafka_helpers import eventually

pytestmark = pytest.mark.exhaustive


@pytest.fixture(scope="module")
def deployment_env():
    return {**PROXY_LOGIN, "AMENDS_PROCESSOR__BREAKER_FAILURES": "1"}


@pytest.fixture
def through_api(deployment, tmp_path):
    """The arguments with which the CLI asks a console that accepts a token."""
    tokens = {"AMENDS_CONSOLE__TOKENS_FILE": str(tmp_path / "tokens.json")}
    code, token, err = deployment.cli("tokens", "create", "olga", "--role", "operator", **tokens)
    assert code == 0, err
    with deployment.another_console(**tokens) as url:
        yield {"api": True, "AMENDS_CONSOLE__URL": url, "AMENDS_CONSOLE__TOKEN": token.strip()}


def test_undos_behind_a_circuit_breaker_are_listed_and_stopped(deployment, visit, through_api):
    d = deployment
    d.shop.fail_refunds()
    first, second = (d.order(fail=True, tool=patient_charge) for _ in range(2))
    eventually(d.open_incidents, DEADLINE_S)
    (breaker,) = d.open_incidents()

    def list_waiting():
        code, out, err = d.cli("incidents", "show", breaker.incident_id, **through_api)
        if code != 0:  # the second console may not have read the incident yet
            return err
        return [order for order in (first, second) if order in out.partition("Unfinished undos")[2]]

    eventually(lambda: list_waiting() == [first, second], DEADLINE_S)
    page = visit(f"/incidents/{breaker.incident_id}")
    expect(page.locator("#waiting tbody tr")).to_have_count(2)
    page.locator("#waiting").get_by_role("link", name=first).click()
    press(page, "mark-undone")
    code, _, err = d.cli("workflows", "resolve", second, "--decision", "accept-loss", "--reason", "keep", "--yes")
    assert code == 0, err
    eventually(lambda: not list_waiting(), DEADLINE_S)
    assert (d.shop.refunds(first), d.shop.refunds(second)) == (0, 0)
