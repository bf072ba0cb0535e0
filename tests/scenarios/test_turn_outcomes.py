"""A turn's card must agree with the desk's books at every moment, although its notice was stored at the start."""

import asyncio
import uuid
from contextlib import ExitStack, suppress

import pytest
from tests.support.attribute_table import describe_mismatch

from amends.integrations import answering, read_outcome
from amends.integrations.tool_loop import protect
from amends.producers import undo
from amends.schemas.serialization.codec import WIRE_NAMES
from amends.testing import AgentKilled, Sandbox
from amends.tools import KEY, Absent, Present, compensable, contract, irreversible


class Desk:
    def __init__(self, sandbox):
        self.sandbox = sandbox
        self.booked = {}
        self.is_visible = True
        self.is_down = False
        self.errors = []  # what the next calls raise after their effect

        @compensable("visits.book", label="a visit", key_ttl="24h", resources=["input.day"])
        def book(day: str, *, key: str = KEY) -> str:
            self.booked.setdefault(key, day)
            if self.errors:
                raise self.errors.pop()
            return key

        book.undo(arguments={"id": "output"}, key_ttl="24h")(lambda id, key=KEY: self.booked.pop(id) and None)

        @book.probe
        def find(key: str = KEY) -> Present | Absent:
            if self.is_down:
                raise ConnectionRefusedError
            return Present(key, evidence=key) if self.is_visible and key in self.booked else Absent()

        self.book = book
        self.tools = protect([book], chat="keep", undo_for="24h")

    def say(self, id, *, before=lambda: None, error=None):
        ends = (asyncio.CancelledError, ConnectionError)
        with suppress(*ends), answering(id, raise_refusals=False) as turn, self.tools.task(thread="ada") as task:
            before()
            task.call_tools([("book", {"day": "Mon"}, uuid.uuid4().hex)])
            if error:
                raise error
            task.finish("Done.")
        return turn


def read(id, turn=None):
    return read_outcome(id, thread="ada", turn=turn)


@pytest.fixture
def desk():
    with Sandbox() as sandbox:
        yield Desk(sandbox)


def test_a_cut_off_call_is_done_only_once_it_has_been_finished(desk):
    desk.errors.append(asyncio.CancelledError())
    turn = desk.say("m1")
    desk.sandbox.advance("5s")
    assert read("m1", turn).text() == "This request was interrupted. Not confirmed yet: a visit."
    desk.sandbox.advance("5m")
    assert read("m1", turn).text() == "This request was interrupted. Done: a visit."
    undo("m1", thread="ada")
    assert (read("m1", turn).text(), desk.booked) == ("Undone: a visit.", {})


def test_a_stored_notice_does_not_say_for_ever_that_a_call_is_being_checked(desk):
    desk.errors.append(TimeoutError())
    desk.is_down = True
    turn = desk.say("m1")
    assert turn.notice == "A visit did not finish, and is being checked."
    assert read("m1", turn).text() == "Not confirmed yet: a visit."
    desk.is_down = False
    desk.sandbox.advance("30m")
    assert (read("m1", turn).text(), desk.booked) == ("An unconfirmed attempt was undone: a visit.", {})


def test_the_notice_of_a_call_that_was_undone_does_not_deny_that_it_was_made(desk):
    desk.errors.append(TimeoutError())
    turn = desk.say("m1")
    assert (turn.notice, desk.booked) == ("A visit was attempted, and any effect of it was then undone.", {})
    assert [each.kind for each in turn.notice_items] == ["taken_back"]


def test_an_undone_attempt_is_not_named_beside_the_same_call_of_the_retry(desk):
    desk.errors.append(TimeoutError())
    desk.say("m1", error=ConnectionError)
    desk.sandbox.advance("1m")
    assert read("m1").text() == "This request was interrupted. An unconfirmed attempt was undone: a visit."
    turn = desk.say("m1")
    assert (read("m1", turn).text(), list(desk.booked.values())) == ("Done: a visit.", ["Mon"])


def test_a_card_gives_its_reason_once_and_does_not_call_a_cancelled_visit_booked(desk):
    @irreversible("visits.cancel", label="the cancellation")
    def cancel() -> None:
        desk.booked.clear()

    tools = protect([desk.book, cancel], chat="keep", undo_for="1h")
    send(tools, "m1", ("book", {"day": "Mon"}), is_interrupted=True)
    turn = send(tools, "m2", ("cancel", {}))
    final = "Done permanently, so this request cannot be undone: the cancellation."
    earlier = "An earlier request had taken these steps before it was interrupted: a visit."
    assert (turn.notice, read("m2", turn).text()) == (earlier, f"{final} {earlier}")
    assert undo("m2", thread="ada").text() == final


