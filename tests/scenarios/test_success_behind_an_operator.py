"""A turn goes on without two unanswered writes. The later one needs an operator, and the other waits behind it."""

import pytest

from amends.integrations.tool_loop import protect
from amends.schemas.policy import Around, Policy
from amends.testing import Sandbox
from amends.tools import Absent, Present, Step, compensable, reversible


def take_turn(sandbox, tools, calls):
    with tools.task(thread="chat") as task:
        for number, (name, arguments) in enumerate(calls):
            task.call_tools([(name, arguments, f"call-{number}")])
        sandbox.advance("8s")  # the model writes its answer
        task.finish("Sorry, that did not work.")
    return sandbox.phase(sandbox.workflows()[0]), [each.kind for each in sandbox.incidents()]


@pytest.fixture
def sandbox():
    with Sandbox() as opened:
        yield opened


def test_a_turn_ends_although_an_earlier_write_waits_behind_a_later_one_to_its_record(sandbox):
    seats, queued = {"booking-81723": "9F"}, []

    @reversible("set_seat", resources=["input.booking"], idempotency="natural")
    def set_seat(booking: str, seat: str) -> None:
        """Change the seat."""
        if queued:
            seats[booking] = queued[0]
        queued.append(seat)
        raise TimeoutError

    @set_seat.capture(writes="input.seat")
    def current_seat(booking: str) -> str:
        return seats[booking]

    @set_seat.restore(arguments={"booking": "input.booking", "seat": "captured"}, undos_per_minute=30)
    def put_back(booking: str, seat: str) -> None:
        seats[booking] = seat

    calls = [("set_seat", {"booking": "booking-81723", "seat": seat}) for seat in ("12A", "14C")]
    assert take_turn(sandbox, protect([set_seat], chat="keep"), calls) == ("SUCCEEDED", ["changed_since"])


def test_a_turn_ends_although_its_policy_halts_an_undo_behind_an_incident(sandbox):
    held = set()

    @compensable("hold", idempotency="natural", resources=["input.room"])
    def hold(room: str) -> None:
        """Hold a room."""
        held.add(room)
        raise TimeoutError

    @hold.undo(arguments={"room": "input.room"}, idempotency="natural", commutes=True)
    def release(room: str) -> None:
        held.discard(room)

    @hold.probe
    def is_held(step: Step) -> Present | Absent:
        return Present(None, evidence=f"key {step.key}") if held else Absent()

    @compensable("charge")
    def charge(cents: int) -> None:
        """Charge the card."""
        raise TimeoutError

    @charge.undo(arguments={"cents": "input.cents"})
    def refund(cents: int) -> None:
        raise AssertionError("nobody knows whether the card was charged")

    tools = protect([hold, charge], chat="keep", policy=Policy(around_waiting=Around.HALT))
    assert take_turn(sandbox, tools, [("hold", {"room": "12"}), ("charge", {"cents": 5})]) == ("SUCCEEDED", ["unknown"])
    assert held == {"12"}
    sandbox.decide(sandbox.incidents()[0], "mark-absent")
    assert (held, sandbox.incidents()) == (set(), [])
