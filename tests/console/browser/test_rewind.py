"""A rewind's pages, judged by the payment service's own counts."""

import codecs
import uuid

import pytest
from playwright.sync_api import expect
from tests.console import shop as tools
from tests.console.browser.axe import find_violations
from tests.console.browser.user import PHONE, overflow, press

from amends.producers import workflow


def new_agent():
    return f"agent-{uuid.uuid4().hex[:8]}"


def preview(page, agent):
    page.get_by_label("Agent", exact=True).fill(agent)
    page.get_by_label("Last hour").check()
    page.get_by_role("button", name="Preview").click()


def start(page, button):
    page.get_by_label("reason").fill("a bad prompt")
    page.get_by_role("button", name=button).click()


def refunds(deployment, ids):
    return [deployment.shop.refunds(each) for each in ids]


def test_a_workflow_that_is_left_out_stays_and_a_preview_from_before_starts_nothing(deployment, visit):
    agent = new_agent()
    ids = [deployment.order(f"<b>{agent}/{number}&?#", agent=agent) for number in range(3)]
    page = visit("/rewinds/new", viewport=PHONE)
    preview(page, agent)
    expect(page.locator("#figures")).to_contain_text("75.00 EUR")
    stale = visit(page.url, user="sam")

    for each in ids[:2]:
        page.get_by_role("button", name=f"Leave out {each}").click()
    page.get_by_role("button", name=f"Put back {ids[0]}").click()
    expect(page.locator("#figures")).to_contain_text("50.00 EUR")
    assert overflow(page) == 0
    start(stale, "Rewind 3 workflows")
    expect(stale.locator("#result")).to_contain_text("This did not work")
    expect(stale.locator("#start")).to_contain_text("Nothing is undone yet")

    start(page, "Rewind 2 workflows")
    expect(page.locator("#heading")).to_contain_text("Finished")
    assert refunds(deployment, ids) == [1, 0, 1]
    assert overflow(page) == 0
    with page.expect_download() as download:
        page.get_by_role("link", name="Download the report").click()
    assert all(each in download.value.path().read_text() for each in ids)


@pytest.mark.exhaustive
def test_a_large_amount_waits_for_a_second_operator_and_children_go_with_their_parent(deployment, visit):
    agent = new_agent()
    with workflow(f"{agent}-parent", agent=agent, runtime=deployment.runtime):
        ids = [deployment.order(agent=agent, amount=30_000) for _ in range(2)]
    first = visit("/rewinds/new", user="fay")
    preview(first, agent)
    expect(first.locator("#figures")).to_contain_text("With 2 child workflows")
    expect(first.locator("#figures")).to_contain_text("60,000.00 EUR")
    start(first, "Rewind 1 workflow")
    expect(first.locator("#start")).to_contain_text("another operator")
    expect(first.get_by_role("button", name="Confirm and start")).to_have_count(0)
    expect(visit(first.url, user="val", role="viewer").get_by_role("button", name="Confirm and start")).to_be_disabled()
    assert refunds(deployment, ids) == [0, 0]

    second = visit(first.url, user="sam")
    assert find_violations(second) == []
    second.get_by_role("button", name="Confirm and start").click()
    expect(first.locator("#heading")).to_contain_text("Finished")
    expect(first.locator("#details")).to_contain_text("sam")
    assert refunds(deployment, ids) == [1, 1]


@pytest.mark.exhaustive
def test_a_rejected_rewind_undoes_nothing_and_does_not_claim_that_nothing_remains(deployment, visit):
    order = deployment.order(agent=(agent := new_agent()), amount=30_000)
    page = visit(f"/workflows?q={agent}", user="gil")
    page.get_by_label(f"Select {order}").check()
    page.get_by_role("button", name="Preview a rewind").click()
    start(page, "Rewind 1 workflow")
    visit(page.url, user="sam").get_by_role("button", name="Reject").click()
    expect(page.locator("#cancelled")).to_contain_text("sam cancelled this rewind")
    expect(page.locator("#figures")).to_contain_text("30,000.00 EUR")
    assert refunds(deployment, [order]) == [0]


def test_a_spreadsheets_file_is_read_its_unknown_ids_are_listed_and_a_stopped_trial_leaves_the_rest(deployment, visit):
    ids = [deployment.order() for _ in range(8)]
    rows = ["workflow_id\tnote", *(f"{each}\t{'long ' * 5_000}" for each in [*ids[:7], "no-such-order"])]
    page = visit("/rewinds/new", user="una")

    def upload(name, content):
        page.get_by_label("File of ids").set_input_files({"name": name, "mimeType": "text/plain", "buffer": content})
        page.get_by_role("button", name="Preview").click()

    page.get_by_label("Any time").check()
    upload("ids.xlsx", b"PK\x03\x04")
    expect(page.locator("#result")).to_contain_text("save the sheet with the ids as CSV")
    expect(page.get_by_label("File of ids")).to_have_attribute("required", "")
    upload("ids.txt", codecs.BOM_UTF16_LE + "\r\n".join(rows).encode("utf-16-le"))  # above the usual size limit
    expect(page.locator("#skipped-unknown-id")).to_contain_text("no-such-order")
    assert find_violations(page) == []

    start(page, "Try 5 first")
    expect(page.locator("#progress")).to_contain_text("5 of 7 rewound")
    expect(page.locator("#heading")).to_contain_text("Paused")
    assert find_violations(page) == []
    expect(page.get_by_role("button", name="Stop")).to_be_hidden()
    page.locator("#stop summary").click()
    expect(page.locator("#stop")).to_contain_text("cannot be continued")
    page.get_by_role("button", name="Stop permanently").click()
    expect(page.locator("#members")).to_contain_text("Not rewound 2")
    expect(page.locator("#figures .stat").last).to_contain_text("50.00 EUR")
    assert sorted(refunds(deployment, ids[:7])) == [0, 0, 1, 1, 1, 1, 1]
    assert refunds(deployment, ids[7:]) == [0]