@pytest.mark.parametrize(
    ("residue", "told", "kind"),
    [
        ("", "An unconfirmed attempt was undone: a text.", "taken_back"),
        ("she has it", "An unconfirmed attempt may have gone through: a text.", "stays"),
    ],
)
def test_a_call_that_has_landed_without_an_answer_is_named_once(desk, residue, told, kind):
    send = compensable("texts.send", label="a text")(lambda to: None)
    send.probe(lambda key=KEY: Present(None))
    send.undo(idempotency="natural", commutes=True, residue=residue)(lambda: None)
    desk.sandbox.lose_answer(send)
    with answering("m1") as turn, protect({"send": send}, chat="keep", undo_for="1h").task(thread="ada") as task:
        task.call_tools([("send", {"to": "bob"}, "call-1")])
        task.finish("Done.")
    assert (read("m1", turn).text(), [each.kind for each in turn.notice_items]) == (told, [kind])


@pytest.mark.parametrize("has_step", [True, False])
@pytest.mark.parametrize(
    ("seats", "told"),
    [
        (["3C", "4D"], "Done: seat 4D. Seat 3C was not done."),
        (["3C", "3C"], "Done: seat 3C."),
        (["3C", "3c"], "Done: seat 3c."),
        (["3C", "3D", "4D"], "Done: seat 4D. Seat 3C was not done. Seat 3D was not done."),
    ],
)
def test_a_success_for_another_item_does_not_hide_a_failure(desk, has_step, seats, told):
    taken = ["3C", "3D"]

    def require_free(seat):
        if seat in taken:
            taken.remove(seat)
            raise LookupError(seat)

    @compensable("seats.book", label="seat {seat}", refused_by=(LookupError,))
    def book(seat: str) -> None:
        require_free(seat)

    def book_by_code(seat: str) -> None:
        require_free(seat)
        book(seat)

    book.undo(idempotency="natural", commutes=True)(lambda: None)
    wrapper = contract("book_by_code", effect="none", label="seat {seat}")
    tools = protect([book, book_by_code], contracts=[wrapper], chat="keep", undo_for="1h")
    with answering("m1") as turn, tools.task(thread="ada") as task:
        for seat in seats:
            task.call_tools([("book" if has_step else "book_by_code", {"seat": seat}, uuid.uuid4().hex)])
        task.finish("Done.")
    assert (read("m1", turn).text(), turn.notice) == (told, "")
    assert len(turn.as_json()["items"]) == told.count("not done")


@pytest.mark.parametrize("second", ["m1", "m2"], ids=["Retry", "typed again"])
def test_a_turn_that_has_only_reused_calls_is_undone_with_them(desk, second):
    desk.say("m1", error=ConnectionError)
    turn = desk.say(second)
    undo(second, thread="ada")
    outcome = read(second, turn)
    assert (outcome.state, outcome.text(), desk.booked) == ("undone", "Undone: a visit.", {})


def test_a_regenerated_answer_is_not_called_undone(desk):
    desk.say("m1", error=ConnectionError)
    desk.say("m1")
    undo("m1", thread="ada", later=True, again=True)
    desk.sandbox.advance("1s")
    desk.say("m1")
    assert (read("m1").state, list(desk.booked.values())) == ("answered", ["Mon"])


def test_an_outage_before_the_first_call_gives_a_notice(desk):
    with ExitStack() as outage:
        turn = desk.say("m1", before=lambda: outage.enter_context(desk.sandbox.ledger_down()))
    assert ([each.kind for each in turn.notice_items], desk.booked) == (["not_started"], {})


def test_retry_is_not_offered_after_an_operators_rollback(desk):
    desk.sandbox.roll_back(desk.say("m1").id)
    desk.sandbox.advance("1m")
    assert (read("m1").state, read("m1").can_retry) == ("failed", False)


def test_the_next_notice_names_a_cut_off_call_that_was_finished_during_its_turn(desk):
    desk.sandbox.kill_in("visits.book")
    desk.is_visible = False
    with suppress(AgentKilled):
        desk.say("m1")
    with answering("m2") as turn, desk.tools.task(thread="ada") as task:
        desk.is_visible = True
        desk.sandbox.advance("2m")  # a call for another day does not wait for the probe
        task.call_tools([("book", {"day": "Tue"}, "call-2")])
        task.finish("Done.")
    assert ([each.kind for each in turn.notice_items], len(desk.booked)) == (["earlier_kept"], 2)


