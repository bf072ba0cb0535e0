"""An agent goes back to a savepoint and pauses. Its resume runs the code from the top."""

from contextlib import suppress
from contextvars import copy_context
from functools import partial
from uuid import uuid4

import pytest

from amends.producers import workflow
from amends.testing import Sandbox
from amends.tools import Absent, Step, compensable, irreversible
from amends.tools.errors import EpochEnded, OutcomeUnknown, Rejected, WorkflowTurned


class SoldOutError(Exception):
    pass


class Agency:
    def __init__(self):
        self.log = []
        self.held = []
        self.errors = {"suite": SoldOutError, "ferry": TimeoutError}

        @compensable("travel.book", resources=["input.what"], refused_by=(SoldOutError,))
        def book(what: str, on: str = "") -> str:
            if what in self.errors:
                raise self.errors[what]
            ticket = f"{what}-{len(self.log)}"
            self.log.append(ticket)
            self.held.append(ticket)
            return ticket

        @book.undo(arguments={"ticket": "output"})
        def cancel(ticket: str) -> None:
            self.log.append(f"cancel {ticket}")
            self.held.remove(ticket)

        @book.probe
        def find(step: Step) -> Absent:
            return Absent()

        self.book = book

    def run(self, plan, *, pauses=False):
        with workflow("trip", on_existing="resume") as trip:
            trip.savepoint("start")
            result = plan(trip, self.book)
            if pauses:
                trip.pause("waiting for the traveller", lasting="2d")
        return result


@pytest.fixture
def sandbox():
    with Sandbox() as opened:
        yield opened
        opened.settle()
        assert not opened.incidents()


@pytest.fixture
def agency(sandbox):
    return Agency()


def changes_to_train(trip, book):
    return book("flight"), str(trip.undo_to("start")), book("train")


def books_nothing_more(trip, book):
    return book("flight"), trip.undo_to("start").is_undone


def undoes_nothing(trip, book):
    trip.undo_to("start")
    return book("train")


def books_the_same_again(trip, book):
    book("flight")
    trip.undo_to("start")
    return book("flight")


def builds_on_results(trip, book):
    for epoch, extra in enumerate(("spa", "golf"), 1):
        book(extra, on=book("hotel"))
        report = trip.undo_to("start")
        assert (report.epoch, len(report.steps)) == (epoch, 2)
    return book("dinner", on=book("hotel"))


def nests(trip, book):
    book("flight")
    trip.savepoint("landed")
    book("taxi")
    trip.undo_to("landed")
    book("bus")
    trip.undo_to("start")
    return book("train")


def nests_twice(trip, book):
    nests(trip, book)
    trip.savepoint("landed")
    book("bus")
    trip.undo_to("landed")
    return book("taxi")


def avoids_failures(trip, book):
    for extra in ("suite", "ferry", "train"):
        trip.savepoint(extra)
        try:
            return book("hotel"), book(f"way to {extra}"), book(extra)
        except (SoldOutError, TimeoutError, OutcomeUnknown):
            trip.undo_to(extra)
    return None


def books_in_a_child(trip, book):
    book("flight")
    trip.undo_to("start")
    with workflow("leg", on_existing="resume"):
        return book("train")


def names_a_call_whose_arguments_change(trip, book):
    book.options(call_id="flight")("flight", on=str(uuid4()))
    trip.undo_to("start")
    return book("train")


PLANS = [changes_to_train, undoes_nothing, books_the_same_again, builds_on_results, books_in_a_child]


@pytest.mark.parametrize("plan", [*PLANS, nests, nests_twice, avoids_failures, names_a_call_whose_arguments_change])
def test_a_resume_books_and_cancels_nothing(agency, plan):
    result = agency.run(plan, pauses=True)
    before = list(agency.log)
    assert agency.run(plan, pauses=True) == result
    assert agency.run(plan) == result
    assert agency.log == before


def test_an_agent_that_did_nothing_after_going_back_decides_again(agency):
    agency.run(books_nothing_more, pauses=True)
    agency.run(books_nothing_more, pauses=True)
    assert agency.held == []
    assert [agency.run(lambda _, book: book("flight"))] == agency.held


def test_a_workflow_that_has_succeeded_is_replayed_too(agency):
    assert agency.run(changes_to_train) == agency.run(changes_to_train)
    assert agency.held == ["train-2"]


@pytest.mark.parametrize("replay", [changes_to_train, lambda _, book: book("train"), lambda *_: None])
def test_a_new_rollback_after_the_resume_is_carried_out(agency, replay):
    agency.run(changes_to_train, pauses=True)
    agency.run(lambda trip, book: (replay(trip, book), trip.undo_to("start"), book("flight")))
    assert agency.held == ["flight-4"]


def test_an_agent_that_continues_from_its_own_checkpoint_can_book_the_undone_flight(agency):
    agency.run(changes_to_train, pauses=True)
    with workflow("trip", on_existing="resume"):
        agency.book("flight")
    assert agency.held == ["train-2", "flight-3"]


@pytest.mark.parametrize("tries", [1, 2])
def test_a_failure_that_does_not_recur_is_not_replayed(agency, tries):
    def plan(trip, book):
        for _ in range(tries):
            try:
                return book("suite", on=book("flight"))
            except SoldOutError:
                trip.undo_to("start")
                agency.errors.clear()
        return None

    agency.run(plan, pauses=True)
    assert agency.run(plan) == "suite-3"
    assert agency.held == ["flight-2", "suite-3"]