def test_a_selection_without_a_period_or_without_a_match_says_so(visit):
    page = visit("/rewinds/new?agent=nobody")
    page.get_by_label("Any time").check()
    page.get_by_role("button", name="Preview").click()
    expect(page.locator("#result")).to_contain_text("needs a period or a list of ids")
    page.get_by_label("Between two times").check()
    page.get_by_label("From (UTC)").fill("2026-01-02T10:00")
    page.get_by_label("Before (UTC)").fill("2026-01-01T10:00")
    page.get_by_role("button", name="Preview").click()
    expect(page.locator("#result")).to_contain_text("must end after it starts")
    page.get_by_label("Before (UTC)").fill("")
    page.get_by_role("button", name="Preview").click()
    expect(page.locator("#heading")).to_contain_text("Agent nobody · started from 2026-01-02 10:00 UTC")
    expect(page.locator("#nothing")).to_be_visible()


@pytest.mark.exhaustive
def test_a_refund_that_fails_is_shown_and_the_rewind_finishes_after_its_retry(deployment, visit):
    agent = new_agent()
    order = deployment.order(agent=agent, tool=tools.keyed_charge)
    deployment.shop.fail_refunds()
    page = visit("/rewinds/new")
    preview(page, agent)
    start(page, "Rewind 1 workflow")
    expect(page.locator("#stuck")).to_contain_text(order)
    assert find_violations(page) == []
    deployment.shop.recover()
    press(visit(page.get_by_role("link", name="Review").get_attribute("href")), "retry")
    expect(page.locator("#heading")).to_contain_text("Finished")
    expect(page.locator("#updates")).to_have_count(0)  # the page has stopped polling
    assert refunds(deployment, [order]) == [1]


@pytest.mark.exhaustive
def test_after_pause_no_further_rollback_begins_until_the_rewind_is_continued(deployment, visit, tmp_path):
    agent, customer = new_agent(), tmp_path / "customer.json"
    customer.write_text("{}")
    ids = [f"{agent}-older", f"{agent}-newer"]
    for each in ids:
        with workflow(each, agent=agent, runtime=deployment.runtime):
            tools.update(str(customer), {"plan": each})
            tools.keyed_charge(deployment.shop.port, each, 25, "EUR")
    deployment.shop.fail_refunds()  # the older workflow waits, so the rewind cannot end before the click
    page = visit("/rewinds/new", user="pia")
    preview(page, agent)
    start(page, "Rewind 2 workflows")
    expect(page.locator("#stuck")).to_contain_text(ids[1])
    page.get_by_role("button", name="Pause").click()
    expect(page.locator("#details")).to_contain_text("Paused by")

    deployment.shop.recover()
    press(visit(page.get_by_role("link", name="Review").get_attribute("href")), "retry")
    expect(page.locator("#progress")).to_contain_text("1 of 2 rewound")
    expect(page.locator("#progress")).not_to_contain_text("You can leave this page")  # nothing is in progress
    expect(page.locator("#heading")).to_contain_text("Paused")
    assert refunds(deployment, ids) == [0, 1]

    page.get_by_role("button", name="Continue to the end").click()
    expect(page.locator("#heading")).to_contain_text("Finished")
    assert (refunds(deployment, ids), customer.read_text()) == ([1, 1], "{}")


def test_a_bulk_rollback_shows_its_calls_and_its_limits(deployment, visit, tmp_path):
    agent, customer = new_agent(), tmp_path / "customer.json"
    customer.write_text("{}")
    deployment.order(agent=agent)
    page = visit("/workflows")
    with workflow(f"{agent}-running", agent=agent, runtime=deployment.runtime):
        tools.update(str(customer), {"plan": "plus"})
        with workflow(f"{agent}-newer", agent=agent, detached=True, runtime=deployment.runtime):
            tools.update(str(customer), {"plan": "pro"})
        page.get_by_text("Roll back an agent's workflows").click()
        page.locator("#contain").get_by_label("Agent").fill(agent)
        page.get_by_role("button", name="Preview the rollback").click()
        expect(page.locator("#reach")).to_contain_text(f"{agent}-running")
    expect(page.locator("#to-undo tr", has_text="payments.charge")).to_contain_text("25.00 EUR")
    expect(page.get_by_role("button", name="Roll back 3 workflows")).to_be_enabled()
    assert find_violations(page) == []
    page.get_by_role("link", name="Preview a rewind instead").click()
    expect(page.get_by_label("Agent", exact=True)).to_have_value(agent)


def test_the_report_repeats_the_previews_warning_about_undos_that_do_not_compare(deployment, visit, tmp_path):
    agent, note = new_agent(), tmp_path / "note.json"
    note.write_text("1")
    with workflow(f"{agent}-1", agent=agent, runtime=deployment.runtime):
        tools.overwrite(str(note), 2)
    page = visit("/rewinds/new", user="wes")
    preview(page, agent)
    start(page, "Rewind 1 workflow")
    expect(page.locator("#heading")).to_contain_text("Finished")
    expect(page.locator("#unseen")).to_contain_text("The undos of crm.overwrite restore an earlier value without")
    assert note.read_text() == "1"
