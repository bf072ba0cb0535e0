"""An agent's own undo, a covering undo and the duplicate-call check never confuse the targets of two calls.

The tests use real tools and workflow scopes on the real state machine.
"""

from __future__ import annotations

import io
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from dataclasses import make_dataclass
from typing import Any

import pytest
from tests.support.processed_ledger import ProcessedRuntime, processed_runtime

from amends.processors.output import status
from amends.producers import workflow
from amends.schemas.payload.codec import encode_payload
from amends.schemas.rules.data_flow import ids_in, target_of, values_in
from amends.tools import KEY, compensable, irreversible, options
from amends.tools.errors import AlreadyDone, ContractError, OutcomeUnknown

GUEST = "cus_12345"
IDS = [(5, 6), ("bk_0005", "bk_0006")]
FREE: list[object] = []
"""The ids that the hotel gives next."""


@compensable("targets.book")
def book(guest: str, room: str) -> dict[str, Any]:
    return {"id": FREE.pop(0), "guest": guest, "hotel": "htl_00001"}


@book.undo(
    arguments={"guest": "input.guest", "booking": "output.id", "why": "'failed'"},
    idempotency="key",
    lane="default",
    agent_tool="targets.cancel",
    covers=["targets.add"],
)
def unbook(guest: str, booking: object, why: str, *, idempotency_key: str = KEY) -> None: ...


@irreversible("targets.cancel")
def cancel(guest: str, booking: object = None, *, nights: int = 1, number: object = None) -> None: ...


@compensable("targets.add")
def add(guest: str, hotel: str, booking: object) -> str:
    return f"extra_of_{booking}"


@add.undo(arguments={"extra": "output"}, idempotency="key", lane="default")
def remove(extra: str, *, idempotency_key: str = KEY) -> None: ...


RULES: list[tuple[str, str]] = []
CUT: list[Exception] = []


@compensable("targets.allow", resources=["input.source"])
def allow(source: str, to: str) -> dict[str, str]:
    RULES.append((source, to))
    return {"network": "net_0001"}


@allow.undo(
    arguments={"source": "input.source", "to": "input.to"},
    idempotency="key",
    lane="default",
    agent_tool="targets.revoke",
    covers=["targets.label"],
)
def disallow(source: str, to: str, *, idempotency_key: str = KEY) -> None: ...


@compensable("targets.revoke")
def revoke(source: str, to: str) -> None:
    RULES.remove((source, to))
    if CUT:
        raise CUT.pop()


@compensable("targets.label", resources=["input.source"])
def label(network: str, source: str, to: str) -> None: ...


@revoke.undo(arguments={}, idempotency="key", lane="default")
def unrevoke(*, idempotency_key: str = KEY) -> None: ...


@label.undo(arguments={}, idempotency="key", lane="default")
def unlabel(*, idempotency_key: str = KEY) -> None: ...


class Desk:
    @irreversible("targets.send")
    def send(self, what: object) -> object:
        return FREE.pop(0)


@pytest.fixture
def processed() -> Iterator[ProcessedRuntime]:
    with processed_runtime() as found:
        yield found


@contextmanager
def failing(*free: object) -> Iterator[workflow]:
    FREE[:], RULES[:] = free, ()
    with suppress(ZeroDivisionError), workflow("w") as wf:
        yield wf
        raise ZeroDivisionError


def booked(room: str, plan: str = "") -> object:
    return book.options(tool_call_id=plan or room)(GUEST, room)["id"]


def ended(processed: ProcessedRuntime) -> tuple[str, list[str]]:
    """Return the phase, and the calls that had an undo of their own."""
    calls = {event.step_id: event.call_id for event in processed.ledger.steps("w")}
    return processed.ledger.phase("w"), [calls[step_id] for step_id in processed.ledger.undone]


@pytest.mark.parametrize(("a", "b"), IDS)
def test_of_two_bookings_of_one_guest_only_the_one_that_the_agent_did_not_cancel_is_undone(
    processed: ProcessedRuntime, a: Any, b: Any
) -> None:
    with failing(a, b):
        booked("A")
        booked("B")
        cancel(GUEST, a, nights=6)
    assert ended(processed) == ("COMPENSATED", ["B"])


def test_a_resumed_agent_can_cancel_a_booking_from_before_the_pause(
    processed: ProcessedRuntime,
) -> None:
    FREE[:] = [5]
    with workflow("w") as wf:
        booked("A")
        wf.leave_open("1h")
    with suppress(ZeroDivisionError), workflow("w", on_existing="resume"):
        cancel(GUEST, 5)
        raise ZeroDivisionError
    assert ended(processed) == ("COMPENSATED", [])


def test_an_operator_decides_if_it_is_unclear_which_booking_the_agent_cancelled(processed: ProcessedRuntime) -> None:
    with failing(5):
        cancel(GUEST, number=booked("A"))
    assert ended(processed) == ("TURNED", [])


@pytest.mark.parametrize(("a", "b"), IDS)
def test_an_undo_covers_calls_that_name_its_target_and_not_those_that_name_its_owner(
    processed: ProcessedRuntime, a: Any, b: Any
) -> None:
    with failing(a):
        booked("A")
        add.options(call_id="to A")(GUEST, "htl_00001", a)
        add.options(call_id="to another")(GUEST, "htl_00001", b)
    assert ended(processed) == ("COMPENSATED", ["to another", "A"])


@pytest.mark.usefixtures("processed")
@pytest.mark.parametrize(("a", "b"), IDS)
def test_of_two_replanned_bookings_only_the_cancelled_one_is_made_again(a: Any, b: Any) -> None:
    with failing(a, b, "anew"):
        booked("A")
        cancel(GUEST, booked("B"))
        assert (booked("A", "A again"), booked("B", "B again")) == (a, "anew")


