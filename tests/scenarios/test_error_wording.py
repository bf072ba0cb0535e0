"""A result that merely reads like an error undoes nothing. A declared error counts like an exception."""

from contextlib import suppress

import pytest

from amends.integrations.agents.errors import RolledBack
from amends.integrations.tool_loop import protect
from amends.testing import AgentKilled, Sandbox
from amends.tools import KEY, Absent, Present, compensable

AISLE = "Failed to get a window seat. Booked 3C."


@pytest.fixture
def sandbox():
    with Sandbox() as opened:
        yield opened


class Airline:
    """Its `book` returns `result`, and its `feed` always succeeds. `sold` is its books."""

    def __init__(self, sandbox, result=AISLE, *, acts=True, has_probe=True, **options):
        self.sandbox = sandbox
        self.sold = {}
        self.bookings = 0
        self.is_down = False

        @compensable("air.book", resources=["input.item"], key_ttl="24h", label="the {item}", **options)
        def book(item: str, key: str = KEY):
            self.bookings += 1
            if acts:
                self.sold[key] = item
            return result

        @compensable("air.feed", resources=["input.item"], key_ttl="24h")
        def feed(item: str, key: str = KEY) -> None:
            self.sold[key] = item

        def find(key: str = KEY) -> Present | Absent:
            if self.is_down:
                raise ConnectionRefusedError
            return Present(AISLE, evidence=key) if key in self.sold else Absent()

        def cancel(item: str) -> None:
            self.sold = {key: each for key, each in self.sold.items() if each != item}

        for tool in (book, feed):
            tool.undo(arguments={"item": "input.item"}, idempotency="natural", commutes=True)(cancel)
        if has_probe:
            book.probe(find)
        self.tools = {"book": book, "feed": feed}

    def turn(self, chat, then=lambda task: None):
        with suppress(RolledBack), protect(self.tools, chat=chat).task(thread="ada") as task:
            task.call_tools([("feed", {"item": "meal"}, "call_1")])
            task.call_tools([("book", {"item": "seat"}, "call_2")])
            then(task)
            task.finish("Done.")
        return task.run

    def read_books(self):
        self.is_down = False
        self.sandbox.advance("3h")
        return sorted(self.sold.values()), [each.kind for each in self.sandbox.incidents()]


@pytest.mark.parametrize(("chat", "options"), [("keep", {}), (False, {}), (False, {"settles_in": "30s"})])
def test_a_call_that_its_probe_finds_stays_and_the_notice_says_so(sandbox, chat, options):
    airline = Airline(sandbox, **options)
    assert airline.turn(chat).notice == "The seat was done."
    assert airline.read_books() == (["meal", "seat"], [])


@pytest.mark.parametrize("options", [{}, {"settles_in": "30s"}])
@pytest.mark.parametrize(("chat", "sold"), [("keep", ["meal"]), (False, [])])
def test_a_call_that_its_probe_does_not_find_has_failed(sandbox, chat, sold, options):
    airline = Airline(sandbox, acts=False, **options)
    airline.turn(chat)
    assert airline.read_books() == (sold, [])


@pytest.mark.parametrize("has_probe", [True, False])
@pytest.mark.parametrize("chat", ["keep", False])
def test_a_call_that_cannot_be_checked_is_neither_undone_nor_sent_again(sandbox, chat, has_probe):
    airline = Airline(sandbox, has_probe=has_probe)
    airline.is_down = True
    assert "is being checked" in airline.turn(chat).notice
    assert airline.read_books() == (["meal", "seat"], ["abandoned_call"])
    assert airline.bookings == 1


@pytest.mark.parametrize("error", [ConnectionError, AgentKilled])
def test_it_stays_if_its_turn_is_interrupted(sandbox, error):
    airline = Airline(sandbox)

    def interrupt(task):
        if error is ConnectionError:
            raise error
        sandbox.kill_in(airline.tools["feed"], after_effect=False)
        task.call_tools([("feed", {"item": "drink"}, "call_3")])

    with pytest.raises(error):
        airline.turn("keep", interrupt)
    assert "seat" in airline.read_books()[0]


@pytest.mark.parametrize(("chat", "sold"), [("keep", ["meal"]), (False, [])])
@pytest.mark.parametrize(
    ("result", "options"),
    [(AISLE, {"error_text": "Failed"}), ({"isError": True, "content": [{"type": "text", "text": AISLE}]}, {})],
)
def test_a_declared_or_flagged_error_is_undone(sandbox, chat, sold, result, options):
    airline = Airline(sandbox, result, **options)
    airline.turn(chat)
    assert airline.read_books() == (sold, [])


@pytest.mark.parametrize("chat", ["keep", False])
def test_the_wording_of_a_tool_around_a_finished_call_undoes_nothing(sandbox, chat):
    airline = Airline(sandbox, "Booked.")
    book = airline.tools["book"]

    def book_any(item: str) -> str:
        book(item)
        return AISLE

    airline.tools["book"] = book_any
    airline.turn(chat)
    assert airline.read_books() == (["meal", "seat"], [])
