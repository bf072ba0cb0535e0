"""The lists with eight currencies in Chromium: orders, periods, selections and downloads. Also runs axe-core."""

from __future__ import annotations

import csv
import io
from pathlib import Path

import pytest
from playwright.sync_api import expect
from tests.console import shop
from tests.console.browser.axe import find_violations
from tests.console.browser.user import PHONE, incident_path, login_headers, overflow, wait_for_update, workflow_path
from tests.support.kafka_helpers import eventually

AMOUNTS = {"CHF": 300, "USD": 2_400_000, "KWD": 1.25, "JPY": 50_000, "GBP": 70, "SEK": 9, "INR": 8, "EUR": 100}
FORMULA = "=SUM(1;2) Zoë"
MAIN_PAGES = ["/", "/workflows", "/incidents", "/approvals", "/dead-letters", "/lanes", "/audit", "/runbook"]
MAIN_PAGES += ["/reports", "/rewinds", "/rewinds/new"]


@pytest.fixture(scope="module", autouse=True)
def orders(deployment):
    """Leave refunds stuck in eight currencies, which are safe to retry, and two of another tool, which are not."""
    deployment.http.headers.update(login_headers("fixture", "viewer"))
    deployment.shop.fail_refunds(shop.DROP)
    options = {"fail": True, "tool": shop.keyed_charge, "tenant": "acme"}
    ids = [deployment.order(f"in-{code}", amount=amount, currency=code, **options) for code, amount in AMOUNTS.items()]
    ids += [deployment.order(name, amount=amount, **options) for name, amount in ((FORMULA, 9), ("in-EUR-2", 20))]
    ids += [deployment.order(f"unsafe-{number}", fail=True) for number in (1, 2)]
    deployment.wait_for_incidents(ids)
    eventually(lambda: deployment.http.get("/api/v1/dead-letters?wait=true").json()["total"] == len(ids), 90)


def read_csv(data: bytes) -> list[dict[str, str]]:
    return list(csv.DictReader(io.StringIO(data.decode("utf-8-sig"))))


def test_axe_finds_nothing_on_the_main_pages(deployment, visit):
    approval = incident_path(deployment, deployment.request_approval())
    page = visit("/dead-letters")
    letter = page.get_by_role("link", name="Undo of").first.get_attribute("href")
    page.get_by_role("checkbox").last.check()
    page.get_by_text("Period and order").click()
    found = find_violations(page)
    page.get_by_role("button", name="Redrive…").click()
    expect(page.locator("#figures")).to_be_visible()
    found += find_violations(page)
    for path in [*MAIN_PAGES, letter, approval, incident_path(deployment, "unsafe-1"), workflow_path("in-USD"), "/x"]:
        page.goto(path)
        found += find_violations(page)
    assert not found, "\n".join(found)


def test_the_overview_enlarges_no_currency_and_offers_only_a_retry_that_is_safe(visit):
    page = visit("/")
    amounts = page.locator("#figures .amount")
    expect(amounts).to_have_count(8)
    expect(page.locator("#figures")).to_contain_text("1.250 KWD")
    assert len(set(amounts.evaluate_all("(all) => all.map((each) => getComputedStyle(each).fontSize)"))) == 1
    expect(page.locator(".cause", has_text="keyed_charge").locator(".primary")).to_contain_text("Retry all")
    expect(page.locator(".cause", has_text="payments.charge").locator(".button")).to_have_text("Review")
    page.set_viewport_size(PHONE)
    assert overflow(page) == 0


@pytest.mark.exhaustive
def test_a_download_has_the_filter_and_the_order_of_its_page(deployment, visit):
    page = visit("/incidents?tenant=acme")
    page.get_by_role("link", name="At stake").click()
    expect(page.locator("th[aria-sort=descending]")).to_have_text("At stake in EUR")
    page.get_by_text("Period and order").click()
    page.get_by_label("Opened from (UTC)").fill("2020-01-01T00:00")
    page.get_by_role("button", name="Apply").click()
    page.wait_for_url(lambda url: "since=2020-01-01" in url)  # the page before it has the same rows
    expect(page.locator("tbody .amount").first).to_have_text("100.00 EUR")
    with page.expect_download() as download:
        page.get_by_role("link", name="Download CSV").click()
    data = Path(download.value.path()).read_bytes()
    rows = [(row["workflow_id"], row["amount_EUR"]) for row in read_csv(data)]
    assert (rows[:3], len(rows)) == ([("in-EUR", "100"), ("in-EUR-2", "20"), (f"'{FORMULA}", "9")], 10)
    query = {"tenant": "acme", "sort": "-amount:EUR", "needs_attention": True}
    assert deployment.http.get("/api/v1/incidents.csv", params=query).content == data

    page.get_by_label("Opened before (UTC)").fill("2020-01-02T00:00")
    page.get_by_role("button", name="Apply").click()
    expect(page.locator("#list")).to_contain_text("No open incidents match")


