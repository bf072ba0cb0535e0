"""The services finish an accepted undo of several turns without its caller. The shop's own books are the judge."""

import traceback
from contextlib import nullcontext

import pytest

from amends.integrations import answering
from amends.integrations.tool_loop import protect
from amends.producers import current_reference, receipt, undo, workflow
from amends.producers.execution.task_lookup import TaskLookup
from amends.schemas.attributes.undo_requests import UNDO_REQUEST
from amends.schemas.rules.undo_requests import CONFIRM, INTEND, WITHDRAW, build_request
from amends.testing import Sandbox
from amends.tools import KEY, LedgerUnavailable, compensable, read_only


class Shop:
    def __init__(self):
        self.undone = []

        @compensable("pay.charge", resources=["input.what"], key_ttl="7d")
        def charge(what: str, *, key: str = KEY) -> None: ...

        @compensable("post.ship", resources=["input.what"], key_ttl="7d")
        def ship(what: str, *, key: str = KEY) -> None: ...

        charge.undo(arguments={"what": "input.what"})(lambda what: self.undone.append(what))
        ship.undo(arguments={"what": "input.what"})(lambda what: self.undone.append(what))

        @read_only("desk.delegate")
        def delegate(what: str) -> None:
            with workflow("child", parent=current_reference()):
                charge(what)

        self.tools = protect([charge, ship, delegate], chat="keep", undo_for="1h")

    def say(self, tool, what):
        with answering(what) as turn, self.tools.task(thread="ada") as task:
            task.call_tools([(tool, {"what": what}, what)])
            task.finish("Done.")
        return turn.id


@pytest.fixture
def sandbox():
    with Sandbox() as opened:
        yield opened


@pytest.fixture
def shop(sandbox):
    return Shop()


@pytest.fixture
def around_confirmation(sandbox, monkeypatch):
    """Hold what happens just before and just after the caller's confirmation is written."""
    actions = {}
    write = sandbox.runtime.ledger.write

    def act_and_write(event, *args, **options):
        kind = event.attributes.get(UNDO_REQUEST)
        actions.get(("before", kind), lambda: None)()
        result = write(event, *args, **options)
        actions.get(("after", kind), lambda: None)()
        return result

    monkeypatch.setattr(sandbox.runtime.ledger, "write", act_and_write)
    return actions


def die():
    raise SystemExit


@pytest.mark.parametrize(("moment", "is_accepted"), [("before", False), ("after", True)])
def test_a_caller_that_dies_leaves_all_or_nothing(shop, sandbox, around_confirmation, moment, is_accepted):
    orders = [str(number) for number in range(13)]
    first, *_ = [shop.say("charge", order) for order in orders]
    around_confirmation[moment, CONFIRM] = die
    with pytest.raises(SystemExit):
        undo(first, later=True)
    sandbox.settle()
    assert (shop.undone, sandbox.incidents()) == (orders[::-1] if is_accepted else [], [])


def stall(shop, sandbox, tool="charge"):
    first = shop.say(tool, "payment")
    shop.say("charge", "tip")
    shop.say("ship", "parcel")
    sandbox.lose_undo_answer("post.ship")
    assert undo(first, later=True).needs_operator
    [incident] = sandbox.incidents()
    return first, incident


def test_older_turns_are_named_and_follow_an_operator_after_their_window(shop, sandbox):
    first, incident = stall(shop, sandbox)
    assert f"- {first}: pay.charge" in incident.detail
    assert (receipt(first).needs_operator, undo(first, later=True).needs_operator) == (True, True)
    shop.say("charge", "another order")
    sandbox.advance("3h")
    assert (shop.undone, receipt(first).can_undo) == (["parcel"], False)
    sandbox.decide(incident, "mark-undone")
    sandbox.settle()
    assert (shop.undone, sandbox.incidents()) == (["parcel", "tip", "payment"], [])


@pytest.mark.parametrize("tool", ["charge", "delegate"])
def test_an_operator_decides_on_a_turn_that_a_kept_call_may_rely_on(shop, sandbox, tool):
    _, incident = stall(shop, sandbox, tool)
    sandbox.decide(incident, "accept-loss")
    for decision in ("accept-loss", "undo-anyway"):
        sandbox.settle()
        [incident] = (each for each in sandbox.incidents() if each.kind != "child_waits")
        assert (incident.kind, incident.tool_name, shop.undone) == ("undo_withheld", "pay.charge", ["parcel"])
        sandbox.decide(incident, decision)
    sandbox.settle()
    assert (shop.undone, sandbox.incidents()) == (["parcel", "payment"], [])


@pytest.mark.parametrize("is_decisive", [True, False])
def test_a_turn_that_a_message_has_taken_over_is_not_undone(shop, sandbox, around_confirmation, is_decisive):
    first, last = shop.say("charge", "payment"), shop.say("ship", "parcel")
    withdrawal = build_request(sandbox.status(last if is_decisive else first), WITHDRAW, 0)
    around_confirmation["before", CONFIRM] = lambda: sandbox.runtime.ledger.write(withdrawal)
    result = undo(first, later=True)
    found = (result.refusal, shop.undone, [each.kind for each in sandbox.incidents()])
    assert found == (("busy", [], []) if is_decisive else ("", ["parcel"], ["undo_withheld"]))


@pytest.mark.parametrize(
    ("moment", "lookups", "words", "undone"),
    [
        (("after", INTEND), 0, "was not accepted", []),
        (("after", CONFIRM), 0, "not known whether", ["parcel", "payment"]),
        (("after", CONFIRM), 1, "The undo was accepted", ["parcel", "payment"]),
    ],
)
def test_an_outage_is_reported_truly(shop, sandbox, around_confirmation, monkeypatch, moment, lookups, words, undone):
    first = shop.say("charge", "payment")
    shop.say("ship", "parcel")
    answers = iter([TaskLookup.find] * lookups)

    def find(*given, **options):
        if (answer := next(answers, None)) is None:
            raise LedgerUnavailable("no processor answers")
        return answer(*given, **options)

    monkeypatch.setattr(sandbox.runtime.ledger, "follow", lambda *given: nullcontext)
    monkeypatch.setattr("amends.producers.undoing.exchange.LOOK_AGAIN_MS", 1)
    around_confirmation[moment] = lambda: monkeypatch.setattr(TaskLookup, "find", find)
    with pytest.raises(LedgerUnavailable, match=words) as raised:
        undo(first, later=True)
    assert "Nothing was done" not in "".join(traceback.format_exception(raised.value))
    sandbox.settle()
    assert shop.undone == undone