@pytest.mark.parametrize("extras", [[], ["meal"]])
def test_an_agent_cannot_go_on_with_the_cancelled_flight(agency, sandbox, extras):
    agency.run(changes_to_train, pauses=True)
    with pytest.raises(Rejected, match="another path"):
        agency.run(lambda _, book: [book(each) for each in ("flight", *extras)])
    sandbox.settle()
    assert agency.log == ["flight-0", "cancel flight-0", "train-2", "cancel train-2"]


def test_the_rollback_of_a_child_is_not_repeated_in_silence(agency, sandbox):
    def plan(trip, book):
        with workflow(f"leg-{len(agency.log)}"):
            book("flight")
        trip.undo_to("start")
        book("train")

    agency.run(plan, pauses=True)
    with pytest.raises(Rejected, match="child workflow"):
        agency.run(plan)
    sandbox.settle()
    assert agency.held == []


def test_an_undone_call_with_other_arguments_does_not_repeat_the_rollback_in_silence(agency):
    def plan(trip, book):
        book("flight", on=str(uuid4()))
        trip.undo_to("start")
        book("train")

    agency.run(plan, pauses=True)
    with pytest.raises(Rejected, match="another path"):
        agency.run(plan)


def test_an_agent_that_went_back_to_ask_for_approval_can_then_keep_its_booking(agency):
    @irreversible("mail.ask")
    def ask() -> None: ...

    agency.run(lambda trip, book: (book("flight"), trip.undo_to("start"), ask()), pauses=True)
    assert [agency.run(lambda _, book: book("flight"))] == agency.held


def test_a_rollback_that_leaves_a_replayed_call_undoes_the_whole_workflow(agency, sandbox):
    def books_after_a_new_savepoint(trip, book):
        trip.savepoint("later")
        book("flight")
        with pytest.raises(Rejected, match="still in effect"):
            trip.undo_to("later")
        book("train")

    agency.run(lambda _, book: book("flight"), pauses=True)
    with pytest.raises(Rejected, match="left a call in effect"):
        agency.run(books_after_a_new_savepoint)
    sandbox.settle()
    assert agency.log == ["flight-0", "cancel flight-0"]


def test_an_agent_can_go_further_back_after_a_rollback_that_fell_short(agency):
    def plan(trip, book):
        trip.savepoint("later")
        book("flight")
        with pytest.raises(Rejected, match="still in effect"):
            trip.undo_to("later")
        trip.undo_to("start")
        book("train")

    agency.run(lambda _, book: book("flight"), pauses=True)
    agency.run(plan)
    assert agency.held == ["train-2"]


def test_a_call_that_the_agent_knew_before_its_savepoint_may_stay(agency):
    def plan(trip, book):
        book.options(call_id="outward")("flight")
        trip.savepoint("later")
        book.options(call_id="outward")("flight")
        book("meal")
        trip.undo_to("later")

    agency.run(lambda _, book: book.options(call_id="outward")("flight"), pauses=True)
    agency.run(plan)
    assert agency.held == ["flight-0"]


def test_a_second_resume_does_not_succeed_with_the_booking_of_the_first(agency, sandbox):
    def plan(trip, book, stops_at=""):
        for number in (1, 2):
            trip.savepoint(f"try {number}")
            book("flight")
            if stops_at == "booked":
                return
            with suppress(SoldOutError, TimeoutError, OutcomeUnknown):
                book("ferry")
            agency.errors["ferry"] = SoldOutError
            trip.undo_to(f"try {number}")
            if stops_at == "gone back":
                return
        book("train")

    for stops_at in ("gone back", "booked"):
        agency.run(partial(plan, stops_at=stops_at), pauses=True)
    with pytest.raises(Rejected, match="still in effect"):
        agency.run(plan)
    sandbox.settle()
    assert agency.held == []


@pytest.mark.parametrize("resumes", [1, 2])
def test_a_new_call_before_an_earlier_runs_savepoint_is_kept(agency, resumes):
    def run(*before, goes_back=False):
        with workflow("trip", on_existing="resume") as trip:
            for what in before:
                agency.book(what)
            trip.savepoint("legs")
            if not goes_back:
                return trip.pause("a question")
            agency.book("bus")
            trip.undo_to("legs")
            return agency.book("train")

    run("hotel")
    for _ in range(resumes - 1):
        run("hotel", "car")
    run("hotel", "car", goes_back=True)
    assert agency.held == ["hotel-0", "car-1", "train-4"]


@pytest.mark.parametrize("is_refused", [False, True])
def test_a_rollback_undoes_a_call_that_the_replaced_agent_has_made_too(agency, is_refused):
    def plan(trip, book):
        if is_refused:
            agency.errors["flight"] = SoldOutError
            with pytest.raises(SoldOutError):
                book("flight")
            del agency.errors["flight"]
        ticket = replaced.run(book, "flight")
        if not is_refused:
            assert book("flight") == ticket
        assert trip.undo_to("start").is_undone
        book("train")

    outside = copy_context()
    with suppress(EpochEnded), workflow("trip") as first:
        first.savepoint("start")
        books_nothing_more(first, agency.book)
        replaced = copy_context()
        outside.run(agency.run, plan)
    assert agency.held == ["train-4"]


def test_a_rollback_is_not_replayed_over_a_result_from_the_replaced_agent(agency, sandbox):
    def plan(trip, book):
        book("flight")
        assert replaced.run(book, "suite") == book("suite")
        trip.undo_to("start")

    outside = copy_context()
    with suppress(WorkflowTurned), workflow("trip") as first:
        first.savepoint("start")
        agency.book("flight")
        with pytest.raises(SoldOutError):
            agency.book("suite")
        first.undo_to("start")
        agency.book("train")
        agency.errors.clear()
        replaced = copy_context()
        with pytest.raises(Rejected, match="another path"):
            outside.run(agency.run, plan)
    sandbox.settle()
    assert agency.held == []
