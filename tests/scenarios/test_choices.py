"""A job's model answers differently each time. The agency's books must show one trip, and no needless refund."""

import random
import time
import uuid
from contextlib import suppress
from dataclasses import dataclass
from datetime import datetime
from functools import partial
from typing import Annotated

import pytest

from amends.console.views.steps import LedgerEntry
from amends.console.views.timeline import build_workflow_report
from amends.producers import once, once_async, workflow
from amends.testing import AgentKilled, Sandbox
from amends.tools import KEY, Absent, Present, Secret, Step, compensable, current_step, read_only


class SoldOutError(Exception):
    pass


@dataclass
class Offer:
    name: str


class Agency:
    def __init__(self):
        self.books = []
        self.sold_out = set()
        self.offers = iter(["flight", "train", "bus"])
        keys = set()

        @compensable("agency.book", resources=["input.offer"], refused_by=(SoldOutError,))
        def book(offer: str, key: str = KEY) -> str:
            if offer in self.sold_out:
                raise SoldOutError
            if key not in keys:
                keys.add(key)
                self.books.append(f"+{offer}")
            return offer

        @book.undo(arguments={"offer": "input.offer"})
        def cancel(offer: str, key: str = KEY) -> None:
            self.books.append(f"-{offer}")

        self.book = book

    def ask_model(self) -> Offer:
        return Offer(next(self.offers))

    def plan(self):
        self.book(once("offer", self.ask_model).name)


@pytest.fixture
def sandbox():
    with Sandbox() as opened:
        yield opened


@pytest.fixture
def agency(sandbox):
    return Agency()


def job():
    return workflow("job", retry_within="30m")


def fail_after(work):
    with suppress(ConnectionError, SoldOutError, AgentKilled), job():
        work()
        raise ConnectionError


def finish(sandbox, agency, work):
    with job():
        work()
    sandbox.advance("45m")
    assert sandbox.incidents() == []
    return agency.books


@pytest.mark.parametrize("fault", ["", "lose_answer", "lose_request", "kill_in"])
def test_a_retry_keeps_the_choice_on_which_the_job_has_acted(sandbox, agency, fault):
    if fault:
        getattr(sandbox, fault)(agency.book)
    for _ in range(2):
        with suppress(OSError):
            fail_after(agency.plan)
    assert (finish(sandbox, agency, agency.plan), next(agency.offers)) == (["+flight"], "train")


async def test_an_async_job_keeps_its_choice(sandbox, agency):
    async def ask_model(prefix: str) -> Offer:
        return Offer(prefix + next(agency.offers))

    for fails in (True, False):
        with suppress(ConnectionError):
            async with job():
                agency.book((await once_async("offer", ask_model, prefix="cheap ")).name)
                if fails:
                    raise ConnectionError
    assert agency.books == ["+cheap flight"]


def test_a_choice_without_a_call_is_made_again(sandbox, agency):
    fail_after(lambda: once("offer", agency.ask_model))
    assert finish(sandbox, agency, agency.plan) == ["+train"]


def test_a_refused_offer_does_not_block_the_job(sandbox, agency):
    agency.sold_out.add("flight")
    fail_after(agency.plan)
    assert finish(sandbox, agency, agency.plan) == ["+train"]


@pytest.mark.parametrize("fault", ["lose_request", "kill_in"])
def test_nor_does_one_that_is_refused_after_a_request_without_an_answer(sandbox, agency, fault):
    agency.book.probe(lambda: Absent())
    agency.sold_out.add("flight")
    getattr(sandbox, fault)(agency.book, **({"after_effect": False} if fault == "kill_in" else {}))
    for _ in range(3):
        with suppress(OSError):
            fail_after(agency.plan)
        sandbox.advance("5m")
    assert finish(sandbox, agency, agency.plan) == ["+train"]


def test_a_refusal_that_a_probe_has_disproved_keeps_the_choice(sandbox, agency):
    class AlreadyExistsError(Exception):
        pass

    made = {}

    @compensable("agency.reserve", resources=["input.offer"], refused_by=(AlreadyExistsError,))
    def reserve(offer: str) -> str:
        made[current_step().key] = offer
        if len(made) == 1:
            raise AlreadyExistsError  # the client has retried its own first try
        return offer

    @reserve.probe
    def find(step: Step):
        return Present(made[step.key], evidence=step.key) if step.key in made else Absent()

    reserve.undo(idempotency="natural", commutes=True)(lambda: None)
    for _ in range(2):
        with suppress(AlreadyExistsError), job():
            reserve(once("offer", agency.ask_model).name)
        sandbox.advance("10m")
    assert (list(made.values()), sandbox.incidents()) == (["flight"], [])


def test_a_call_in_an_error_handler_does_not_keep_the_choice(sandbox, agency):
    def plan():
        try:
            agency.plan()
        except SoldOutError:
            agency.book("waiting list")
            raise

    agency.sold_out.add("flight")
    fail_after(plan)
    assert finish(sandbox, agency, plan) == ["+waiting list", "+train"]


