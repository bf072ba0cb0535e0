"""A receipt says only what the calendar shows, and an older turn is undone only if no later one relies on it."""

import asyncio
import threading
import uuid
from asyncio import CancelledError
from contextlib import suppress
from itertools import count

import pytest
from tests.support.kafka_helpers import eventually

from amends.integrations import answering, read_outcome, undo_last_request
from amends.integrations.tool_loop import protect
from amends.producers import receipt, undo, workflow
from amends.schemas.rules.labels import fill_label
from amends.testing import Sandbox
from amends.tools import KEY, InUse, NothingToUndo, StillThere, Undone, compensable, irreversible


class Calendar:
    def __init__(self):
        self.events = {}
        self.accepted = set()
        self.is_locked = False
        ids = (f"event-{number}" for number in count(1))

        def add(what):
            self.events[id := next(ids)] = what
            return id

        create = compensable("calendar.create", resources=["input.what"], label="{what}")(add)
        delete = compensable("calendar.delete", resources=["input.what"])(lambda what: self.events.pop(what))
        delete.undo(arguments={"title": "output"})(lambda title: add(title))

        @create.undo(arguments={"id": "output"})
        def remove(id):
            if self.is_locked:
                return InUse("the calendar is locked")
            del self.events[id]
            return Undone()

        @create.verify(guards=True)
        def check(id):
            if id in self.accepted:
                return InUse("Bob has accepted it")
            return StillThere() if id in self.events else Undone()

        mail = irreversible("mail.send", resources=["'outbox'"])(lambda what: None)
        self.tools = {"create": create, "delete": delete, "mail": mail, "undeclared": lambda what: None}

    def say(self, *calls, id=None, error=None, pauses=False, **options):
        tools = protect({**self.tools, "undo_last_request": undo_last_request}, chat="keep", undo_for="1d", **options)
        with answering(id or uuid.uuid4()) as turn, suppress(error or ()), tools.task(thread="ada") as task:
            for tool, _, what in (each.partition(" ") for each in calls):
                task.call_tools([(tool, {"what": what} if what else {}, uuid.uuid4().hex)])
            if error:
                raise error
            task.pause() if pauses else task.finish("Done.")
        return turn.id

    @property
    def titles(self):
        return sorted(self.events.values())


@pytest.fixture
def sandbox():
    with Sandbox() as opened:
        yield opened


@pytest.fixture
def calendar(sandbox):
    return Calendar()


def test_the_cause_of_a_refusal_reaches_the_application_but_not_the_customer(calendar):
    turn = calendar.say("create lunch", "create review")
    calendar.accepted.add("event-2")
    result = undo(turn)
    assert [each.cause for each in result.changes] == ["", "Bob has accepted it"]
    assert result.cause == "calendar.create: Bob has accepted it"
    assert result.text() == "Not undone, because it has been changed or used since: review. Not undone: lunch."
    assert ("Bob" in str(result.as_json()), "Bob" in str(result.as_json(causes=True))) == (False, True)
    assert calendar.titles == ["lunch", "review"]


@pytest.mark.parametrize("way", ["one turn", "edit", "two clicks", "the second turn has failed"])
def test_a_meeting_that_has_come_back_under_a_new_id_is_not_called_undone(calendar, way):
    first = calendar.say("create lunch", *(["delete event-1"] if way == "one turn" else []))
    if way == "the second turn has failed":
        tools = protect(calendar.tools, chat=True, undo_for="1d")
        with suppress(OSError), tools.task(thread="ada") as task:
            task.call_tools([("delete", {"what": "event-1"}, "call")])
            raise OSError
    elif way != "one turn":
        second = calendar.say("delete event-1")
    if way == "two clicks":
        undo(second)
    for shown in (undo(first, later=way == "edit"), receipt(first), undo(first)):
        assert (shown.refusal, shown.is_undone, calendar.titles) == ("missed", False, ["lunch"])
        assert "may still be in place" in shown.text()


def test_a_meeting_that_was_deleted_by_hand_counts_as_undone(calendar):
    turn = calendar.say("create lunch", "create review")
    del calendar.events["event-1"]
    result = undo(turn)
    assert (result.is_undone, result.text()) == (True, "Undone: review. Nothing was found to undo for: lunch.")


def test_a_receipt_says_when_an_operator_must_decide(calendar, sandbox):
    first = calendar.say("create lunch")
    calendar.say("create review")
    calendar.is_locked = True
    result = undo(first, later=True)
    assert (result.refusal, result.needs_operator, len(sandbox.incidents())) == ("", True, 1)
    assert ("try again" in result.text(), "our staff" in result.text()) == (False, True)


