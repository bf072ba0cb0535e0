"""A returned error needs no operator if the tool's capture shows no trace of the call."""

import asyncio
from contextlib import suppress

import pytest

from amends.integrations import RolledBack
from amends.integrations.tool_loop import protect
from amends.testing import Sandbox
from amends.tools import contract

REFUSED = ("move", "ada", "nowhere")
MOVE = ("move", "ada", "Oslo")
ERASE = ("erase", "ada", "")


class Crm:
    """A service with two tools that capture a record differently, and one conversation with it."""

    def __init__(self, sandbox):
        self.sandbox = sandbox
        self.cities = {"ada": "Rome", "bob": "Rome"}
        self.error = "Error: bad gateway"
        self.undo_result = None
        self.runs = 0
        self.capture_options = {}

    def protect(self, chat=True):
        def move(customer: str, city: str):
            self.runs += 1
            if city != "nowhere":
                self.cities[customer] = city
            return self.error if city in ("nowhere", "halfway") else "Moved."

        def erase(customer: str, city: str):
            return move(customer, city)

        def restore(customer, city):
            return self.undo_result or self.cities.update({customer: city})

        moving = contract("move", effect="reversible", resources=["input.customer"])
        moving.capture(lambda customer: self.cities[customer], **self.capture_options)
        moving.restore(arguments={"customer": "input.customer", "city": "captured"})(restore)
        erasing = contract("erase", effect="reversible", resources=["input.customer"])
        erasing.capture(lambda customer: {"city": self.cities[customer]})
        erasing.restore(arguments={"customer": "input.customer", "city": "captured.city"})(restore)
        noting = contract("note", effect="irreversible", resources=["input.customer"])
        tools = {"move": move, "erase": erase, "note": lambda customer, city: "Noted."}
        return protect(tools, contracts=[moving, erasing, noting], chat=chat)

    def turn(self, *calls, then=lambda: None, chat=True, resume=None):
        with self.protect(chat).task(thread="chat", resume=resume) as task:
            for number, (tool, customer, city) in enumerate(calls):
                task.call_tools([(tool, {"customer": customer, "city": city}, f"call_{number}")])
            then()
            task.finish("Done.")
        return task.run

    def incidents(self):
        self.sandbox.advance("2h")
        return [each.kind for each in self.sandbox.incidents()]


def fail():
    raise ConnectionError


@pytest.fixture
def crm():
    with Sandbox() as sandbox:
        yield Crm(sandbox)


@pytest.mark.parametrize("error", ["Error: unknown city", {"success": False}, '{"ok": false}'])
def test_an_error_that_changed_nothing_is_a_refusal_and_can_be_tried_again(crm, error):
    crm.error = error
    assert (crm.turn(REFUSED, REFUSED).notice, crm.runs, crm.incidents()) == ("move was not done.", 2, [])


def test_an_asynchronous_run_finds_the_refusal_too(crm):
    async def turn():
        async with crm.protect().task(thread="chat") as task:
            await task.call_tools_async([("move", {"customer": "ada", "city": "nowhere"}, "call_0")])
            task.finish("Done.")
        return task.run

    assert (asyncio.run(turn()).notice, crm.incidents()) == ("move was not done.", [])


@pytest.mark.parametrize("later", [[], [MOVE], [ERASE]])
def test_an_error_after_the_write_is_reported(crm, later):
    crm.error = {"success": False}
    crm.turn(("move", "ada", "halfway"), *later)
    assert crm.incidents() == ["abandoned_call" if later else "changed_since"]


def test_a_write_that_lands_before_the_reply_is_reported(crm):
    crm.error = {"success": False}
    crm.turn(REFUSED, then=lambda: crm.cities.update(ada="nowhere"))
    assert crm.incidents() == ["changed_since"]


def test_a_failed_write_that_is_restored_is_reported_as_undone(crm):
    crm.error = {"success": False}
    crm.capture_options = {"writes": "input.city"}
    assert crm.turn(("move", "ada", "halfway")).notice == "move was attempted, and any effect of it was then undone."
    assert (crm.cities["ada"], crm.incidents()) == ("Rome", [])


def test_a_write_whose_result_merely_reads_like_an_error_is_not_restored(crm):
    crm.capture_options = {"writes": "input.city"}
    crm.turn(("move", "ada", "halfway"))
    assert (crm.incidents(), crm.cities["ada"]) == (["abandoned_call"], "halfway")


@pytest.mark.parametrize("later", [[], [MOVE], [ERASE]])
def test_such_a_write_is_reported_whatever_follows_it(crm, later):
    crm.turn(("move", "ada", "halfway"), *later)
    cities = dict(crm.cities)
    assert (crm.incidents(), crm.cities) == (["abandoned_call"], cities)


