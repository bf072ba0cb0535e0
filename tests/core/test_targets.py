"""Which thing a call is about: an agent's own undo, a covering one and the guard take none for another. Real tools and
scopes on the real fold."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager, suppress
from typing import Any

import pytest
from tests.core.folded import Folded, folded_runtime

from amends.producers import workflow
from amends.tools import KEY, compensable, irreversible
from amends.tools.errors import ContractError, OutcomeUnknown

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
    return "extra_0001"


@add.undo(arguments={"extra": "output"}, idempotency="key", lane="default")
def remove(extra: str, *, idempotency_key: str = KEY) -> None: ...


@pytest.fixture
def folded() -> Iterator[Folded]:
    with folded_runtime() as found:
        yield found


@contextmanager
def failing(*free: object) -> Iterator[None]:
    FREE[:] = free
    with suppress(ZeroDivisionError), workflow("w"):
        yield
        raise ZeroDivisionError


def booked(room: str, plan: str = "") -> object:
    return book.options(tool_call_id=plan or room)(GUEST, room)["id"]


def ended(folded: Folded) -> tuple[str, list[str]]:
    """Return the phase, and the calls that had an undo of their own."""
    calls = {fact.step_id: fact.call_id for fact in folded.ledger.steps("w")}
    return folded.ledger.phase("w"), [calls[step_id] for step_id in folded.ledger.undone]


@pytest.mark.parametrize(("a", "b"), IDS)
def test_of_two_bookings_of_one_guest_the_one_is_undone_that_its_agent_left(folded: Folded, a: Any, b: Any) -> None:
    with failing(a, b):
        booked("A")
        booked("B")
        cancel(GUEST, a, nights=6)
    assert ended(folded) == ("COMPENSATED", ["B"])


def test_a_person_decides_where_nobody_can_tell_which_booking_its_agent_cancelled(folded: Folded) -> None:
    with failing(5):
        cancel(GUEST, number=booked("A"))
    assert ended(folded) == ("TURNED", [])


@pytest.mark.parametrize(("a", "b"), IDS)
def test_an_undo_covers_what_names_its_target_not_its_owner(folded: Folded, a: Any, b: Any) -> None:
    with failing(a):
        booked("A")
        add.options(call_id="to A")(GUEST, "htl_00001", a)
        add.options(call_id="to another")(GUEST, "htl_00001", b)
    assert ended(folded) == ("COMPENSATED", ["to another", "A"])


@pytest.mark.usefixtures("folded")
@pytest.mark.parametrize(("a", "b"), IDS)
def test_of_two_bookings_that_are_planned_again_the_cancelled_one_is_made_anew(a: Any, b: Any) -> None:
    with failing(a, b, "anew"):
        booked("A")
        cancel(GUEST, booked("B"))
        assert (booked("A", "A again"), booked("B", "B again")) == (a, "anew")


@pytest.mark.usefixtures("folded")
def test_a_booking_that_may_be_cancelled_is_neither_handed_back_nor_made_anew() -> None:
    with failing(5, 6):
        cancel(GUEST, number=booked("A"))
        with pytest.raises(OutcomeUnknown):
            booked("A", "A again")


@pytest.mark.usefixtures("folded")
def test_the_id_of_another_tools_call_is_refused_and_not_answered_with_its_result() -> None:
    with failing(5):
        book.options(call_id="line-1")(GUEST, "A")
        with pytest.raises(ContractError, match=r"'line-1' names a call of targets\.book"):
            cancel.options(call_id="line-1")(GUEST, 5)


def test_what_is_built_on_a_call_that_was_planned_again_is_built_on_the_step_that_answered_it(folded: Folded) -> None:
    with failing(5, 6):
        booked("A")
        booked("A", "A again")
        book.options(after=["A again"])("cus_99999", "B")
    first, *_, last_started, _ = folded.ledger.steps("w")
    assert last_started.after == (first.step_id,)