@pytest.mark.parametrize("later", ["create review", "mail see you"])
def test_an_older_turn_is_undone_beside_an_unrelated_one(calendar, later):
    first = calendar.say("create lunch")
    calendar.say(later)
    rest = calendar.titles[1:]
    assert (receipt(first).can_undo, receipt(first, keep_later=True).can_undo) == (False, True)
    assert (undo(first, keep_later=True).is_undone, calendar.titles) == (True, rest)


@pytest.mark.parametrize("later", ["create lunch", "delete event-1", "mail join event-1, please", "undeclared x"])
def test_an_older_turn_stays_if_a_later_one_may_rely_on_it(calendar, later):
    first = calendar.say("create lunch")
    calendar.say(later)
    before = calendar.titles
    result = undo(first, keep_later=True)
    assert (result.refusal, "may rely on it" in result.cause, calendar.titles) == ("later", True, before)
    assert not receipt(first, keep_later=True).can_undo


def test_an_older_turn_stays_while_a_later_one_is_paused(calendar):
    first = calendar.say("create lunch")
    calendar.say("create review", pauses=True)
    assert (undo(first, keep_later=True).refusal, calendar.titles) == ("later", ["lunch", "review"])


def test_an_irreversible_call_of_a_failed_child_prevents_the_undo(calendar):
    with workflow("job", undo_for="1h"):
        calendar.tools["create"]("lunch")
        with suppress(OSError), workflow("child"):
            calendar.tools["mail"]("invitation")
            raise OSError
    assert (undo("job").refusal, calendar.titles) == ("final", ["lunch"])


def test_each_answered_undo_that_goes_one_turn_further_back(calendar, sandbox):
    for title in "abc":
        calendar.say(f"create {title}")
    left = []
    for _ in range(4):
        sandbox.advance("1s")
        calendar.say("undo_last_request", "undo_last_request")
        left.append("".join(calendar.titles))
    assert left == ["ab", "a", "", ""]


@pytest.mark.parametrize("delay", ["1s", "5m"])
def test_undo_that_after_stop_leaves_the_turn_before_it(calendar, sandbox, delay):
    calendar.say("create lunch")
    calendar.say(error=CancelledError)
    sandbox.advance(delay)
    calendar.say("undo_last_request")
    assert calendar.titles == ["lunch"]
    calendar.say("undo_last_request")
    assert calendar.titles == []


@pytest.mark.parametrize("error", [TimeoutError, None], ids=["the turn is interrupted", "the service is down"])
def test_undo_that_goes_no_further_if_the_user_has_not_heard_that_it_worked(calendar, sandbox, error):
    calendar.say("create a")
    calendar.say("create b")
    if not error:
        sandbox.fail_undo("calendar.create", times=2)
    sandbox.advance("1s")
    calendar.say("undo_last_request", error=error, report_within="30s" if error else "200ms")
    for calls in ([], ["undo_last_request"]):
        sandbox.advance("10m")
        calendar.say(*calls)
    assert calendar.titles == ["a"]


@pytest.mark.parametrize("options", [{"reason": None}, {"reason": ValueError("wrong")}, {"run": None, "by": None}])
def test_a_missing_field_or_a_long_message_id_does_not_prevent_an_undo(calendar, options):
    calendar.say("create lunch", id="m" * 600)
    assert (undo("m" * 600, thread="ada", **options).is_undone, calendar.titles) == (True, [])


@pytest.mark.parametrize("error", [TimeoutError, CancelledError])
def test_undo_that_after_an_interrupted_retry_takes_back_the_first_try(calendar, error):
    calendar.say("create lunch", id="m1", error=TimeoutError)
    calendar.say(id="m1", error=error)
    calendar.say("undo_last_request")
    assert calendar.titles == []


def test_again_is_refused_after_a_job_was_cancelled_for_good(calendar):
    with workflow("job", undo_for="1h"):
        calendar.tools["create"]("lunch")
    assert undo("job", again=True, run=undo("job").run).refusal == "cancelled"


@pytest.mark.parametrize(
    ("label", "text"),
    [("{price:.2f}", "1.50"), ("{input.price}", "1.5"), ("{name:.2f}", "Ada"), ("{price:999999999999}", "1.5")],
)
def test_a_label_can_be_written_like_a_format_string(label, text):
    assert fill_label(label, {"price": 1.5, "name": "Ada"}) == text


def test_a_resend_of_an_undone_message_is_refused_without_a_false_reason(calendar):
    undo(calendar.say("create lunch", id="first"))
    tools = protect(calendar.tools, chat="keep", undo_for="1d")
    with answering("first", raise_refusals=False) as turn, tools.task(thread="ada") as task:
        task.call_tools([("create", {"what": "lunch"}, "call")])
    outcome = read_outcome("first", thread="ada", turn=turn)
    assert (turn.is_refused, outcome.text(), calendar.titles) == (True, "Undone: lunch.", [])


