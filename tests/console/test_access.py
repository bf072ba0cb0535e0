"""Login, roles and the advisor in a real console, judged by the payment service."""

import contextlib
import json
import re
import shutil
import threading

import pytest
from playwright.sync_api import expect, sync_playwright
from tests.console import shop as tools
from tests.console.browser.chromium import FLAGS
from tests.console.browser.user import DEADLINE_MS, fill_in, press, workflow_path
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
    with running_provider(olga=["operator"], ada=["admin"], ben=["admin"]) as provider:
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


@pytest.fixture(scope="module")
def browser():
    if not (chromium := shutil.which("chromium")):
        pytest.skip("chromium is not on the PATH")
    # The provider's page links a stylesheet on a CDN. Blocking that with `page.route` would intercept every redirect.
    only_loopback = "--host-resolver-rules=MAP * ~NOTFOUND, EXCLUDE localhost, EXCLUDE 127.0.0.1"
    flags = [*FLAGS, "--no-proxy-server", only_loopback]
    expect.set_options(timeout=DEADLINE_MS)
    with sync_playwright() as playwright, playwright.chromium.launch(executable_path=chromium, args=flags) as browser:
        yield browser


@pytest.fixture
def new_page(browser, deployment):
    """Open a page in a browser profile of its own."""

    def new_page():
        page = browser.new_page(base_url=deployment.url)
        page.set_default_timeout(DEADLINE_MS)
        return page

    yield new_page
    for context in browser.contexts:
        context.close()


@pytest.fixture
def page(new_page):
    return new_page()


def log_in(page, name):
    """Log in from the login page, with OIDC."""
    page.get_by_role("link", name="single sign-on").click()
    page.get_by_role("button", name=name).first.click()
    page.get_by_role("button", name="Log out").wait_for()


def log_in_with_token(page, secret):
    page.get_by_label("Token").fill(secret)
    page.get_by_role("button", name="Log in with a token").click()
    page.get_by_role("button", name="Log out").wait_for()


def expect_no_reason(within, why):
    expect(within).to_contain_text(why)
    expect(within.locator("[name=reason]")).to_have_count(0)


def person(name, role):
    return {"X-User": name, "X-Roles": role, "X-Amends-Proxy-Secret": SECRET}


def token(deployment, name, role, *options):
    code, out, err = deployment.cli("tokens", "create", name, "--role", role, *options)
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


def request_two_approvals(deployment, order):
    """Start an agent whose wire transfer needs two approvers, and return the id of the request."""

    def agent():
        policy = Policy(second_person=frozenset({Decision.APPROVE}))
        with contextlib.suppress(Exception), workflow(order, policy=policy, runtime=deployment.runtime):
            tools.wire.options(approval_within="10m")(deployment.shop.port, order, 5_000, "EUR")

    threading.Thread(target=agent, daemon=True).start()
    return wait_for_incident(deployment, order)


def test_a_token_does_not_count_for_the_two_person_rule(deployment):
    incident_id, script = request_two_approvals(deployment, "wire-two"), token(deployment, "script", "admin")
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
    log_in_with_token(page, secret)
    page.wait_for_url(f"{deployment.url}/audit")
    assert secret not in log.read_text()


def test_an_operator_logs_in_with_oidc_asks_the_advisor_confirms_and_logs_out(deployment, model, page):
    (order,) = deployment.stuck_refunds(note="4242-4242")
    incident_id = wait_for_incident(deployment, order)
    deployment.shop.recover()
    model.propose("approve", "retry", reason="<b>The service is back.</b>")

    page.goto(f"/incidents/{incident_id}")
    log_in(page, "olga")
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


def open_with_token(page, path, headers):
    page.goto(path)
    log_in_with_token(page, headers["Authorization"].removeprefix("Bearer "))
    return page


def test_two_people_approve_with_oidc_and_a_token_is_told_why_it_cannot(deployment, new_page):
    path = f"/incidents/{request_two_approvals(deployment, 'wire-oidc')}"
    script = open_with_token(new_page(), path, token(deployment, "amy", "approver"))
    expect_no_reason(script.locator("[data-action=approve]"), "You are using a token")

    first = new_page()
    first.goto(path)
    log_in(first, "ada")
    press(first, "approve")
    expect_no_reason(first.locator("[data-action=approve]"), "ada@shop.test")

    second = new_page()
    second.goto(path)
    log_in(second, "ben")
    expect(second.locator("[data-action=approve]")).to_contain_text("ada@shop.test has already decided")
    button = fill_in(second, "approve")
    second.request.post("/logout", headers={"X-CSRF-Token": second.locator("[name=csrf_token]").first.input_value()})
    button.click()
    second.get_by_role("link", name="Log in and go back").click()
    log_in(second, "ben")
    assert second.url == deployment.url + path
    assert deployment.shop.wires("wire-oidc") == 0

    press(second, "approve")
    eventually(lambda: deployment.shop.wires("wire-oidc") == 1, DEADLINE_S)


def test_two_people_rewind_with_oidc_and_a_token_is_refused_before_it_gives_a_reason(deployment, new_page):
    order = deployment.order(agent="lavish", amount=30_000)
    deployment.http.get("/api/v1/workflows?wait=true", headers=person("vic", "viewer"))

    def preview(page):
        page.locator("[name=pasted]").fill(order)
        page.get_by_label("Any time").check()
        page.get_by_role("button", name="Preview").click()

    other_team = open_with_token(new_page(), "/rewinds/new", token(deployment, "crm", "operator", "--lane=crm"))
    preview(other_team)
    expect_no_reason(other_team.locator("main"), "outside the lanes")

    script = open_with_token(new_page(), "/rewinds/new", token(deployment, "ci", "operator"))
    preview(script)
    expect_no_reason(script.locator("#start"), "You are using a token")
    url = script.url
    other_team.goto(url)
    expect_no_reason(other_team.locator("#start"), "may act only in the lane crm")

    first = new_page()
    first.goto(url)
    log_in(first, "ada")
    first.get_by_label("Reason").fill("a bad prompt")
    first.get_by_role("button", name="Rewind 1 workflow").click()
    expect(first.locator("#start")).to_contain_text("another operator")
    script.reload()
    expect(script.locator("#start")).to_contain_text("You are using a token")
    expect(script.get_by_role("button", name="Confirm and start")).to_have_count(0)

    second = new_page()
    second.goto(workflow_path(order))
    log_in(second, "ben")
    expect_no_reason(second.locator("[data-action=undo]"), "awaits a second operator")
    assert deployment.shop.refunds(order) == 0
    second.goto(url)
    second.get_by_role("button", name="Confirm and start").click()
    expect(first.locator("#heading")).to_contain_text("Finished")
    assert deployment.shop.refunds(order) == 1


def test_the_address_of_a_refused_form_leads_back_to_its_subject(deployment):
    response = deployment.http.get("/actions?target=workflow&id=a", headers=person("olga", "operator"))
    assert response.headers["location"] == workflow_path("a")
