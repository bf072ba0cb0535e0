"""Runs the examples of the README and the guides, and judges them by the services that they call."""

from __future__ import annotations

import json
import re
import sys
from contextlib import ExitStack
from types import ModuleType, SimpleNamespace
from unittest.mock import patch

import httpx
import pytest
from celery import Celery
from celery.signals import task_retry
from tests.architecture.source_roots import ROOT
from tests.docs.reader import Reader
from tests.docs.rehearsals import as_job
from tests.services.catalog.servers import Front

from amends.integrations import answering
from amends.integrations.tool_loop import protect
from amends.producers import undo, workflow
from amends.testing import Sandbox, rehearse
from amends.tools import reversible


@pytest.fixture
def load(monkeypatch):
    """A function that imports the one Python block of a page that contains a phrase, and gives it `names`."""

    def load_block(page, phrase, **names):
        blocks = re.findall(r"^```python[ \w]*\n(.*?)^```$", (ROOT / page).read_text("utf-8"), re.DOTALL | re.M)
        (block,) = [each for each in blocks if phrase in each]
        module = ModuleType("manual_example")
        vars(module).update(names)
        monkeypatch.setitem(sys.modules, module.__name__, module)
        exec(compile(block, page, "exec"), vars(module))
        return module

    return load_block


class Hotel:
    """A booking service in which another guest already has room 1."""

    def __init__(self):
        self.bookings = [{"id": "0", "room": "1", "reference": "another guest", "state": "booked"}]
        self.cancellations = []

    def answer(self, request):
        match request.method, request.url.path.split("/")[2:]:
            case "POST", []:
                wanted = json.loads(request.content)
                if any(each["room"] == wanted["room"] and each["state"] == "booked" for each in self.bookings):
                    return httpx.Response(422, json={"error": "the room is taken"})
                self.bookings.append({**wanted, "id": str(len(self.bookings)), "state": "booked"})
                return httpx.Response(201, json=self.bookings[-1])
            case "POST", [booking, "cancel"]:
                self.cancellations.append(booking)
                self.bookings[int(booking)]["state"] = "cancelled"
                return httpx.Response(204)
            case "GET", []:
                reference = request.url.params["reference"]
                return httpx.Response(200, json=[each for each in self.bookings if each["reference"] == reference])
            case "GET", [booking]:
                return httpx.Response(200, json=self.bookings[int(booking)])
        return httpx.Response(404)


@pytest.fixture
def hotel():
    return Hotel()


@pytest.fixture
def book(load, hotel):
    example = load("docs/guide/tools.md", "def was_booked")
    example.hotel.close()
    with httpx.Client(base_url=example.hotel.base_url, transport=httpx.MockTransport(hotel.answer)) as example.hotel:
        yield example.book


def test_a_booking_is_cancelled_once_although_both_answers_are_lost(book, hotel, amends_sandbox):
    amends_sandbox.lose_answer("hotel.book")
    amends_sandbox.lose_undo_answer("hotel.book")
    with amends_sandbox.failing_workflow(), pytest.raises(TimeoutError):
        book("2")
    assert hotel.cancellations == ["1"]
    assert not amends_sandbox.incidents()


def test_a_refused_booking_leaves_the_other_guests_room(book, hotel, amends_sandbox):
    with amends_sandbox.failing_workflow(), pytest.raises(httpx.HTTPStatusError):
        book("1")
    assert hotel.cancellations == []
    assert not amends_sandbox.incidents()


def test_an_email_needs_no_operator(load, book, hotel, amends_sandbox):
    mail = load("docs/guide/tools.md", "def leave_email")
    with amends_sandbox.failing_workflow():
        book("2")
        mail.send_email("guest@example.com")
    assert hotel.cancellations == ["1"]
    assert not amends_sandbox.incidents()


@pytest.mark.parametrize(
    ("before", "colleagues_edit", "after", "incidents"),
    [("Rome", {}, "Rome", []), (None, {}, None, []), ("Rome", {7: "Oslo"}, "Oslo", ["changed_since"])],
)
def test_a_city_is_restored_unless_it_has_changed(load, amends_sandbox, before, colleagues_edit, after, incidents):
    cities = {7: before}
    example = load("docs/guide/tools.md", "def move_back")
    example.crm = SimpleNamespace(get_city=cities.get, set_city=cities.__setitem__)
    with amends_sandbox.failing_workflow():
        example.move(7, "Paris")
        assert cities == {7: "Paris"}
        cities.update(colleagues_edit)
    assert cities == {7: after}
    assert [each.kind for each in amends_sandbox.incidents()] == incidents


