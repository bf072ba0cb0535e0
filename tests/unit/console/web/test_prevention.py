"""An incident shows its call's error, and the advice that `amends check` gives beforehand."""

import contextlib
import html
import re
from types import SimpleNamespace
from typing import Annotated

import httpx
import pytest
from tests.support.remote_services import http_remote, reply
from tests.support.sandbox_console import read_into_console, read_page

from amends.console.client.incident_values import read_values
from amends.kafka.records import Record
from amends.schemas.serialization.codec import encode
from amends.schemas.topics import Topics
from amends.testing import Sandbox
from amends.tools import HttpRefusal, NotUndone, Secret, Step, compensable, irreversible

pytestmark = pytest.mark.usefixtures("no_public_certificates")


def roll_back(*calls):
    """Return the page and the command's values for each kind of incident that the calls leave."""
    with Sandbox() as sandbox:
        with sandbox.failing_workflow():
            for call in calls:
                with contextlib.suppress(Exception):
                    call()
        with read_into_console(sandbox) as store:
            for offset, each in enumerate(sandbox.incidents()):
                store.ingest([Record(Topics().incidents, 0, offset, sandbox.now_ms, b"", encode(each))])
            backend = SimpleNamespace(ledger_entries=lambda id, _: store.ledger_entries(id))
            return {
                each.kind: (
                    html.unescape(read_page(store, f"/incidents/{each.incident_id}")),
                    read_values(backend, each),
                )
                for each in sandbox.incidents()
            }


def find_advice(page):
    card = re.search(r'id="prevention".*?</section>', page, re.DOTALL)
    return re.sub("<[^>]+>", "", card[0]) if card else ""


def declare_booking(url, **options):
    book = compensable("hotel.book", **options)(lambda: httpx.post(url).raise_for_status().json())
    book.undo(arguments={"id": "output.id"})(lambda id: None)
    return book


def test_a_429_shows_its_error_and_the_line_that_avoids_the_incident():
    with http_remote() as remote:
        remote.answers(reply(429))
        book = declare_booking(remote.url)
        page, values = roll_back(book)["unknown"]
        assert roll_back(declare_booking(remote.url, refused_by=(HttpRefusal,))) == {}
    assert "429" in re.search(r'id="call-error".*?</dd>', page, re.DOTALL)[0]
    assert "429" in values.call.error
    assert "refused_by=(HttpRefusal,)" in find_advice(page)
    assert values.prevention == (book.tool.problems()[-1],)


def test_a_line_that_the_contract_has_is_not_proposed():
    with http_remote() as remote:
        remote.answers(reply(503))
        page, _ = roll_back(declare_booking(remote.url, refused_by=(HttpRefusal,)))["unknown"]
    assert "probe" in find_advice(page)
    assert "HttpRefusal" not in find_advice(page)


def test_an_email_that_failed_gets_the_same_line():
    with http_remote() as remote:
        remote.answers(reply(429))
        [(page, _)] = roll_back(irreversible("mail.send")(lambda: httpx.post(remote.url).raise_for_status())).values()
    assert "refused_by=(HttpRefusal,)" in find_advice(page)


def test_a_withheld_undo_names_the_tool_that_holds_it_back():
    save = compensable("files.save")(lambda: None)
    save.undo(deletes_data=True)(lambda: None)
    page, _ = roll_back(save, irreversible("mail.send")(lambda: None))["undo_withheld"]
    assert re.search("mail.send .* destroys_data=False", find_advice(page))
    assert list(roll_back(save, irreversible("mail.send", destroys_data=False)(lambda: None))) == ["irreversible"]


@pytest.mark.parametrize(("undo", "is_avoidable"), [(lambda: 1 / 0, True), (lambda: NotUndone("no", False), False)])
def test_a_failed_undo_gets_advice_only_if_its_outcome_is_unknown(undo, is_avoidable):
    charge = compensable("pay.charge")(lambda: None)
    charge.undo()(undo)
    page, _ = roll_back(charge)["undo_failed"]
    assert ('idempotency="natural"' in find_advice(page)) == is_avoidable


def test_an_undo_that_follows_the_advice_needs_no_operator():
    failures = [TimeoutError()]
    charge = compensable("pay.charge")(lambda: None)

    @charge.undo(idempotency="natural", commutes=True)
    def refund() -> None:
        if failures:
            raise failures.pop()

    assert (roll_back(charge), failures, charge.tool.problems()) == ({}, [], [])


def test_the_error_has_no_secret():
    @compensable("users.add")
    def add_user(password: Annotated[str, Secret]) -> dict:
        raise RuntimeError(f"cannot set {password}")

    add_user.undo(arguments={"id": "output.id"})(lambda id: None)
    page, values = roll_back(lambda: add_user("hunter2-hunter2"))["unknown"]
    assert "cannot set" in page
    assert "hunter2" not in page + values.call.error


def test_an_email_that_follows_the_advice_gets_no_more_of_it():
    page, _ = roll_back(irreversible("mail.send")(lambda: None))["irreversible"]
    assert 'idempotency="natural", commutes=True and a lane' in find_advice(page)
    send = compensable("mail.send")(lambda: 1 / 0)
    send.undo(lane="hotel", idempotency="natural", commutes=True)(lambda: None)
    assert (roll_back(send), send.tool.problems()) == ({}, [])


def cancel_step(step: Step) -> None: ...


@pytest.mark.parametrize(("arguments", "undo"), [({"id": "output.id"}, lambda id: None), ({}, cancel_step)])
def test_a_natural_undo_that_needs_the_lost_output_still_gets_advice(arguments, undo):
    book = compensable("hotel.book")(lambda: 1 / 0)
    book.undo(arguments=arguments, idempotency="natural", commutes=True)(undo)
    assert "Give it a probe" in find_advice(roll_back(book)["unknown"][0])


def test_an_unknown_outcome_shows_the_last_error_of_its_probe():
    book = compensable("hotel.book")(lambda: 1 / 0)
    book.undo(arguments={"id": "output.id"})(lambda id: None)
    book.probe(attempts=1)(lambda: {}["bookings"])
    page, values = roll_back(book)["unknown"]
    assert "bookings" in re.search(r'id="probe-error".*?</dd>', page, re.DOTALL)[0]
    assert ("ZeroDivisionError" in values.call.error, "KeyError" in values.call.probe_error) == (True, True)
