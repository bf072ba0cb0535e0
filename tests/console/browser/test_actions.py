"""Each action, pressed in Chromium and judged by the payment service's own records."""

from __future__ import annotations

import contextlib
import json
import re
import uuid
from unittest.mock import Mock
from urllib.parse import parse_qs, urlsplit

import pytest
from playwright.sync_api import expect
from tests.console import shop as tools
from tests.console.browser.user import DEADLINE_MS, fill_in, incident_path, press, wait_for_update, workflow_path
from tests.support.kafka_helpers import eventually

pytestmark = pytest.mark.sampled


def unique(name):
    return f"{name}-{uuid.uuid4().hex[:8]}"


def expect_state(visit, order, state):
    expect(visit(workflow_path(order)).locator("#heading .badge")).to_have_text(state)


def stuck(deployment, **options):
    """Return an order whose refund was abandoned, and its incident's path. The service has recovered since."""
    (order,) = deployment.stuck_refunds(1, **options)
    deployment.shop.recover()
    return order, incident_path(deployment, order)


@pytest.mark.exhaustive
def test_one_bulk_retry_from_the_overview_clears_forty_refunds_and_skips_the_unsafe_one(deployment, visit):
    others = [i for i in deployment.open_incidents() if i.tool_name == "payments.charge"]
    for incident in others:  # left by other tests
        page = visit(f"/incidents/{incident.incident_id}")
        press(page, "accept-loss")
        expect(page.locator("#incident-state")).to_have_text("Closed")
    (unsafe,) = deployment.stuck_refunds(1, status=tools.DROP, amount=7)
    orders = deployment.stuck_refunds(40, amount=25)
    deployment.shop.recover()

    page = visit("/")
    cause = page.locator(".cause", has_text="payments.charge")
    expect(cause).to_contain_text("1,007.00 EUR")
    cause.get_by_role("button", name="Retry all 41").click()
    expect(page.locator("#figures")).to_contain_text("1,000.00 EUR")
    expect(page.locator("#skipped")).to_contain_text(unsafe)
    assert [deployment.shop.refunds(order) for order in orders] == [0] * 40

    page.get_by_label("Reason").fill("the payment service is back")
    page.get_by_role("button", name="Retry 40 undos").dblclick()
    expect(page.locator("#progress")).to_contain_text("40 of 40 done")
    assert [deployment.shop.refunds(order) for order in [*orders, unsafe]] == [1] * 41
    assert deployment.shop.refund_requests(unsafe) == 1


def test_retry_works_without_javascript_and_is_audited(deployment, visit):
    order, path = stuck(deployment)
    page = visit(path, java_script_enabled=False)
    press(page, "retry", reason="the service is back")
    expect(page.locator("#result")).to_contain_text("Decision recorded")
    expect_state(visit, order, "Rolled back")
    assert deployment.shop.refunds(order) == 1
    row = visit(f"/audit?workflow={order}").locator("tbody tr")
    for text in ("olga", "the service is back", "Applied"):
        expect(row).to_contain_text(text)


def test_a_double_click_refunds_once(deployment, visit):
    order, path = stuck(deployment)
    fill_in(visit(path), "retry").dblclick(delay=30)
    expect_state(visit, order, "Rolled back")
    assert (deployment.shop.refunds(order), deployment.shop.refund_requests(order)) == (1, 2)


@pytest.mark.exhaustive
def test_the_second_operator_sees_who_acted_first(deployment, visit):
    order, path = stuck(deployment)
    second = visit(path, "sam")
    late = fill_in(second, "accept-loss")
    press(visit(path, "olga"), "retry")
    expect(second.locator(".outdated:visible").first).to_be_visible()
    late.click()
    expect(second.locator("#result")).to_contain_text("changed nothing")
    expect(second.locator("#result")).to_contain_text("olga")
    expect_state(visit, order, "Rolled back")
    assert deployment.shop.refunds(order) == 1


@pytest.mark.exhaustive
def test_a_live_update_keeps_the_version_that_the_operator_read(deployment, visit):
    (order,) = deployment.stuck_refunds(1)
    path = incident_path(deployment, order)
    stale = visit(path, "sam")
    button = fill_in(stale, "retry")
    version = stale.locator("[data-action=retry] [name=version]")
    read = version.input_value()

    press(visit(path, "olga"), "retry")  # fails again, so the incident reopens in a new version
    eventually(lambda: any(str(i.version) != read for i in deployment.open_incidents(order)), 90)
    deployment.shop.recover()
    expect(stale.locator(".outdated:visible").first).to_be_visible()
    wait_for_update(stale)
    assert version.input_value() == read
    button.click()
    expect(stale.locator("#result")).to_contain_text("olga")
    assert (deployment.shop.refunds(order), deployment.shop.refund_requests(order)) == (0, 2)