@pytest.mark.parametrize("result", [17, "Created order 17", '{"id": 17}', [{"id": 17}], {"order": 17}], ids=repr)
@pytest.mark.parametrize(("paid", "refusal"), [(17, "later"), (18, "")])
def test_a_later_turn_can_name_an_order_by_a_small_id(sandbox, result, paid, refusal):
    orders = {17}
    order = compensable("shop.order", resources=["input.item"])(lambda item: result)
    order.undo(arguments={})(lambda: orders.clear())
    pay = compensable("shop.pay", resources=["input.card"])(lambda card, order_id: None)
    pay.undo(arguments={})(lambda: None)
    chat = protect({"order": order, "pay": pay}, chat="keep", undo_for="1h")
    for name, arguments in {"order": {"item": "mug"}, "pay": {"card": "visa", "order_id": paid}}.items():
        with answering(name), chat.task(thread="ada") as task:
            task.call_tools([(name, arguments, name)])
            task.finish("Done.")
    assert (undo("order", thread="ada", keep_later=True).refusal, bool(orders)) == (refusal, bool(refusal))


def test_an_undo_whose_answer_was_lost_has_not_missed_its_record(sandbox):
    meetings = {"meeting-100"}
    create = compensable("calendar.create")(lambda: {"id": "meeting-100"})
    invite = compensable("calendar.invite")(lambda meeting: None)
    invite.undo(arguments={})(lambda: None)

    @create.undo(arguments={"id": "output.id"})
    def delete(id: str, key: str = KEY):
        return meetings.remove(id) if meetings else NothingToUndo("404")

    with workflow("job", undo_for="1h"):
        invite(create()["id"])
    sandbox.lose_undo_answer(create)
    undo("job")
    sandbox.advance("10m")
    assert (undo("job").is_undone, meetings) == (True, set())


def test_undo_that_goes_further_once_its_retry_has_been_answered(calendar, sandbox):
    for title in "ab":
        calendar.say(f"create {title}")
    for id, error in [("m1", ConnectionError), ("m1", None), ("m2", None)]:
        sandbox.advance("1s")
        calendar.say("undo_last_request", id=id, error=error)
        assert calendar.titles == (["a"] if id == "m1" else [])


def test_undo_that_goes_past_a_turn_that_the_button_has_undone(calendar, sandbox):
    calendar.say("create tea")
    undo(calendar.say("create coffee"))
    left = []
    for _ in range(2):
        sandbox.advance("1s")
        calendar.say("undo_last_request")
        left.append(calendar.titles)
    assert left == [["tea"], []]


def test_keep_later_leaves_another_message_that_has_reused_a_stopped_turns_call(calendar, sandbox):
    stopped = calendar.say("create rent", error=CancelledError)
    sandbox.advance("1s")
    calendar.say("create rent", "create milk")
    assert (undo(stopped, keep_later=True).refusal, calendar.titles) == ("later", ["milk", "rent"])


def test_an_older_turn_stays_while_a_later_one_may_rely_on_a_call_whose_undo_is_pending(calendar, sandbox):
    hold = compensable("seats.hold", resources=["input.what"])(lambda what: None)
    hold.undo(arguments={"seat": "input.what"})(lambda seat: InUse("the seat map is locked"))
    upgrade = compensable("seats.upgrade", resources=["input.what"])(lambda what: None)
    upgrade.undo(arguments={})(lambda: None)
    calendar.tools |= {"hold": hold, "upgrade": upgrade}
    sandbox.lose_answer(hold)
    first = calendar.say("create lunch", "hold 4A")
    sandbox.advance("15m")
    calendar.say("upgrade 4A")
    assert [each.state for each in receipt(first).changes] == ["undoable", "pending"]
    assert (undo(first, keep_later=True).refusal, calendar.titles) == ("later", ["lunch"])

    [incident] = sandbox.incidents()
    sandbox.decide(incident, "mark-undone")
    assert (undo(first, keep_later=True).is_undone, calendar.titles) == (True, [])


def test_a_tool_that_runs_to_its_end_after_stop_is_done(sandbox):
    has_begun, may_end = threading.Event(), threading.Event()

    @compensable("pay.charge", label="the payment")
    def charge(key: str = KEY) -> None:
        has_begun.set()
        may_end.wait(60)

    charge.undo()(lambda key=KEY: None)

    async def answer():
        async with protect([charge], chat="keep", undo_for="1d").task(thread="ada") as task:
            await task.call_tools_async([("charge", {}, "call")])

    async def stop():
        turn = asyncio.create_task(answer())
        await asyncio.to_thread(has_begun.wait, 60)
        turn.cancel()
        await asyncio.gather(turn, return_exceptions=True)
        may_end.set()

    with answering("first"):
        asyncio.run(stop())
    assert eventually(lambda: receipt("first", thread="ada").text() == "Done: the payment.")
