"""Login, roles and the advisor in a real console, judged by the payment service."""

import contextlib
import json
import re
import shutil
import threading

import pytest
from playwright.sync_api import sync_playwright
from tests.console import shop as tools
from tests.console.browser.chromium import FLAGS
from tests.console.browser.user import DEADLINE_MS
from tests.console.deployment import DEADLINE_S, read_login_token
from tests.support.kafka_helpers import eventually
from tests.support.oidc_provider import IGNORE_PROVIDER_WARNINGS, running_provider
from tests.support.scripted_model import running_model

from amends.local.supervision.child_process import free_port
from amends.producers import workflow
from amends.schemas.facts import Decision
from amends.schemas.policy import Policy

pytestmark = IGNORE_PROVIDER_WARNINGS

SECRET = "the-secret-of-the-proxy"


@pytest.fixture(scope="module")
def model():
    with running_model() as server:
        yield server


@pytest.fixture(scope="module")
def deployment_env(model, tmp_path_factory):
    port = free_port()
    with running_provider(olga=["operator"]) as provider:
        console = {
            "PORT": str(port),
            "PUBLIC_URL": f"http://127.0.0.1:{port}",
            "OIDC_ISSUER": provider.url,
            "OIDC_CLIENT_ID": "amends",
            "OIDC_CLIENT_SECRET": "the-secret-of-the-client",
            "PROXY_USER_HEADER": "X-User",
            "PROXY_ROLES_HEADER": "X-Roles",
            "PROXY_ADDRESSES": "127.0.0.1",
            "PROXY_SECRET": SECRET,
            "TOKENS_FILE": str(tmp_path_factory.mktemp("tokens") / "tokens.json"),
            "GENERATE_LOGIN_TOKEN": "true",
        }
        yield {
            **{f"AMENDS_CONSOLE__{name}": value for name, value in console.items()},
            "AMENDS_ADVISOR__ENDPOINT": model.url,
            "AMENDS_ADVISOR__MODEL": "small",
        }


@pytest.fixture
def page(deployment):
    if not (chromium := shutil.which("chromium")):
        pytest.skip("chromium is not on the PATH")
    # The provider's page links a stylesheet on a CDN. Blocking that with `page.route` would intercept every redirect.
    only_loopback = "--host-resolver-rules=MAP * ~NOTFOUND, EXCLUDE localhost, EXCLUDE 127.0.0.1"
    flags = [*FLAGS, "--no-proxy-server", only_loopback]
    with sync_playwright() as playwright, playwright.chromium.launch(executable_path=chromium, args=flags) as browser:
        page = browser.new_page(base_url=deployment.url)
        page.set_default_timeout(DEADLINE_MS)
        yield page


def person(name, role):
    return {"X-User": name, "X-Roles": role, "X-Amends-Proxy-Secret": SECRET}


def token(deployment, name, role):
    code, out, err = deployment.cli("tokens", "create", name, "--role", role)
    assert code == 0, err
    return {"Authorization": f"Bearer {out.strip()}"}


def wait_for_incident(deployment, workflow_id, until=lambda text: True):
    """Return the id of the workflow's incident once the console shows it."""
    deployment.wait_for_incidents([workflow_id])
    incident_id = deployment.open_incidents(workflow_id)[0].incident_id

    def is_shown():
        response = deployment.http.get(f"/api/v1/incidents/{incident_id}", headers=person("vic", "viewer"))
        return (response.is_success and until(response.text)) or threading.Event().wait(0.2)

    eventually(is_shown, DEADLINE_S)
    return incident_id


def approve(deployment, incident_id, headers, **more):
    body = {"action": "approve", "target": "incident", "id": incident_id, "reason": "checked", **more}
    return deployment.http.post("/api/v1/actions", json=body, headers=headers)


def test_every_route_rejects_anonymous_users_and_every_write_rejects_viewers(deployment):
    # The console does not start while a route has no rule. This checks that the rules are enforced.
    viewer = person("vic", "viewer")
    paths = deployment.http.get("/api/v1/openapi.json", headers=viewer).json()["paths"]
    routes = [(method, re.sub(r"\{\w+\}", "x", path)) for path, methods in paths.items() for method in methods]
    routes += [("post", path) for path in ("/actions", "/bulk", "/bulk/x", "/incidents/x/advice")]
    assert len(routes) > 20
    for method, path in [*routes, ("get", "/metrics"), ("get", "/api/v1/openapi.json")]:
        assert deployment.http.request(method, path, json={}).status_code == 401, path
        if method != "get":
            assert deployment.http.request(method, path, json={}, headers=viewer).status_code == 403, path
    assert deployment.http.get("/audit").headers["location"] == "/login?next=%2Faudit"