def test_a_retry_that_could_refund_twice_needs_an_explicit_confirmation(deployment, visit):
    order, path = stuck(deployment, status=tools.DROP)
    page = visit(path)
    expect(page.locator("[data-action=retry] summary")).to_contain_text("twice")
    press(page, "retry")
    expect(page.locator("[data-action=retry] [name=accept_risk]:invalid")).to_be_focused()
    press(page, "mark-undone", evidence="re_1")
    expect_state(visit, order, "Rolled back")
    assert (deployment.shop.refunds(order), deployment.shop.refund_requests(order)) == (1, 1)


def test_edited_arguments_are_kept_after_a_mistake_and_reach_the_service(deployment, visit):
    (order,) = deployment.stuck_refunds(1, tool=tools.partial_charge, amount=100, currency="NOK")
    page, other = visit(incident_path(deployment, order)), unique("corrected")
    press(page, "edit-args", arguments="{not json", reason="the id changed")
    expect(page.locator("#result")).to_contain_text("Nothing was done")
    expect(page.locator("[name=arguments]")).to_have_value("{not json")
    expect(page.locator("[name=reason]")).to_have_value("the id changed")
    press(page, "edit-args", arguments=json.dumps({"port": deployment.shop.port, "order": other, "amount": 10}))
    sends = "it is for 10.00 NOK instead of 100.00 NOK, and leaves 90.00 NOK in effect"
    expect(page.locator("#undo")).to_contain_text(sends)
    expect(page.locator("details[data-action='retry']")).to_contain_text(sends)  # the edited refund has failed too
    deployment.shop.recover()
    press(page, "retry")
    expect_state(visit, order, "Rolled back")
    assert (deployment.shop.refunds(f"{order} 100"), deployment.shop.refunds(f"{other} 10")) == (0, 1)
    expect(visit(workflow_path(order)).locator(".step")).to_contain_text(sends)
    report = visit("/reports").locator("tr", has_text="NOK").first
    expect(report).to_contain_text(re.compile(r"10\.00\D+90\.00"))


@pytest.mark.parametrize(("action", "state"), [("mark-undone", "Rolled back"), ("accept-loss", "Closed with a loss")])
def test_closing_an_incident_by_hand_sends_no_refund(deployment, visit, action, state):
    order, path = stuck(deployment)
    page = visit(path)
    press(page, action)
    expect(page.locator("#incident-state")).to_have_text("Closed")
    expect_state(visit, order, state)
    assert (deployment.shop.refunds(order), deployment.shop.refund_requests(order)) == (0, 1)


@pytest.mark.parametrize(("action", "refunds"), [("present", 1), ("mark-absent", 0)])
def test_a_call_with_an_unknown_outcome_is_refunded_only_if_it_took_effect(deployment, visit, action, refunds):
    order = unique("order")
    with pytest.MonkeyPatch.context() as patch, contextlib.suppress(TimeoutError):
        patch.setattr(tools, "_charge", Mock(side_effect=TimeoutError))
        deployment.order(order, tool=tools.numbered_charge)
    deployment.wait_for_incidents([order])
    page = visit(incident_path(deployment, order))
    if action == "present":
        press(page, action)
        expect(page.locator("#result")).to_contain_text('The undo needs "id" (output.id)')
        press(page, action, arguments=json.dumps({"id": f"ch_{order}"}))
    else:
        press(page, action)
    expect_state(visit, order, "Rolled back")
    assert deployment.shop.refunds(order) == refunds


@pytest.mark.exhaustive
def test_an_acknowledged_incident_stays_open(deployment, visit):
    order, path = stuck(deployment)
    page = visit(path)
    press(page, "acknowledge")
    expect(page.locator("#incident-state")).to_have_text("Acknowledged")
    (incident,) = deployment.open_incidents(order)
    assert (incident.attributes["acknowledged_by"], deployment.shop.refunds(order)) == ("olga", 0)


@pytest.mark.exhaustive
def test_redrive_refunds_once_and_settles_the_dead_letter(deployment, visit):
    order, _ = stuck(deployment)
    page = visit("/dead-letters")
    page.locator("tr", has_text=order).get_by_role("link", name="Undo of").click()
    expect(page.locator("#call")).to_contain_text(order)
    press(page, "redrive")
    expect(page.locator("#heading .badge")).to_have_text("Settled")
    expect_state(visit, order, "Rolled back")
    assert deployment.shop.refunds(order) == 1