def test_so_it_is_if_it_lands_before_the_reply(crm):
    crm.turn(REFUSED, then=lambda: crm.cities.update(ada="nowhere"))
    assert (crm.incidents(), crm.cities["ada"]) == (["abandoned_call"], "nowhere")


def test_so_it_is_if_its_capture_fails(crm):
    crm.turn(REFUSED, then=crm.cities.clear)
    assert crm.incidents() == ["abandoned_call"]


def test_a_call_without_a_capture_does_not_hide_a_late_write(crm):
    crm.turn(REFUSED)
    crm.turn(("note", "ada", ""))
    crm.cities["ada"] = "nowhere"
    assert crm.incidents() == ["contradiction"]


def test_a_capture_that_fails_is_no_proof(crm):
    crm.error = {"success": False}
    crm.turn(REFUSED, then=crm.cities.clear)
    assert crm.incidents() == ["undo_failed"]


@pytest.mark.parametrize("delay", ["20s", "85s"])
@pytest.mark.parametrize(("calls", "chat"), [([REFUSED], True), ([REFUSED], False), ([REFUSED, MOVE], True)])
def test_a_write_that_lands_late_is_reported(crm, delay, calls, chat):
    with suppress(RolledBack):
        crm.turn(*calls, chat=chat)
    crm.turn(("move", "bob", "Oslo"))
    crm.sandbox.advance(delay)
    crm.cities["ada"] = "nowhere"
    assert (crm.incidents(), crm.cities["ada"]) == (["contradiction"], "nowhere")


@pytest.mark.parametrize("failing", ["Oslo", "Bern"])
def test_a_later_turn_that_is_rolled_back_opens_no_incident(crm, failing):
    crm.turn(REFUSED)
    for city in ("Oslo", "Bern"):
        with suppress(ConnectionError):
            crm.turn(("move", "ada", city), then=fail if city == failing else lambda: None)
    assert crm.incidents() == []


def test_a_write_that_lands_after_that_of_a_later_turn_is_reported(crm):
    crm.turn(REFUSED)
    crm.turn(MOVE)
    crm.sandbox.advance("2m")
    assert not crm.sandbox.incidents()
    crm.cities["ada"] = "nowhere"
    assert crm.incidents() == ["contradiction"]


def test_a_second_try_does_not_hide_a_write_that_has_landed(crm):
    crm.turn(REFUSED)
    crm.cities["ada"] = "nowhere"
    crm.turn(MOVE)
    assert crm.incidents() == ["contradiction"]


@pytest.mark.parametrize("write", [MOVE, ERASE])
@pytest.mark.parametrize("chat", [True, False])
def test_a_write_of_a_later_turn_opens_no_incident(crm, write, chat):
    with suppress(RolledBack):
        crm.turn(REFUSED, chat=chat)
    crm.turn()
    crm.sandbox.advance("2m")
    crm.turn(write)
    assert (crm.incidents(), crm.cities["ada"]) == ([], write[2])


@pytest.mark.parametrize("write", [MOVE, ERASE])
def test_a_write_of_the_same_turn_opens_no_incident(crm, write):
    crm.turn(REFUSED, write)
    assert (crm.incidents(), crm.cities["ada"]) == ([], write[2])


@pytest.mark.parametrize("is_resumed", [True, False])
def test_a_write_after_a_pause_opens_no_incident(crm, is_resumed):
    with crm.protect().task(thread="chat") as paused:
        paused.call_tools([("move", {"customer": "ada", "city": "nowhere"}, "first")])
        paused.pause("a question")
    crm.sandbox.advance("2m")
    crm.turn(MOVE, resume=paused.state if is_resumed else None)
    assert (crm.incidents(), crm.cities["ada"]) == ([], "Oslo")


def test_the_rollback_of_its_own_task_opens_no_incident(crm):
    with pytest.raises(ConnectionError):
        crm.turn(MOVE, REFUSED, ERASE, then=fail)
    assert (crm.incidents(), crm.cities["ada"]) == ([], "Rome")


@pytest.mark.parametrize("error", ["Error: busy", {"success": False}, {"structuredContent": {"ok": False}}])
def test_an_undo_that_returns_an_error_is_not_done(crm, error):
    crm.undo_result = error
    with pytest.raises(ConnectionError):
        crm.turn(MOVE, then=fail)
    assert len(crm.incidents()) == 1


def test_a_last_call_of_an_unknown_tool_is_a_failure(crm):
    unknown = ("relocate", "bob", "Oslo")
    with pytest.raises(RolledBack, match="relocate"):
        crm.turn(MOVE, unknown, chat=False)
    assert crm.cities["ada"] == "Rome"
    assert crm.turn(unknown, MOVE, chat=False).failed == ()
    assert crm.turn(unknown).notice == "relocate was not done."