def test_a_chats_records_have_only_declared_attributes(desk):
    desk.errors.append(asyncio.CancelledError())
    for id in ("m1", "m1", "m2"):
        desk.say(id)
    undo("m1", thread="ada", later=True)
    records = [*desk.sandbox.events(), *map(desk.sandbox.status, desk.sandbox.workflows())]
    found = {describe_mismatch(WIRE_NAMES[type(it)], *each) for it in records for each in it.attributes.items()}
    assert found == {""}


def send(tools, id, *calls, is_interrupted=False):
    with suppress(ConnectionError), answering(id) as turn, tools.task(thread="ada") as task:
        for tool, arguments in calls:
            task.call_tools([(tool, arguments, uuid.uuid4().hex)])
        if is_interrupted:
            raise ConnectionError
        task.finish("Done.")
    return turn


@pytest.mark.parametrize("keep_later", [False, True])
def test_an_interrupted_turns_card_leaves_a_later_messages_call_to_that_message(desk, keep_later):
    monday, tuesday = (("book", {"day": day}) for day in ("Mon", "Tue"))
    send(desk.tools, "m1", monday, is_interrupted=True)
    send(desk.tools, "m2", monday, tuesday)
    first = read_outcome("m1", thread="ada", keep_later=keep_later)
    assert ([each.arguments["day"] for each in first.receipt.changes], first.receipt.refusal) == (["Mon"], "later")
    assert (undo("m2", thread="ada").text(), desk.booked) == ("Undone: a visit, a visit.", {})
    assert read("m1").text() == "Undone: a visit."


@pytest.mark.parametrize("days", [["Mon", "Mon"], ["Tue", "Mon", "Mon"], ["Mon", "Mon", "Tue"]])
def test_the_undo_of_a_further_call_leaves_the_interrupted_turn_to_its_own_undo(desk, days):
    send(desk.tools, "m1", ("book", {"day": "Mon"}), ("book", {"day": "Tue"}), is_interrupted=True)
    first = dict(desk.booked)
    send(desk.tools, "m2", *(("book", {"day": day}) for day in days))
    assert sorted(desk.booked.values()) == ["Mon", "Mon", "Tue"]
    assert (undo("m2", thread="ada").text(), desk.booked) == ("Undone: a visit.", first)
    assert (undo("m1", thread="ada").text(), desk.booked) == ("Undone: a visit, a visit.", {})


def test_the_undo_of_a_retry_takes_back_a_call_on_which_its_model_has_insisted_too(desk):
    def book_any() -> None:
        desk.book(uuid.uuid4().hex)

    tools = protect([desk.book, book_any], contracts=[contract("book_any", effect="none")], chat="keep", undo_for="1h")
    send(tools, "m1", ("book_any", {}), is_interrupted=True)
    send(tools, "m1", ("book_any", {}), ("book_any", {}))
    assert (undo("m1", thread="ada").text(), desk.booked) == ("Undone: a visit, a visit.", {})


@pytest.fixture
def seats(desk):
    """The airline's record, and a chat that changes it."""
    record = {"ada": "1A"}

    def move(who: str, seat: str) -> None:
        record[who] = seat

    declared = contract("move", effect="reversible", resources=["input.who"], label="seat {seat}", duplicates="allow")
    declared.capture(writes="input.seat")(lambda who: record[who])
    declared.restore(arguments={"who": "input.who", "seat": "captured"})(lambda who, seat: move(who, seat))
    return record, protect([move], contracts=[declared], chat="keep", undo_for="1h")


@pytest.mark.parametrize(
    ("moves", "named"), [(["9F", "9F"], "seat 9F"), (["9F", "3A", "9F"], "seat 9F, seat 3A, seat 9F")]
)
def test_a_value_that_is_set_again_is_one_change(seats, moves, named):
    record, tools = seats
    send(tools, "m1", *(("move", {"who": "ada", "seat": seat}) for seat in moves))
    outcome = read("m1")
    assert (outcome.text(), len(outcome.receipt.changes)) == (f"Done: {named}.", len(moves))
    assert (undo("m1", thread="ada").text(), record) == (f"Undone: {named}.", {"ada": "1A"})


def test_a_refusal_names_a_repeated_change_and_its_reason_once(seats):
    record, tools = seats
    send(tools, "m1", *[("move", {"who": "ada", "seat": "9F"})] * 2)
    record["ada"] = "2B"
    told = "Not undone, because it has been changed or used since: seat 9F."
    assert (undo("m1", thread="ada").text(), record) == (told, {"ada": "2B"})