def test_fail_on_lets_a_job_choose_again_after_it_has_acted(sandbox, agency):
    def plan():
        offer = once("offer", agency.ask_model).name
        agency.book(f"insurance for {offer}")
        agency.book(offer)

    agency.sold_out.add("flight")
    with pytest.raises(SoldOutError), workflow("job", retry_within="30m", fail_on=(SoldOutError,)):
        plan()
    expected = ["+insurance for flight", "-insurance for flight", "+insurance for train", "+train"]
    assert finish(sandbox, agency, plan) == expected


@pytest.mark.parametrize(
    ("refused", "error", "books"),
    [
        ("flight", SoldOutError, ["+insured flight", "-insured flight", "+insured train", "+train", "+taxi"]),
        ("flight", TimeoutError, ["+insured flight", "+flight", "+taxi"]),
        ("taxi", SoldOutError, ["+insured flight", "+flight", "+taxi"]),
    ],
    ids=["the offer is sold out", "its service is down", "another call is refused"],
)
def test_a_job_chooses_again_only_if_its_choice_is_refused_twice(sandbox, agency, refused, error, books):
    def plan():
        offer = once("offer", agency.ask_model).name
        try:
            for each in (f"insured {offer}", offer, "taxi"):
                agency.book(each)
        except SoldOutError:
            raise error from None

    agency.sold_out.add(refused)
    for _ in range(2):
        with pytest.raises(error), job():
            plan()
    agency.sold_out.clear()
    assert finish(sandbox, agency, plan) == books


def test_a_job_chooses_again_only_once_although_its_id_has_the_offers_digit(sandbox, agency):
    agency.sold_out.add("4")
    for _ in range(8):
        with suppress(SoldOutError), workflow("trip-1042", retry_within="30m"):
            offer = once("offer", lambda: "4")
            agency.book("insurance")
            agency.book(offer)
        sandbox.advance("10s")
    assert agency.books == ["+insurance", "-insurance", "+insurance"]


def test_a_job_that_was_given_up_chooses_again(sandbox, agency):
    fail_after(agency.plan)
    sandbox.advance("45m")
    assert finish(sandbox, agency, agency.plan) == ["+flight", "-flight", "+train"]


def test_the_calls_inside_a_kept_choice_are_skipped_and_not_counted(sandbox, agency):
    def plan():
        once("trip", lambda: agency.book(next(agency.offers)))
        agency.book("flight")

    fail_after(plan)
    assert finish(sandbox, agency, plan) == ["+flight", "+flight"]


def test_a_function_that_raises_can_be_asked_again_in_the_same_try(sandbox, agency):
    def plan():
        with suppress(ZeroDivisionError):
            once("offer", lambda: 1 / 0)
        agency.plan()

    assert finish(sandbox, agency, plan) == ["+flight"]


def test_outside_a_job_the_function_is_only_called(sandbox, agency):
    with workflow("plain"):
        assert [once("offer", agency.ask_model).name for _ in range(2)] == ["flight", "train"]
    assert "flight" not in repr(sandbox.events())
    assert once("offer", agency.ask_model) == Offer("bus")


@pytest.mark.parametrize("choose", [time.time, datetime.now, uuid.uuid4, partial(random.sample, range(1000), 9)])
def test_the_time_and_chance_are_kept_too(sandbox, agency, choose):
    seen = []
    for _ in range(2):
        fail_after(lambda: (seen.append(once("value", choose)), agency.book("flight")))
    assert seen[0] == seen[1]


@pytest.mark.parametrize(
    ("name", "choose", "error", "message"),
    [
        ("first", str, ValueError, "already made the choice 'first'"),
        ("two\nlines", str, ValueError, "one line"),
        ("", str, ValueError, "one line"),
        ("object", object, TypeError, "Its type is object"),
        ("long", lambda: "x" * 70_000, TypeError, "64 KiB"),
    ],
)
def test_a_choice_that_cannot_be_kept_is_refused(sandbox, name, choose, error, message):
    with job():
        once("first", str)
        with pytest.raises(error, match=message):
            once(name, choose)


def test_a_secret_that_a_tool_has_been_given_is_not_recorded(sandbox):
    @read_only("agency.log_in")
    def log_in(password: Annotated[str, Secret]) -> None: ...

    with job():
        log_in("swordfish")
        with pytest.raises(TypeError, match="without secrets"):
            once("header", lambda: "Basic swordfish")
    assert "swordfish" not in repr(sandbox.events())


def test_an_operator_sees_the_choice(sandbox, agency):
    fail_after(agency.plan)
    entries = [LedgerEntry(each.offset, 0, each.event) for each in sandbox._parts.processor.records()]
    report = build_workflow_report("job", sandbox.status("job"), entries, [])
    assert 'chose \'offer\': {"name":"flight"}' in [each.what for each in report.moments]
