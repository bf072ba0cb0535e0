"""Uses `examples/chat_service` in a browser as its README says, and judges it by the airline's database."""

import os
import re
import signal
import sqlite3
import subprocess
import sys
from contextlib import closing
from pathlib import Path

import httpx
import pytest
from playwright.sync_api import expect
from tests.support.browser import open_page
from tests.support.processes import left_running, new_mark

RUN = Path(__file__).parents[2] / "examples" / "chat_service" / "run.py"


@pytest.fixture
def service(kafka, redis_url):
    """The example's URL and database. Ctrl-C must end all of its processes."""
    mark = new_mark()
    command = [sys.executable, RUN, "--kafka", kafka.bootstrap_servers, "--redis", redis_url]
    # A shell's background job ignores SIGINT, which a child inherits unless its parent has a handler.
    previous = signal.signal(signal.SIGINT, signal.default_int_handler)
    with subprocess.Popen(command, env={**os.environ, **mark}, stdout=subprocess.PIPE, text=True) as process:
        signal.signal(signal.SIGINT, previous)
        try:
            printed = "".join(process.stdout.readline() for _ in range(3))
            found = re.search(r"database is (?P<file>.+)\nOpen (?P<url>\S+)", printed)
            assert found, printed
            with closing(sqlite3.connect(found["file"])) as database:
                yield found["url"], database
            process.send_signal(signal.SIGINT)
            assert process.wait(60) == 0
        finally:
            process.kill()
    assert left_running(mark) == []


@pytest.fixture
def page():
    with open_page() as page:
        yield page


def button(place, name):
    return place.get_by_role("button", name=name, exact=True)


def say(page, text):
    page.get_by_placeholder("Write a message").fill(text)
    button(page, "Send").click()


def edit(turn, text):
    button(turn, "Edit").click()
    turn.get_by_label("Edited message").fill(text)
    button(turn, "Save").click()


def test_a_customer_undoes_and_edits_turns_until_a_colleague_changes_the_record(page, service):
    url, database = service
    turns = page.get_by_role("article")
    composer = page.get_by_placeholder("Write a message")

    def expect_trip(seat, *extras):
        expect(button(page, "Send")).to_be_enabled()
        rows = database.execute("SELECT seat FROM seats UNION ALL SELECT extra FROM extras")
        assert [value for (value,) in rows] == [seat, *extras], page.inner_text("main")
        expect(page.locator("dd")).to_have_text([seat, ", ".join(extras) or "none"])

    page.goto(url)
    say(page, "Seat 7C, a hotel and a car, <b>please</b>")
    button(page, "Approve").click()
    expect_trip("7C", "hotel")
    expect(page.locator(":focus")).to_be_visible()
    page.reload()
    button(page, "Decline").click()
    expect_trip("7C", "hotel")
    expect(turns.first).to_contain_text("<b>please</b>")
    expect(turns.first).to_contain_text("Done: the change to seat 7C, your hotel.")

    # Neither a double click nor a repeated request reaches the first hotel, and no other customer can undo it.
    say(page, "9F and another hotel")
    button(page, "Approve").click()
    expect_trip("9F", "hotel", "hotel")
    expect(button(turns.first, "Undo")).to_be_hidden()
    expect(turns.first).to_contain_text("A later request has made changes too.")
    button(turns.last, "Undo").dblclick()
    expect(turns.last).to_contain_text("Undone: the change to seat 9F, your hotel.")
    expect(button(turns.first, "Undo")).to_be_visible()
    assert page.request.post(f"{url}/amends/undo", data={"message": turns.last.get_attribute("id")}).ok
    first = turns.first.get_attribute("id")
    with httpx.Client(base_url=url, cookies={"customer": "bob"}, timeout=60, trust_env=False) as bob:
        assert "not found" in bob.post("/amends/undo", json={"message": first}).text
        assert "not found" in bob.post("/chat", json={"id": "1", "text": "3A", "replaces": first}).text
    expect_trip("7C", "hotel")

    button(page, "4D, then an outage").click()
    expect_trip("4D", "hotel")
    expect(turns.last).to_contain_text("This request was interrupted. Done: the change to seat 4D.")
    button(page, "Undo that").click()
    expect_trip("7C", "hotel")
    expect(turns.nth(2)).to_contain_text("Undone: the change to seat 4D.")

    say(page, "Seat 5E, or rather 1A")
    expect_trip("5E", "hotel")
    expect(turns.last).to_contain_text("The change to seat 1A was not done.")

    button(page, "6B, slowly").click()
    while database.execute("SELECT seat FROM seats").fetchone() != ("6B",):
        expect(button(page, "Stop")).to_be_visible()
    button(page, "Stop").click()
    expect(button(page, "Retry")).to_be_visible()
    page.reload()
    expect(turns.last.get_by_role("status")).to_have_text("This request was interrupted. Done: the change to seat 6B.")
    button(page, "Retry").click()
    expect(turns.last).to_contain_text("All done!")
    expect(turns.last.get_by_role("status")).to_have_text("Done: the change to seat 6B.")
    expect_trip("6B", "hotel")

    edit(turns.first, "Seat 3A")
    expect_trip("3A")
    expect(composer).to_be_focused()
    page.reload()
    expect(page.locator(".text")).to_have_text(["Seat 3A"])

    # The database is locked, so Stop arrives inside the tool, which books the hotel afterwards.
    say(page, "A hotel")
    expect(button(page, "Approve")).to_be_enabled()
    database.execute("BEGIN IMMEDIATE")
    button(page, "Approve").click()
    while page.request.get(f"{url}/chat").json()["waiting"]:
        expect(button(page, "Stop")).to_be_visible()
    button(page, "Stop").click()
    expect_trip("3A")
    expect(button(page, "Approve")).to_be_hidden()
    database.rollback()
    button(page, "Retry").click()
    expect(turns.last).to_contain_text("All done!")
    expect(turns.last.get_by_role("status")).to_have_text("Done: your hotel.")
    expect_trip("3A", "hotel")

    button(turns.first, "Undo").click()
    expect(turns.first).to_contain_text("Undone: the change to seat 3A.")
    expect_trip("unassigned", "hotel")
    say(page, "Seat 8D")
    expect_trip("8D", "hotel")
    with database:
        database.execute("UPDATE seats SET seat = '2C'")
    expect_trip("2C", "hotel")
    button(page, "Let a colleague move you to 2B").click()
    expect_trip("2B", "hotel")
    button(turns.nth(1), "Undo").click()
    expect(turns.nth(1)).to_contain_text("Undone: your hotel.")
    expect_trip("2B")

    refusal = "Not undone, because it has been changed or used since: the change to seat 8D."
    button(turns.last, "Undo").click()
    expect(turns.last.get_by_role("status")).to_have_text(refusal)
    page.reload()
    expect(turns.last.get_by_role("status")).to_have_text(refusal)
    edit(turns.last, "Seat 9A")
    expect(page.get_by_role("alert")).to_contain_text(refusal)
    expect(turns.last.get_by_label("Edited message")).to_have_value("Seat 9A")
    button(turns.last, "Cancel").click()
    expect_trip("2B")

    page.route("**/chat", lambda route: route.abort(), times=1)
    say(page, "Seat 1A")
    expect(page.get_by_role("alert")).to_have_text("The service has failed. Please try again.")
    button(page, "Send").click()
    expect(turns.last).to_contain_text("The change to seat 1A was not done")
    expect(composer).to_be_empty()
    edit(turns.last, "Hello")
    expect(page.locator(".text")).to_have_text(["Seat 3A", "A hotel", "Seat 8D", "Hello"])