@pytest.mark.exhaustive
def test_retry_now_ends_a_backoff_of_an_hour(deployment, visit):
    deployment.shop.fail_refunds()
    order = deployment.order(fail=True, tool=tools.patient_charge)
    page = visit("/workflows")
    page.get_by_role("link", name=order).click()
    expect(page.locator("#steps")).to_contain_text("Waiting to retry")
    deployment.shop.recover()
    press(page, "retry-now")
    expect(page.locator("#heading .badge")).to_have_text("Rolled back")
    assert deployment.shop.refunds(order) == 1


def test_a_workflow_is_retried_from_its_page(deployment, visit):
    order, _ = stuck(deployment)
    page = visit(workflow_path(order))
    press(page, "retry")
    expect(page.locator("#heading .badge")).to_have_text("Rolled back")
    assert deployment.shop.refunds(order) == 1


def test_a_successful_workflow_with_an_odd_id_is_rolled_back(deployment, visit):
    order = deployment.order(unique("../a/b?c=d&e #%2f"))
    page = visit("/workflows")
    page.get_by_role("link", name=order).click()
    press(page, "undo")
    expect(page.locator("#heading .badge")).to_have_text("Rolled back")
    assert deployment.shop.refunds(order) == 1


@pytest.mark.exhaustive
def test_an_agent_is_contained(deployment, visit):
    agent = unique("rogue")
    spared, *orders = [deployment.order(agent=name) for name in ("other", agent, agent)]
    page = visit("/workflows")
    expect(page.locator("tr", has_text=agent).filter(has_text="Succeeded")).to_have_count(2)
    page.get_by_text("Roll back an agent's workflows").click()
    page.get_by_label("Agent", exact=True).fill(agent)
    page.get_by_role("button", name="Preview the rollback").click()
    page.get_by_label("Reason").fill("bad prompt")
    page.get_by_role("button", name="Roll back 2 workflows").click()
    expect(page.locator("#progress")).to_contain_text("2 of 2 rewound")
    assert [deployment.shop.refunds(order) for order in (spared, *orders)] == [0, 1, 1]


@pytest.mark.exhaustive
@pytest.mark.parametrize(
    ("path", "region"), [("/lanes", "Lane payments"), ("/lanes?tool=payments.charge", "Tool payments.charge")]
)
def test_a_pause_holds_refunds_until_it_is_resumed(deployment, visit, path, region):
    deployment.order()
    deployment.http.get("/api/v1/workflows?wait=true")
    page = visit(path)
    card = page.get_by_role("region", name=region)
    press(card, "pause", reason="maintenance")
    expect(card).to_contain_text("Paused by olga")
    order = deployment.order(fail=True)
    expect(page.locator("#waiting")).to_contain_text(order)
    wait_for_update(page)
    overview = visit("/")
    overview.get_by_role("link", name="has paused undos").click()
    expect(overview.locator("details[data-action=resume]")).to_be_visible()
    assert deployment.shop.refund_requests(order) == 0
    press(card, "resume")
    expect_state(visit, order, "Rolled back")
    assert deployment.shop.refunds(order) == 1


@pytest.mark.parametrize(("action", "wires"), [("approve", 1), ("reject", 0)])
@pytest.mark.exhaustive
def test_a_wire_transfer_is_made_only_if_it_is_approved(deployment, visit, action, wires):
    order = deployment.request_approval(amount=5_000)
    page = visit("/approvals", "carla", "approver")
    page.locator("tr", has_text=order).get_by_role("link", name="Review").click()
    expect(page.locator("#cause")).to_contain_text("5000")
    press(page, action)
    expect_state(visit, order, "Succeeded")
    assert deployment.shop.wires(order) == wires


def test_a_viewer_sees_why_each_action_is_unavailable(deployment, visit):
    _, path = stuck(deployment)
    page = visit(path, "vera", "viewer")
    expect(page.locator("[data-action=retry]")).to_contain_text("Needs the operator role")
    expect(page.locator("main form")).to_have_count(0)
    page.goto("/incidents")
    expect(page.get_by_role("button", name="Retry")).to_be_disabled()


