"""The demos that run the console, used as their output says."""

import contextlib
import os
import re
import signal
import subprocess
from collections import Counter

import psycopg
import pytest
import stripe
from playwright.sync_api import expect
from tests.console.browser.user import DEADLINE_MS
from tests.support.kafka_helpers import eventually

from amends.local.story.audit import STRIPE_TOKEN
from amends.local.story.remote import call
from amends.local.supervision.child_process import free_port
from amends.local.supervision.components import AMENDS


@contextlib.contextmanager
def running_demo(directory, *options):
    """Yield a function that waits for a pattern in the demo's output. The demo must exit with 0 after Ctrl-C."""
    log = directory / "demo.log"
    command = [*AMENDS, "demo", "--console", "--embedded", "--console-port", str(free_port()), *options]
    with log.open("w") as output, subprocess.Popen(command, cwd=directory, stdout=output, stderr=output) as demo:

        def search(pattern):
            assert demo.poll() is None, log.read_text()
            return re.search(pattern, log.read_text())

        try:
            yield lambda pattern: eventually(lambda: search(pattern), 240)
        finally:
            print(log.read_text())  # pytest shows it if the test fails
            demo.send_signal(signal.SIGINT)
    assert demo.returncode == 0, log.read_text()


@pytest.mark.exhaustive
def test_one_bulk_retry_from_the_overview_refunds_forty_charges_once_each(browser, tmp_path):
    with running_demo(tmp_path) as printed, browser.new_page() as page:
        page.goto(printed(r"Open (http://\S+) and retry")[1])
        expect(page.locator(".cause")).to_contain_text("3,010.00 EUR")
        assert "charges are refunded" not in (tmp_path / "demo.log").read_text()
        page.get_by_role("button", name="Retry all 40").click()
        page.get_by_label("Reason").fill("the payment service is back")
        page.get_by_role("button", name="Retry 40 undos").click()
        expect(page.locator("#progress")).to_contain_text("40 of 40 done")
        printed("40 of 40 charges are refunded once, and 0 more than once")
    assert re.search(r"charge +12 in effect +40 undone +0 undone more than once", (tmp_path / "demo.log").read_text())


def count_refunds(url):
    """Return how often the payment service has refunded each customer's charge, by the customer's number."""
    service = stripe.StripeClient(STRIPE_TOKEN, base_addresses={"api": url}).v1
    refunds = Counter(each.payment_intent for each in service.refunds.list({"limit": 100}).auto_paging_iter())
    charges = service.payment_intents.list({"limit": 100}).auto_paging_iter()
    return {int(each.metadata["order"].removeprefix("renew-")): refunds[each.id] for each in charges}


def read_subscriptions(url):
    """Return each customer's state, paid months and number of invoices, by the customer's number."""
    query = """select split_part(customer, '-', 2)::int, state, months_paid, count(cents)
        from subscriptions left join invoices using (customer) group by customer"""
    with psycopg.connect(url) as connection:
        return {row[0]: row[1:] for row in connection.execute(query)}


@pytest.mark.exhaustive
def test_a_rewind_takes_back_exactly_the_bad_release_although_the_console_is_killed_halfway(browser, tmp_path):
    good, bad = range(1001, 1401, 2), range(1002, 1401, 2)
    with running_demo(tmp_path, "--scene", "rewind") as printed, browser.new_page() as page:
        page.set_default_timeout(DEADLINE_MS)
        page.goto(printed(r"Open (http://\S+)\n")[1])
        payments, database = printed(r"the payment service is at (\S+), the database at (\S+)").groups()
        page.get_by_label("Release").fill("prompt-v42")
        page.get_by_label("Last hour").check()
        page.get_by_role("button", name="Preview").click()
        expect(page.get_by_role("heading", level=1)).to_have_text("Rewind 200 workflows")
        expect(page.locator("#to-undo")).to_contain_text("600 rows")
        assert not any(count_refunds(payments).values())

        page.get_by_label("Reason").fill("it charged customers who had cancelled")
        page.get_by_role("button", name="Try 5 first").click()
        expect(page.locator("#progress")).to_contain_text("5 of 200 rewound")
        page.get_by_label("Number of workflows to try").fill("95")
        page.get_by_role("button", name="Try more").click()
        expect(page.locator("#progress")).to_contain_text("100 of 200 rewound", timeout=240_000)
        assert sum(count_refunds(payments).values()) == 100

        # The service makes the next refund but withholds its answer, so the console dies with work in flight.
        call("POST", f"{payments}/faults", {"call": "POST /v1/refunds", "fault": "hang_after_effect", "times": 1_000})
        page.get_by_role("button", name="Continue").click()
        expect(page.locator("#heading .badge")).to_have_text("Running")
        page.wait_for_load_state()  # a page whose console dies before it has sent the scripts is never updated
        eventually(lambda: call("GET", f"{payments}/held"), 120)
        os.kill(int(printed(r"started the console \(pid (\d+)\)")[1]), signal.SIGKILL)
        printed("the console was killed")
        assert 100 < sum(count_refunds(payments).values()) < 200
        call("DELETE", f"{payments}/faults")
        call("DELETE", f"{payments}/held")

        expect(page.locator("#heading .badge")).to_have_text("Finished", timeout=240_000)  # without a reload
        expect(page.locator("#progress")).to_contain_text("200 of 200 rewound")
        assert count_refunds(payments) == dict.fromkeys(good, 0) | dict.fromkeys(bad, 1)
        kept, restored = dict.fromkeys(good, ("active", 7, 1)), dict.fromkeys(bad, ("cancelled", 6, 0))
        assert read_subscriptions(database) == kept | restored
    assert "All is well" in (tmp_path / "demo.log").read_text()