def test_the_example_of_a_test_passes_on_the_readmes_module(load, amends_sandbox, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    example = load("docs/guide/testing.md", "def test_a_booking_is_cancelled")
    example.hotel = load("README.md", "def cancel")
    example.test_a_booking_is_cancelled(amends_sandbox)
    assert not list(tmp_path.glob("*.booking"))


def test_the_first_contract_passes_a_rehearsal(load, hotel):
    def answer(request):
        response = hotel.answer(httpx.Request(request.method, request.target, content=request.data))
        return response.status_code, response.json() if response.content else None

    example = load("docs/guide/tools.md", "def was_booked")
    example.hotel.close()
    with Front(answer) as front, httpx.Client(base_url=front.url, trust_env=False) as example.hotel:
        rehearse(
            as_job(example.book, "2"),
            world=lambda: [each for each in hotel.bookings if each["state"] == "booked"],
            reset=hotel.__init__,
            edit=lambda: hotel.bookings[-1].update(room="3"),
        )


def test_the_dry_check_sees_a_changed_room(book, hotel, amends_sandbox):
    with workflow("trip", undo_for="1h"):
        book("2")
    hotel.bookings[-1]["room"] = "3"
    assert undo("trip").refusal == "changed"
    assert hotel.cancellations == []


@pytest.mark.parametrize(("page", "tool"), [("README.md", "book"), ("docs/guide/chat.md", "book_hotel")])
def test_a_booking_in_a_file_passes_a_rehearsal(load, page, tool, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    rehearse(
        as_job(getattr(load(page, "def cancel"), tool), "Florence"),
        world=lambda: {file.name: file.read_text() for file in tmp_path.iterdir()},
        reset=lambda: [file.unlink() for file in tmp_path.iterdir()],
        edit=lambda: next(tmp_path.iterdir()).write_text("Paris"),
    )


def test_a_change_of_city_and_its_email_pass_a_rehearsal(load):
    def move_and_tell():
        example.move(7, "Paris")
        mail.send_email("ada@example.com")

    cities = {}
    mail = load("docs/guide/tools.md", "def leave_email")
    example = load("docs/guide/tools.md", "def move_back")
    example.crm = SimpleNamespace(get_city=cities.get, set_city=cities.__setitem__)
    rehearse(
        as_job(move_and_tell), world=lambda: cities.get(7), reset=cities.clear, edit=lambda: cities.update({7: "Oslo"})
    )


def test_a_guarded_trip_passes_a_rehearsal(load):
    example = load("docs/guide/undo.md", "TRIPS, TAXIS")
    trips, taxis = example.TRIPS, example.TAXIS
    rehearse(
        as_job(example.book, "Rome"),
        world=lambda: {trip: {"city": city, "has_taxi": trip in taxis} for trip, city in trips.items()},
        reset=lambda: (trips.clear(), taxis.clear()),
        edit=lambda: taxis.update(trips),
    )


@pytest.mark.parametrize("down", ["amends", "the service"])
def test_the_queued_undo_outlasts_an_outage_without_a_second_click(load, down, monkeypatch):
    monkeypatch.setattr("celery._state._on_app_finalizers", set())  # or Celery adds the task to every later app
    record = {"seat": "1A"}
    shown = []

    @reversible("desk.seat", label="seat {seat}")
    def move(seat: str) -> None:
        record["seat"] = seat

    @move.capture(writes="input.seat")
    def read_seat() -> str:
        if "is_down" in record:
            raise ConnectionRefusedError
        return record["seat"]

    move.restore(arguments={"seat": "captured"})(lambda seat: record.update(seat=seat))
    app = Celery("shop", broker="memory://", set_as_current=False)
    example = load(
        "docs/reference/undo.md", "def take_back", app=app, undo=undo, replace_receipt=lambda *it: shown.append(it)
    )
    with Sandbox() as sandbox, ExitStack() as outage:
        with answering("m1"), protect([move], chat="keep", undo_for="24h").task(thread="ada") as task:
            task.call_tools([("move", {"seat": "3C"}, "1")])
            task.finish("Done.")
        if down == "amends":
            outage.enter_context(sandbox.ledger_down())
        else:
            outage.enter_context(patch.dict(record, is_down=True))
        retries = []

        def wait_for_retry(request, **_):
            retries.append(record["seat"])
            if request.retries == 2:
                outage.close()
            sandbox.advance("5m")

        task_retry.connect(wait_for_retry, sender=example.take_back)
        example.take_back.apply(("m1", "ada")).get()
        assert sandbox.incidents() == []
    assert retries == ["3C"] * 3
    assert record == {"seat": "1A"}
    assert shown[-1] == ("ada", "m1", "Undone: seat 3C.")


def test_the_example_of_a_rehearsal_passes_on_the_job_guides_program(tmp_path):
    Reader("../guide/jobs.md", tmp_path, {"redis://localhost:6379": "memory://"})
    shop = tmp_path / "shop.py"
    shop.write_text(re.sub(r".*# Remove this failure.*\n.*\n", "", shop.read_text()))
    reader = Reader("../guide/testing.md", tmp_path)
    assert "1 passed" in reader.run("PYTEST_DISABLE_PLUGIN_AUTOLOAD=1 pytest")