def test_a_form_is_refused_once_its_user_has_lost_the_role(deployment, visit):
    order, path = stuck(deployment)
    page = visit(path, "olga", "operator")
    button = fill_in(page, "retry")
    page.context.set_extra_http_headers({"X-User": "olga", "X-Roles": "approver"})
    page.route("**/*", lambda route: route.abort() if "hx-request" in route.request.headers else route.continue_())
    button.click()
    expect(page.get_by_role("heading", name="This is not allowed")).to_be_visible()
    assert deployment.shop.refund_requests(order) == 1


def test_undo_anyway_shows_the_change_as_text_and_then_overwrites_it(deployment, visit, tmp_path):
    path, customer = tmp_path / "customer.json", {"plan": "basic", "city": "Rome"}
    incident = deployment.overtaken_update(path, customer, {"city": "<img src=x onerror=alert(1)>"})
    page = visit(f"/incidents/{incident.incident_id}")
    expect(page.locator("#comparison mark")).to_have_text('"<img src=x onerror=alert(1)>"')
    expect(page.locator("#waiting")).to_contain_text("crm.update")
    button = fill_in(page, "undo-anyway", accept_risk=True)
    expect(button).to_have_text("Undo anyway")
    button.click()
    expect(page.locator("#decisions")).to_contain_text("Accepted the risk")
    eventually(lambda: path.read_text() == json.dumps(customer), DEADLINE_MS / 1000)


def test_typed_names_are_checked_and_a_failed_retry_is_not_confirmed(deployment, visit):
    (order,) = deployment.stuck_refunds(1)
    (first,) = deployment.open_incidents(order)
    page = visit("/lanes?tool=payments.chrage")
    card = page.get_by_role("region", name="Tool payments.chrage")
    expect(card).to_contain_text("stops nothing now. Did you mean 'payments.charge'?")
    press(card, "pause")
    expect(card.locator("[name=accept_risk]:invalid")).to_be_focused()
    pause = ("pause", "--reason", "outage", "--yes", "--tool")
    code, _, error = deployment.cli(*pause, "payments.chrage")
    assert (code, "Did you mean 'payments.charge'?" in error) == (4, True)
    deployment.order(tool=tools.patient_charge)  # it has never failed
    assert deployment.cli(*pause, "payments.patient_charge", "--dry-run")[::2] == (0, "")
    assert not [each for each in deployment.open_incidents() if each.kind == "paused"]

    page.goto("/incidents?tool=payments.charge%C2%A0+")
    expect(page.locator("#list")).to_contain_text(order)
    page.goto(f"/incidents/{first.incident_id}")
    press(page, "edit-args", arguments="{not json")
    expect(page.locator("#result")).to_contain_text("“The undo's arguments” takes a JSON object")
    page.get_by_role("link", name="Go back").click()
    press(page, "retry")
    expect(page.locator("#result")).to_contain_text("This needs an operator again")
    assert (deployment.shop.refunds(order), deployment.shop.refund_requests(order)) == (0, 2)
    deployment.shop.recover()
    page.reload()
    press(page, "retry")
    expect_state(visit, order, "Rolled back")


def test_an_id_keeps_its_own_spaces_and_a_closed_approval_does_not_wait(deployment, visit):
    agent, name = unique("spaced"), unique("order")
    plain, spaced = deployment.order(name), deployment.order(f" {name} ", agent=agent)
    wire = deployment.request_approval()
    page = visit(incident_path(deployment, wire), "carla", "approver,operator")
    press(page, "reject")
    expect(page.locator("#incident-state")).to_have_text("Closed")
    expect(page.locator("main")).not_to_contain_text(re.compile("is waiting|agent waits"))

    answer = deployment.http.get("/api/v1/workflows", params={"agent": f"{agent} ", "wait": True})
    assert [each["workflow_id"] for each in answer.json()["items"]] == [spaced]
    for typed, found in ((f"{plain}\t", plain), (spaced, spaced)):
        page.goto(workflow_path(typed))
        action = page.locator("[data-action=undo] form").get_attribute("action")
        assert parse_qs(urlsplit(action).query)["id"] == [found]
    file = deployment.http.get("/workflows.csv", params={"q": agent}).content
    page.goto("/rewinds/new")
    page.get_by_label("Any time").check()
    page.get_by_label("File of ids").set_input_files({"name": "workflows.csv", "mimeType": "text/csv", "buffer": file})
    page.get_by_role("button", name="Preview").click()
    page.get_by_label("reason").fill("a bad prompt")
    page.get_by_role("button", name="Rewind 1 workflow").click()
    expect(page.locator("#heading")).to_contain_text("Finished")
    assert (deployment.shop.refunds(plain), deployment.shop.refunds(spaced)) == (0, 1)