def test_only_an_approver_other_than_the_requester_releases_a_transfer(deployment):
    wire = deployment.request_approval(requested_by="ann")
    incident_id = wait_for_incident(deployment, wire)
    assert approve(deployment, incident_id, person("olga", "operator")).status_code == 403
    assert approve(deployment, incident_id, person("Ann", "approver"), by="cfo").status_code in (409, 422)
    assert approve(deployment, incident_id, token(deployment, "ann", "approver")).status_code in (409, 422)
    assert deployment.shop.wires(wire) == 0
    assert approve(deployment, incident_id, person("bob", "approver")).is_success
    eventually(lambda: deployment.shop.wires(wire) == 1, DEADLINE_S)


def test_a_token_does_not_count_for_the_two_person_rule(deployment):
    def agent():
        policy = Policy(second_person=frozenset({Decision.APPROVE}))
        with contextlib.suppress(Exception), workflow("wire-two", policy=policy, runtime=deployment.runtime):
            tools.wire.options(approval_within="10m")(deployment.shop.port, "wire-two", 5_000, "EUR")

    threading.Thread(target=agent, daemon=True).start()
    incident_id, script = wait_for_incident(deployment, "wire-two"), token(deployment, "script", "admin")
    assert approve(deployment, incident_id, script).status_code == 422
    assert approve(deployment, incident_id, person("bob", "approver")).is_success
    wait_for_incident(deployment, "wire-two", lambda text: "unconfirmed_by" in text)
    assert approve(deployment, incident_id, script, by="cat").status_code == 422
    assert not approve(deployment, incident_id, person("bob", "approver"), by="cat").is_success
    assert deployment.shop.wires("wire-two") == 0
    assert approve(deployment, incident_id, person("cat", "approver")).is_success
    eventually(lambda: deployment.shop.wires("wire-two") == 1, DEADLINE_S)


def test_the_login_token_stays_out_of_the_log_and_opens_the_console(deployment, page):
    log = deployment.directory / "console.log"
    secret = read_login_token(log)
    deployment.http.get("/login", params={"token": secret})
    page.goto("/audit")
    page.get_by_label("Token").fill(secret)
    page.get_by_role("button", name="Log in with a token").click()
    page.wait_for_url(f"{deployment.url}/audit")
    assert secret not in log.read_text()


def test_an_operator_logs_in_with_oidc_asks_the_advisor_confirms_and_logs_out(deployment, model, page):
    (order,) = deployment.stuck_refunds(note="4242-4242")
    incident_id = wait_for_incident(deployment, order)
    deployment.shop.recover()
    model.propose("approve", "retry", reason="<b>The service is back.</b>")

    page.goto(f"/incidents/{incident_id}")
    page.get_by_role("link", name="single sign-on").click()
    page.get_by_role("button", name="olga").first.click()
    page.wait_for_url(f"{deployment.url}/incidents/{incident_id}")
    assert model.requests == []

    page.get_by_role("button", name="Ask the advisor").click()
    page.get_by_text("<b>The service is back.</b>").wait_for()
    ((_, _, sent),) = model.requests
    shown = page.request.get(f"/api/v1/incidents/{incident_id}/advice/request").json()["data"]
    assert sent == shown
    assert json.loads(sent["messages"][1]["content"])["http_statuses"] == [503]
    assert order not in str(sent)
    assert "4242" not in str(sent)
    assert deployment.shop.refunds(order) == 0

    page.locator("#advisor").get_by_role("link", name="Review this action").click()
    page.locator("[data-action=retry] [name=reason]").fill("the service is back")
    page.keyboard.press("Enter")
    eventually(lambda: deployment.shop.refunds(order) == 1, DEADLINE_S)
    eventually(lambda: "olga@shop.test" in page.request.get("/api/v1/audit").text(), DEADLINE_S)

    page.get_by_role("button", name="Log out").click()
    page.wait_for_url(f"{deployment.url}/login")
    assert page.request.get("/api/v1/audit").status == 401
