"""The pages in Chromium: live updates, hostile text, phones, the keyboard, and lost connections."""

from __future__ import annotations

import re
import socket

import pytest
from playwright.sync_api import expect
from tests.console import shop as tools
from tests.console.browser.axe import find_violations
from tests.console.browser.user import PHONE, fill_in, incident_path, overflow, wait_for_update, workflow_path
from tests.console.deployment import running_console
from tests.support.kafka_helpers import eventually

from amends.producers import workflow

HOSTILE = '<img src=x onerror=alert(1)><script>alert(2)</script>"\x1b[31m\u202e'
SPELT = '<img src=x onerror=alert(1)><script>alert(2)</script>"\\x1b[31m\\u202e'
LISTS = ["/", "/workflows", "/incidents", "/approvals", "/dead-letters", "/lanes", "/blocks", "/audit", "/runbook"]


@pytest.fixture(scope="module")
def hostile_order(deployment):
    note = HOSTILE + "w" * 400_000 + "THE END"
    (order,) = deployment.stuck_refunds(1, workflow_id=HOSTILE + "x" * 100, note=note, agent=HOSTILE, tenant="<b>")
    return order


def test_hostile_text_is_shown_as_text_and_no_page_overflows_a_phone(deployment, visit, hostile_order):
    page = visit("/dead-letters", viewport=PHONE)
    letter = page.locator("tr", has_text="<img").get_by_role("link", name="Undo of").get_attribute("href")
    page.goto("/incidents")
    page.get_by_role("button", name="Retry").click()
    expect(page.locator("#included")).to_contain_text("<img src=x")
    details = [letter, incident_path(deployment, hostile_order), workflow_path(hostile_order)]
    for path in [*LISTS, page.url, "/no-such-page", *details]:
        html = page.goto(path).text()
        page.evaluate("document.querySelectorAll('details').forEach((each) => { each.open = true; })")
        assert (path, overflow(page)) == (path, 0)
        assert not re.search("<img src=x|<script>|<b>|\x1b|\u202e", html), path
        assert len(html) < 150_000, path
    expect(page.locator("h1")).to_contain_text(SPELT)


def test_a_huge_value_is_truncated_and_can_be_shown_in_full(visit, hostile_order):
    page = visit(workflow_path(hostile_order), viewport=PHONE)
    arguments = page.locator("details", has=page.get_by_text(re.compile("^Arguments")))
    arguments.locator("summary").click()
    expect(arguments).not_to_contain_text("THE END")
    arguments.get_by_role("link", name="See all").click()
    expect(page.locator("pre").first).to_contain_text("wTHE END")
    assert overflow(page) == 0


def test_a_live_update_keeps_focus_text_scroll_and_open_details(deployment, visit):
    (order,) = deployment.stuck_refunds(1)
    page = visit(incident_path(deployment, order), viewport={"width": 1280, "height": 500})
    page.locator("#report summary").click()
    page.locator("#search").fill("typed earlier")
    fill_in(page, "accept-loss", reason="half a sent")
    reason = page.locator("[data-action=accept-loss] [name=reason]")
    place_in_window = reason.bounding_box()
    assert page.evaluate("scrollY") > 0
    count = page.locator("nav a[href='/incidents'] .count")
    before = count.text_content()

    deployment.stuck_refunds(1)
    expect(count).not_to_have_text(before)
    # `scrollY` may change: when the incident's age wraps to a second line, the browser scrolls to keep the field still.
    assert reason.bounding_box() == pytest.approx(place_in_window, abs=1)
    page.keyboard.type("ence")
    expect(reason).to_have_value("half a sentence")
    expect(page.locator("#search")).to_have_value("typed earlier")
    expect(page.locator("#report")).to_have_attribute("open", "")
    expect(page.locator(".outdated:visible")).to_have_count(0)


def test_an_incident_is_found_and_retried_with_the_keyboard_alone(deployment, visit):
    (order,) = deployment.stuck_refunds(1)
    deployment.shop.recover()
    page = visit("/")

    def tab_to(target):
        for _ in range(60):
            page.keyboard.press("Tab")
            if target.evaluate("(element) => element === document.activeElement"):
                assert target.evaluate("(element) => getComputedStyle(element).outlineStyle") == "solid"
                return
        pytest.fail("the Tab key does not reach it")

    def follow(link):
        page.keyboard.press("Tab")
        expect(page.get_by_role("link", name="Skip to content")).to_be_focused()
        page.keyboard.press("Enter")
        tab_to(link)
        with page.expect_navigation():
            page.keyboard.press("Enter")

    page.keyboard.press("/")
    page.keyboard.type(f" {order.partition('-')[2].upper()} ")
    with page.expect_navigation():
        page.keyboard.press("Enter")
    expect(page.locator(".outcome", has_text="payments.charge")).to_contain_text("Waits for an operator")
    follow(page.get_by_role("link", name=order))
    follow(page.get_by_role("link", name="An undo was abandoned"))
    tab_to(page.locator("[data-action=retry] summary"))
    page.keyboard.press("Enter")
    tab_to(page.locator("[data-action=retry] [name=reason]"))
    page.keyboard.type("back up, see a/b\n")
    expect(page.locator("#decisions")).to_contain_text("back up, see a/b")
    eventually(lambda: deployment.shop.refunds(order) == 1, 90)