@pytest.mark.usefixtures("processed")
def test_a_possibly_cancelled_booking_is_neither_answered_from_the_record_nor_made_again() -> None:
    with failing(5, 6):
        cancel(GUEST, number=booked("A"))
        with pytest.raises(OutcomeUnknown):
            booked("A", "A again")


@pytest.mark.usefixtures("processed")
def test_the_id_of_another_tools_call_is_refused_and_not_answered_with_its_result() -> None:
    with failing(5):
        book.options(call_id="line-1")(GUEST, "A")
        with pytest.raises(ContractError, match=r"'line-1' already identifies a call of targets\.book"):
            cancel.options(call_id="line-1")(GUEST, 5)


def test_a_dependency_on_a_replanned_call_refers_to_the_step_that_answered_it(
    processed: ProcessedRuntime,
) -> None:
    with failing(5, 6):
        booked("A")
        booked("A", "A again")
        book.options(after=["A again"])("cus_99999", "B")
    first, *_, last_started, _ = processed.ledger.steps("w")
    assert last_started.after == (first.step_id,)


def test_two_ids_in_swapped_order_are_a_different_target(processed: ProcessedRuntime) -> None:
    with failing():
        allow.options(call_id="there")("sg-web", "sg-db")
        allow.options(call_id="back")("sg-db", "sg-web")
        revoke("sg-web", "sg-db")
    assert ended(processed) == ("COMPENSATED", ["back"])


def test_neither_a_shared_resource_nor_a_part_of_the_output_makes_a_call_covered(processed: ProcessedRuntime) -> None:
    with failing():
        allow.options(call_id="rule")("sg-web", "sg-db")
        label.options(call_id="of another")("net_0001", "sg-web", "sg-mail")
    assert ended(processed) == ("COMPENSATED", ["of another", "rule"])


@pytest.mark.usefixtures("processed")
def test_an_agent_can_revert_a_repeated_call_again_and_a_third_revert_is_harmless() -> None:
    with failing():
        for number, tool in enumerate((allow, revoke, allow, revoke, revoke)):
            tool.options(tool_call_id=str(number))("sg-web", "sg-db")
        assert RULES == []


@pytest.mark.usefixtures("processed")
@pytest.mark.parametrize("revoking", ["unknown", "undone"])
def test_a_possibly_revoked_call_is_neither_answered_from_the_record_nor_made_again(revoking: str) -> None:
    with failing() as wf:
        allow.options(tool_call_id="first")("sg-web", "sg-db")
        wf.savepoint("allowed")
        CUT[:] = [TimeoutError()] * (revoking == "unknown")
        with suppress(TimeoutError):
            revoke("sg-web", "sg-db")
            wf.undo_to("allowed")
        with pytest.raises(OutcomeUnknown):
            allow.options(tool_call_id="again")("sg-web", "sg-db")


@pytest.mark.usefixtures("processed")
def test_a_different_call_with_an_equal_record_does_not_get_the_first_ones_result() -> None:
    buy, sell, desk = make_dataclass("Buy", ["count"]), make_dataclass("Sell", ["count"]), Desk()
    with failing(*range(9)):
        assert options(desk.send, tool_call_id="a")(buy(1)) == options(desk.send, tool_call_id="b")(buy(1))
        for other, order in ((desk, sell(1)), (Desk(), buy(1))):
            with pytest.raises(AlreadyDone):
                options(other.send, tool_call_id="c")(order)
        assert len({options(desk.send, tool_call_id=f"file {n}")(io.BytesIO()) for n in range(6)}) == 6


@pytest.mark.usefixtures("processed")
def test_a_long_rollback_report_omits_undone_steps_and_keeps_open_ones(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(status, "STEPS_MAX", 2)
    with failing(1) as wf:
        wf.savepoint("begun")
        Desk().send("a mail")
        for to in ("sg-a", "sg-b", "sg-c"):
            allow("sg-web", to)
        assert [step.tool_name for step in wf.undo_to("begun").open] == ["targets.send"]


@pytest.mark.parametrize(
    ("undo", "call", "is_about"),
    [
        ({"booking": "bk_0001"}, {"id": "bk_0001"}, "surely"),
        ({"booking": 5}, {"booking": "5"}, "surely"),
        ({}, {"id": "bk_0001"}, "surely"),
        ({"booking": 5}, {"id": 5}, "perhaps"),
        ({"booking": "bk_0001", "guest": GUEST}, {"booking": "bk_0001"}, "perhaps"),
        ({"booking": "bk_0001", "amount": 500}, {"booking": "bk_0001", "amount": 100}, "perhaps"),
        ({"booking": 5}, {"booking": 99}, "not"),
        ({}, {"id": "bk_9999"}, "not"),
        ({"booking": "bk_0001", "guest": GUEST}, {"id": "bk_9999", "guest": GUEST}, "not"),
        ({"source": "sg-web", "to": "sg-db"}, {"source": "sg-web", "to": "sg-mail"}, "not"),
    ],
)
def test_a_call_is_matched_to_an_undo_target_surely_possibly_or_not_at_all(
    undo: dict[str, Any], call: dict[str, Any], is_about: str
) -> None:
    target = target_of(encode_payload(undo), {}, frozenset(ids_in("bk_0001")))
    uses = (*ids_in(call), *values_in(call, undo))
    assert (target.is_named_by(uses), target.may_be_meant_by(uses)) == (is_about == "surely", is_about != "not")
