"""The dry checks of a job with many calls."""

import json
import threading

import pytest

from amends.processors.planning.dry_checks import CHECKS_AT_ONCE
from amends.producers import undo, workflow
from amends.producers.undoing.checking import BULK_CALLS
from amends.schemas.attributes.undo_requests import CHECKS
from amends.schemas.rules.undo_requests import INTEND, build_request
from amends.testing import Sandbox
from amends.tools import reversible


class Contacts:
    """A job has moved all of them from Rome to Oslo."""

    def __init__(self, count, **limits):
        self.cities = ["Rome"] * count
        self.on_read = lambda contact: None

        def write(contact, city):
            self.cities[contact] = city

        def read(contact):
            self.on_read(contact)
            return self.cities[contact]

        move = reversible("crm.move", resources=["input.contact"])(lambda contact, city: write(contact, city))
        move.capture(writes="input.city")(read)
        move.restore(arguments={"contact": "input.contact", "city": "captured"}, **limits)(write)
        with workflow("job", undo_for="1h"):
            for contact in range(count):
                move(contact, "Oslo")


@pytest.fixture(autouse=True)
def sandbox():
    with Sandbox() as opened:
        yield opened
        assert opened.incidents() == []


def test_checks_run_together_and_publish_no_status_each(sandbox):
    contacts = Contacts(10 * CHECKS_AT_ONCE)
    together = threading.Barrier(CHECKS_AT_ONCE, timeout=20)
    contacts.on_read = lambda _: together.wait()
    contacts.cities[-1] = "Bern"
    published = []
    sandbox._parts.processor.follow("job", published.append)
    assert undo("job").refusal == "changed"
    assert not together.broken
    assert len(published) == 2


@pytest.mark.parametrize(
    ("count", "pause", "reads"), [(3, "1s", 3), (BULK_CALLS + 1, "1m", 1), (BULK_CALLS + 1, "6m", BULK_CALLS + 1)]
)
def test_only_bulk_work_relies_on_checks_that_have_just_passed(sandbox, count, pause, reads):
    contacts = Contacts(count)
    contacts.on_read = lambda contact: 1 / contact  # The first contact cannot be read.
    assert undo("job").refusal == undo("job").refusal == "unchecked"
    sandbox.advance(pause)
    contacts.cities[0] = "Bern"
    read = []
    contacts.on_read = read.append
    assert undo("job").refusal == "changed"
    assert len(read) == reads
    contacts.cities[:2] = "Oslo", "Bern"  # After a conflict, no earlier check counts.
    assert (undo("job").refusal, "Rome" in contacts.cities) == ("changed", False)
    contacts.cities[1] = "Oslo"
    assert undo("job").is_undone
    assert set(contacts.cities) == {"Rome"}


def test_checks_that_outlast_a_request_are_continued_within_the_tools_limit(sandbox):
    contacts = Contacts(BULK_CALLS + 20, undos_per_minute=60)
    assert [undo("job").refusal for _ in range(3)] == ["unchecked", "unchecked", ""]
    sandbox.settle()
    assert set(contacts.cities) == {"Rome"}


def test_few_checks_are_sent_at_once_and_a_lease_grows_with_the_transactions(sandbox):
    Contacts(6)
    processor = sandbox._parts.processor
    steps = dict.fromkeys(it.event.step_id for it in processor.records() if getattr(it.event, "step_id", ""))
    checks = dict(zip(steps, ["", "{broken", "tag " * 999, "", "", ""], strict=True))
    sent = []
    processor.on_command = sent.append
    processor.append(build_request(processor.statuses()["job"], INTEND, 0, **{CHECKS: json.dumps(checks)}))
    assert [it.lease_ms - sent[0].lease_ms for it in sent] == [0, 0, 199_800, 0]


def test_checks_that_another_request_has_replaced_with_fewer_are_asked_again(sandbox):
    contacts = Contacts(2)
    contacts.cities[1] = "Bern"
    processor = sandbox._parts.processor
    stale_intents = [build_request(processor.statuses()["job"], INTEND, 0, **{CHECKS: "{}"})]

    def deliver_stale_intent(contact):
        if contact == 1 and stale_intents:
            processor.append(stale_intents.pop())

    contacts.on_read = deliver_stale_intent
    assert undo("job").refusal == "changed"
    assert contacts.cities == ["Oslo", "Bern"]