def test_every_field_has_a_label_and_every_chart_a_description(deployment, visit, hostile_order):
    unlabelled = "[...document.querySelectorAll('input:not([type=hidden]), select, textarea')]"
    unlabelled += ".filter((field) => !field.labels.length && !field.ariaLabel).map((field) => field.name)"
    page = visit("/")
    expect(page.get_by_role("img", name=re.compile(r"Undo attempts: \d+ undone, [1-9]\d* failed"))).to_be_visible()
    for path in [*LISTS, incident_path(deployment, hostile_order)]:
        page.goto(path)
        assert (path, page.evaluate(unlabelled)) == (path, [])


@pytest.mark.parametrize("javascript", [True, False])
@pytest.mark.exhaustive
def test_the_theme_follows_the_system_until_it_is_switched(visit, javascript):
    page = visit("/audit", color_scheme="dark", java_script_enabled=javascript)
    expect(page.locator("body")).to_have_css("background-color", "rgb(14, 15, 19)")
    page.get_by_role("link", name="Use the light theme").click()
    expect(page.locator("body")).to_have_css("background-color", "rgb(247, 247, 249)")
    page.goto("/lanes")
    expect(page.locator("body")).to_have_css("background-color", "rgb(247, 247, 249)")


def test_a_lost_connection_and_an_ended_session_are_shown(visit):
    page = visit("/workflows")
    page.context.set_offline(True)
    expect(page.locator("#disconnected")).to_be_visible()
    page.context.set_offline(False)
    expect(page.locator("#disconnected")).to_be_hidden()

    page.locator("#search").fill("not lost")
    page.context.set_extra_http_headers({})
    expect(page.locator("#signed-out")).to_be_visible()
    expect(page.locator("#search")).to_have_value("not lost")


@pytest.mark.exhaustive
def test_without_kafka_the_last_state_is_shown_with_its_age(deployment, visit, tmp_path):
    (order,) = deployment.stuck_refunds(1)
    with running_console(deployment.env, tmp_path) as url:
        page = visit("/incidents", url=url)
        expect(page.locator("#list")).to_contain_text(order)
        wait_for_update(page)
        expect(page.locator("#kafka-state")).to_have_count(0)
    with socket.socket() as closed:
        closed.bind(("127.0.0.1", 0))
        env = deployment.env | {"AMENDS_KAFKA__BOOTSTRAP_SERVERS": f"127.0.0.1:{closed.getsockname()[1]}"}
        with running_console(env, tmp_path, ready="/livez") as url:
            page = visit(incident_path(deployment, order), url=url)
            expect(page.locator("#kafka-state")).to_contain_text("Kafka is unreachable")
            expect(page.locator("#kafka-state time")).to_have_text(re.compile("ago|just now"))
            expect(page.locator("#heading")).to_contain_text(order)


def test_a_wrong_address_gets_an_error_page(visit):
    page = visit("/runbook")
    for path, status in [
        ("/incidents/nothing", 404),
        ("/workflows/show?id=nothing", 404),
        ("/workflows/show?id=a&run=99999999999999999999999", 400),
        ("/dead-letters/a:b:c", 404),
        ("/bulk/nothing", 404),
        ("/workflows?after=%00", 400),
        ("/workflows?state=TURNED", 400),
        ("/?span=forever", 400),
    ]:
        assert (path, page.goto(path).status) == (path, status)
        expect(page.get_by_role("link", name="Go to the overview"), path).to_be_visible()


@pytest.mark.exhaustive
def test_unfolded_steps_and_typed_text_survive_live_updates(deployment, visit):
    with workflow("long-import", runtime=deployment.runtime):
        for number in range(30):
            tools.charge(deployment.shop.port, f"line-{number}", 25, "EUR")
    detail = {"id": "long-import", "wait": True}
    eventually(lambda: "SUCCEEDED" in deployment.http.get("/api/v1/workflows/status", params=detail).text, 90)
    page = visit(workflow_path("long-import"))
    steps, reason = page.locator("#steps .step"), page.locator("[data-action=undo] [name=reason]")
    expect(page.locator("#steps .folded")).to_contain_text("26 more calls")
    fill_in(page, "undo", reason="half a sentence")
    page.locator("#steps").get_by_role("link", name="Show the last 25").click()
    expect(steps).to_have_count(30)
    steps.first.locator("summary").first.click()
    wait_for_update(page)
    expect(steps).to_have_count(30)
    expect(steps.first.locator("details").first).to_have_attribute("open", "")
    expect(reason).to_have_value("half a sentence")
    assert find_violations(page) == []