@pytest.mark.parametrize("name", ["workflows", "incidents", "approvals", "dead-letters"])
def test_each_list_of_the_api_has_a_file_and_rejects_a_wrong_order_or_period(deployment, name):
    http, until = deployment.http, "started_until_ms" if name == "workflows" else "until_ms"
    query = {"sort": "workflow", "tool": "payments.charge", "wait": True}
    names = [row["workflow_id"] for row in read_csv(http.get(f"/api/v1/{name}.csv", params=query).content)]
    assert names == ([] if name == "approvals" else ["unsafe-1", "unsafe-2"])
    assert http.get(f"/api/v1/{name}", params={until: 1}).json()["items"] == []
    assert read_csv(http.get(f"/{name}.csv", params={"until": "2020-01-01"}).content) == []
    wrong = [f"/api/v1/{name}?sort=amount", f"/{name}?sort=size", f"/{name}.csv?since=yesterday"]
    assert [http.get(path).status_code for path in wrong] == [422, 400, 400]


@pytest.mark.exhaustive
def test_a_selection_survives_updates_and_only_its_rows_are_acted_on(deployment, visit):
    chosen, other = deployment.stuck_refunds(2, tool=shop.keyed_charge)
    page = visit("/incidents")
    page.get_by_label(f"Select the incident of {chosen}").check()
    (later,) = deployment.stuck_refunds(1, tool=shop.keyed_charge)
    wait_for_update(page)
    expect(page.locator(".selection h2")).to_have_text("1 row selected")
    deployment.shop.recover()
    page.get_by_role("button", name="Retry…").click()
    page.get_by_label("Reason").fill("the service is back")
    page.get_by_role("button", name="Retry 1 undo").click()
    eventually(lambda: deployment.shop.refunds(chosen) == 1, 90)

    page.goto("/dead-letters")
    page.get_by_label("Select all rows").check()
    expect(page.get_by_label("Select the dead letter of in-USD")).to_be_checked()
    page.get_by_role("button", name="Clear the selection").click()
    page.get_by_label(f"Select the dead letter of {other}").check()
    page.get_by_role("button", name="Redrive…").click()
    page.get_by_label("Reason").fill("the service is back")
    page.get_by_role("button", name="Redrive 1 undo").click()
    eventually(lambda: deployment.shop.refunds(other) == 1, 90)
    assert deployment.shop.refund_requests(later) == 1


@pytest.mark.exhaustive
def test_selected_workflows_go_to_the_preview_of_a_rewind(deployment, visit):
    chosen, other = (deployment.order(tool=shop.keyed_charge) for _ in range(2))
    page = visit("/workflows?state=succeeded")
    expect(page.get_by_label(f"Select {other}")).to_be_visible()
    page.get_by_label(f"Select {chosen}").check()
    page.get_by_role("button", name="Preview a rewind").click()
    expect(page.locator("#members tbody tr")).to_contain_text([chosen])
    expect(page.locator("#members tbody tr")).to_have_count(1)


def test_a_button_for_a_selection_or_a_period_never_reaches_the_whole_list(visit):
    page = visit("/dead-letters?since=2020-01-01T00:00", java_script_enabled=False)
    token = page.locator("[name=csrf_token]").first.get_attribute("value")
    assert page.request.post("/bulk?selected=1&action=retry", form={"csrf_token": token}).status == 400
    for action in ("retry", "redrive"):
        preview = page.request.post(f"/bulk?action={action}&until=2020-01-01", form={"csrf_token": token})
        assert "Nothing matches the filter" in preview.text()
    page.get_by_role("button", name="Redrive…").click()
    expect(page.locator("#included")).to_contain_text("in-USD")
