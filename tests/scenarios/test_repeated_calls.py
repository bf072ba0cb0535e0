"""An agent repeats a call: after resuming, under an id that it has used, or during an unfinished rollback."""

from __future__ import annotations

import asyncio
from contextlib import nullcontext, suppress
from typing import Any

import pytest
from tests.support.pipeline import MemoryPipeline

from amends.producers import workflow
from amends.schemas.commands import Incident, Phase
from amends.schemas.facts import Decision, Party, Resolution, WorkflowEvent, WorkflowStatus
from amends.schemas.policy import Policy
from amends.tools import (
    KEY,
    Absent,
    OutcomeUnknown,
    Present,
    Rejected,
    Step,
    StillThere,
    Undone,
    compensable,
    current_step,
    irreversible,
    reversible,
)

pytestmark = pytest.mark.usefixtures("work_while_agents_wait")

SEAT = "seat_12A"


class DeclinedError(Exception):
    pass


class Hotel:
    """Its bookings have ids of their own. The first `declining` are refused."""

    def __init__(self, pipeline: MemoryPipeline, *, declining: int = 0, **declared: Any) -> None:
        self.rooms: dict[str, str] = {}
        self.calls = 0

        @compensable("shop.book", refused_by=(DeclinedError,), **declared)
        def book(room: str, *, idempotency_key: str = KEY) -> dict[str, str]:
            self.calls += 1
            if self.calls <= declining:
                raise DeclinedError
            self.rooms[f"bk_{self.calls}00"] = room
            return {"id": f"bk_{self.calls}00"}

        @book.undo(arguments={"booking": "output.id"}, idempotency="natural", commutes=True, agent_tool="shop.cancel")
        def unbook(booking: str) -> None:
            self.rooms.pop(booking, None)

        @irreversible("shop.cancel")
        def cancel(booking: str) -> None:
            del self.rooms[booking]

        self.book: Any = book
        self.cancel: Any = cancel
        pipeline.tools.add(book)


class Train:
    """A seat is held or not, whoever holds it. The first `losing` answers are lost."""

    def __init__(self, pipeline: MemoryPipeline, *, losing: int = 0) -> None:
        self.held: set[str] = set()
        self.tokens: list[str] = []

        @compensable("shop.hold")
        def hold(seat: str) -> dict[str, str]:
            self.held.add(seat)
            self.tokens.append(current_step().callback_token())
            if len(self.tokens) <= losing:
                raise TimeoutError
            return {"seat": seat}

        @hold.undo(arguments={"seat": "output.seat"}, idempotency="natural")
        def release(seat: str) -> None:
            self.held.discard(seat)

        @hold.verify
        def look(seat: str) -> StillThere | Undone:
            return StillThere() if seat in self.held else Undone()

        self.hold: Any = hold
        pipeline.tools.add(hold)


def resumed(id: str = "w") -> workflow:
    return workflow(id, on_existing="resume", lease="1d")


# --- resumed ----------------------------------------------------------------------------------------------------------


@pytest.mark.parametrize("idempotency", ["key", "neither"])
@pytest.mark.parametrize("first_try", ["refused", "stopped by a check"])
def test_a_resumed_agent_gets_the_try_that_succeeded_and_not_the_one_before_it(
    pipeline: MemoryPipeline, first_try: str, idempotency: str
) -> None:
    hotel, objections = Hotel(pipeline, declining=first_try == "refused", idempotency=idempotency), ["busy"]
    booked = []

    def check(*_: object) -> str | None:
        return objections.pop() if objections and first_try != "refused" else None

    for _ in range(3):
        with workflow("w", on_existing="resume", preflight=check) as scope:
            for _try in range(3):
                with suppress(DeclinedError, Rejected):
                    booked.append(hotel.book("101")["id"])
                    break
            scope.leave_open("3d")
    assert booked == [*hotel.rooms] * 3


def test_a_call_after_a_savepoint_is_not_a_retry_of_one_refused_before_it(
    pipeline: MemoryPipeline,
) -> None:
    hotel = Hotel(pipeline, declining=1)
    for _ in range(2):
        with resumed() as scope:
            with suppress(DeclinedError):
                hotel.book("101")
            scope.savepoint("s")
            assert hotel.book("101") == {"id": "bk_200"}
            scope.leave_open("3d")


def test_an_ambiguous_retry_is_neither_answered_from_the_record_twice_nor_made_again(
    pipeline: MemoryPipeline,
) -> None:
    hotel = Hotel(pipeline, declining=1)
    for is_resumed in (False, True):
        with resumed() as scope:
            with suppress(DeclinedError):
                hotel.book("101")
            hotel.book("102")
            with pytest.raises(OutcomeUnknown, match="call_id") if is_resumed else nullcontext():
                hotel.book("101")
            scope.leave_open("3d")
    assert list(hotel.rooms.values()) == ["102", "101"]


def test_a_call_for_one_object_is_not_taken_for_a_retry_of_the_call_for_another(pipeline: MemoryPipeline) -> None:
    hotel = Hotel(pipeline, declining=1)
    with resumed() as scope:
        with suppress(DeclinedError):
            hotel.book(object())
        hotel.book(object())
        scope.leave_open("3d")
    with resumed(), pytest.raises(OutcomeUnknown, match="pass ids"):
        hotel.book(object())


def test_alternatives_under_one_call_id_are_one_call_to_a_resumed_agent(pipeline: MemoryPipeline) -> None:
    hotel = Hotel(pipeline, declining=1, idempotency="neither")
    for _ in range(2):
        with resumed() as scope:
            try:
                hotel.book.options(call_id="a room")("101")
            except DeclinedError:
                hotel.book.options(call_id="a room")("102")
            scope.leave_open("3d")
    assert list(hotel.rooms.values()) == ["102"]


def test_a_resumed_parent_can_leave_out_the_work_of_a_child_that_has_finished(pipeline: MemoryPipeline) -> None:
    hotel = Hotel(pipeline)
    for is_last in (False, True):
        with resumed() as parent:
            with resumed("hotel") as child:
                if child.status() is not Phase.SUCCEEDED:
                    child.savepoint("s")
                    hotel.book("103")
                    child.undo_to("s")
                    hotel.book("102")
            if not is_last:
                parent.leave_open("3d")
    assert (list(hotel.rooms.values()), pipeline.end()) == (["102"], ["SUCCEEDED"])


# --- ids that a framework uses again ----------------------------------------------------------------------------------


@pytest.mark.parametrize(
    ("ids", "made"),
    [("0 0 0 0", "Ash Elm Oak Elm"), ("0 0 1 0", "Ash Elm Oak Elm"), ("a b c b", "Ash Elm Oak")],
    ids=["the same", "by place", "unique, and a task is run again"],
)
def test_a_value_is_set_back_under_an_id_that_it_had_before(pipeline: MemoryPipeline, ids: str, made: str) -> None:
    streets: list[str] = []

    @reversible("shop.move", idempotency="natural")
    def move(street: str) -> None:
        streets.append(street)

    for _ in range(2):
        with resumed() as scope:
            for id, street in zip(ids.split(), ("Ash", "Elm", "Oak", "Elm"), strict=True):
                for _again in range(2):
                    move.options(tool_call_id=id)(street)
            scope.leave_open("3d")
    assert streets == made.split()


def test_a_cancelled_booking_is_made_again_under_its_old_id(pipeline: MemoryPipeline) -> None:
    hotel = Hotel(pipeline)
    book, cancel = (tool.options(tool_call_id="call_0") for tool in (hotel.book, hotel.cancel))
    with workflow("w"):
        cancel(book("101")["id"])
        assert book("101") == {"id": "bk_200"}
        book("102")
        assert book("101") == {"id": "bk_200"}, "it stands, so it is a duplicate"
    assert hotel.rooms == {"bk_200": "101", "bk_300": "102"}


@pytest.mark.parametrize("duplicates", ["allow", "refuse", "result"])
@pytest.mark.parametrize("second", ["call_1", "call_0"], ids=["one message", "two messages"])
def test_a_task_that_is_run_again_is_answered_from_the_record(
    pipeline: MemoryPipeline, duplicates: str, second: str
) -> None:
    hotel = Hotel(pipeline, duplicates=duplicates)
    with workflow("w"):
        hotel.book.options(tool_call_id="call_0")("100")
        for _ in range(2):
            hotel.book.options(tool_call_id="call_0")("101")
            hotel.book.options(tool_call_id=second)("102")
    assert list(hotel.rooms.values()) == ["100", "101", "102"]


@pytest.mark.parametrize("by_model", [True, False], ids=["made by a model", "made in plain code"])
@pytest.mark.parametrize(("removed", "puts"), [("bucket-1", 2), ("bucket-2", 1)])
def test_a_call_is_made_again_if_the_agent_undid_the_step_that_covers_it(
    pipeline: MemoryPipeline, by_model: bool, removed: str, puts: int
) -> None:
    made: list[str] = []

    @compensable("shop.bucket")
    def bucket(name: str) -> None: ...

    @bucket.undo(arguments={"name": "input.name"}, agent_tool="shop.remove", covers=["shop.put"])
    def unbucket(name: str) -> None: ...

    @compensable("shop.put")
    def put(name: str, file: str) -> None:
        made.append(file)

    @irreversible("shop.remove")
    def remove(name: str) -> None: ...

    with workflow("w"):
        for name in ("bucket-1", "bucket-2"):
            (bucket.options(tool_call_id=name) if by_model else bucket)(name)
        put.options(tool_call_id="a")("bucket-1", "r.pdf")
        remove.options(tool_call_id="b")(removed)
        bucket.options(tool_call_id="c")(removed)
        put.options(tool_call_id="d")("bucket-1", "r.pdf")
    assert len(made) == puts


# --- behind an undoing ------------------------------------------------------------------------------------------------


@pytest.mark.parametrize("nested", [False, True], ids=["by itself", "by a child of its own"])
def test_a_failed_childs_resources_are_released_before_its_parent_retries(
    pipeline: MemoryPipeline, nested: bool
) -> None:
    train = Train(pipeline)
    with workflow("w", lease="1d"):
        with suppress(DeclinedError), workflow("first", confirm_within="60s"):
            with workflow("inner") if nested else nullcontext():
                train.hold(SEAT)
            raise DeclinedError
        assert not train.held
        with workflow("second"):
            train.hold(SEAT)
    pipeline.work(60)
    assert train.held == {SEAT}


@pytest.mark.parametrize(("again", "end"), [(SEAT, ["FINISHING", "undo_failed"]), ("seat_14C", ["SUCCEEDED"])])
def test_a_halted_undo_does_not_revert_a_later_call(pipeline: MemoryPipeline, again: str, end: list[str]) -> None:
    train = Train(pipeline)

    @irreversible("shop.mail", around_waiting="halt")
    def mail(seat: str) -> None: ...

    with resumed() as scope:
        scope.savepoint("s")
        mail(train.hold(SEAT)["seat"])
        scope.undo_to("s")
        train.hold(again)
    pipeline.rule("irreversible", Decision.ACCEPT_LOSS)
    pipeline.work(60)
    assert (train.held, pipeline.end()) == ({again}, end)


@pytest.mark.parametrize("later", ["refused", "undone", "stands"])
def test_an_undo_that_reads_its_step_waits_for_an_operator_only_while_a_later_call_is_in_effect(
    pipeline: MemoryPipeline, later: str
) -> None:
    held: set[str] = set()

    @compensable("shop.hold", refused_by=(DeclinedError,))
    def hold(seat: str, why: str = "") -> None:
        if seat in held and later == "refused":
            raise DeclinedError
        held.add(seat)

    @hold.undo(idempotency="natural", commutes=True)
    def release(step: Step) -> None:
        held.discard(step.input["seat"])

    @irreversible("shop.mail", around_waiting="halt")
    def mail(seat: str) -> None: ...

    pipeline.tools.add(hold)
    with suppress(TimeoutError), resumed() as scope:
        scope.savepoint("s")
        hold(SEAT)
        mail(SEAT)
        scope.undo_to("s")
        with suppress(DeclinedError):
            hold(SEAT, "another plan")
        if later == "undone":
            raise TimeoutError
    pipeline.rule("irreversible", Decision.ACCEPT_LOSS)
    pipeline.work(60)
    ends = {"refused": ["SUCCEEDED"], "undone": ["CLOSED_WITH_LOSS"], "stands": ["FINISHING", "undo_failed"]}
    assert (SEAT in held, pipeline.end()) == (later == "stands", ends[later])


def test_the_undo_of_a_call_discovered_late_does_not_revert_a_later_call(pipeline: MemoryPipeline) -> None:
    train = Train(pipeline, losing=1)
    with resumed() as scope:
        scope.savepoint("s")
        with suppress(TimeoutError):
            train.hold(SEAT)
        scope.undo_to("s", within="10m")
        train.hold(SEAT)
    pipeline.call_back(train.tokens[0], Present({"seat": SEAT}))
    pipeline.work(60)
    assert (train.held, pipeline.end()) == ({SEAT}, ["FINISHING", "undo_failed"])
    pipeline.rule("undo_failed", Decision.ACCEPT_LOSS)
    assert (train.held, pipeline.end()) == ({SEAT}, ["SUCCEEDED"])


def test_a_restore_over_an_equal_later_call_warns_the_operator_once(pipeline: MemoryPipeline) -> None:
    cities, is_locked = ["Rome"], True

    @reversible("shop.move", idempotency="natural")
    def move(city: str) -> None:
        cities.append(city)

    @move.capture(writes="input.city")
    def look() -> str:
        return cities[-1]

    @move.restore(arguments={"city": "captured"}, refused_by=(DeclinedError,), attempts=1)
    def put_back(city: str) -> None:
        if is_locked:
            raise DeclinedError
        cities.append(city)

    pipeline.tools.add(move)
    with resumed() as scope:
        scope.savepoint("s")
        move("Bonn")
        scope.undo_to("s")
        move("Bonn")
    is_locked = False
    pipeline.rule("undo_failed", Decision.RETRY)
    pipeline.work(60)
    assert cities[-1] == "Bonn"
    assert any("made again since" in each.detail for each in pipeline.incidents.values() if each.closed_at_ms is None)
    pipeline.rule("undo_failed", Decision.RETRY)
    pipeline.work(60)
    assert cities[-1] == "Rome"


def test_an_effect_restored_by_undoing_the_agents_own_cleanup_is_undone_too(pipeline: MemoryPipeline) -> None:
    carts: dict[str, list[str]] = {}

    @compensable("shop.cart")
    def cart() -> dict[str, str]:
        carts["cart_123"] = []
        return {"id": "cart_123"}

    @cart.undo(arguments={"cart": "output.id"}, agent_tool="shop.drop", covers=["shop.add"])
    def uncart(cart: str) -> None: ...

    @compensable("shop.add")
    def add(cart: str, item: str) -> None:
        carts[cart].append(item)

    @add.undo(arguments={"cart": "input.cart", "item": "input.item"}, idempotency="natural", commutes=True)
    def take_out(cart: str, item: str) -> None:
        carts[cart].remove(item)

    @reversible("shop.drop", idempotency="natural")
    def drop(cart: str) -> None:
        del carts[cart]

    @drop.capture
    def look(cart: str) -> list[str] | None:
        return carts.get(cart)

    @drop.restore(arguments={"cart": "input.cart", "items": "captured"})
    def put_back(cart: str, items: list[str]) -> None:
        carts[cart] = items

    pipeline.tools.add(cart, add, drop)
    with resumed() as scope:
        made = cart()["id"]
        scope.savepoint("s")
        add(made, "sku_777")
        drop(made)
        assert not scope.undo_to("s").open
    assert carts == {made: []}


def test_two_tasks_that_roll_back_together_make_two_separate_calls_afterwards(pipeline: MemoryPipeline) -> None:
    keys: list[str] = []

    @compensable("shop.book")
    async def book(room: str, *, idempotency_key: str = KEY) -> None:
        keys.append(idempotency_key)

    @book.undo()
    def unbook(*, idempotency_key: str = KEY) -> None: ...

    async def go_back(scope: workflow) -> None:
        await scope.undo_to_async("s")
        await book("single")

    async def run() -> None:
        async with resumed() as scope:
            await scope.savepoint_async("s")
            await book("suite")
            await asyncio.gather(go_back(scope), go_back(scope), asyncio.to_thread(pipeline.work, 5))

    pipeline.tools.add(book)
    asyncio.run(run())
    assert len(set(keys)) == 3


@pytest.mark.parametrize("first", [DeclinedError, TimeoutError], ids=["refused", "proven absent"])
def test_a_present_callback_for_a_call_known_to_have_had_no_effect_is_an_incident(
    pipeline: MemoryPipeline, first: type[Exception]
) -> None:
    tokens: list[str] = []

    @compensable("shop.charge", refused_by=(DeclinedError,))
    def charge(card: str) -> None:
        tokens.append(current_step().callback_token())
        if len(tokens) == 1:
            raise first

    with workflow("w"):
        with suppress(first):
            charge("card_1")
        pipeline.call_back(tokens[0], Absent())
        charge("card_1")
    assert pipeline.end() == ["SUCCEEDED"]
    pipeline.call_back(tokens[0], Present({"id": "ch_1"}))
    assert pipeline.end() == ["SUCCEEDED", "contradiction"]


class Orders:
    """A workflow claims success over an order that its remote only took, and of which it hears no more."""

    def __init__(self, pipeline: MemoryPipeline, policy: Policy | None = None) -> None:
        self.tokens: list[str] = []
        self.cancelled: list[str] = []

        @compensable("shop.order", idempotency="key", accepted_when="output.pending", done_within="60s")
        def order(item: str, *, key: str = KEY) -> dict[str, bool]:
            self.tokens.append(current_step().callback_token())
            return {"pending": True}

        order.undo(arguments={"item": "input.item"})(lambda item: self.cancelled.append(item))
        pipeline.tools.add(order)
        with workflow("w", policy=policy):
            order("cup")
        pipeline.work(70)
        assert pipeline.end() == ["FINISHING", "unknown"]


ROLLBACK = WorkflowEvent("w", 0, WorkflowStatus.ROLLBACK_REQUESTED, writer=Party.PERSON, by="bob")


def marked_undone(told: Incident) -> Resolution:
    return Resolution("w", Decision.MARK_UNDONE, Party.PERSON, "ann", step_id=told.step_id, version=told.version)


def test_a_decision_on_an_unknown_call_does_not_apply_to_a_later_accepted_resend(
    pipeline: MemoryPipeline,
) -> None:
    """Seen by the simulation (seed 111051484): the order was made after the decision, and stayed."""
    orders = Orders(pipeline)
    (told,) = pipeline.incidents.values()
    pipeline.add(ROLLBACK)
    pipeline.work(5)
    assert len(orders.tokens) == 2
    pipeline.add(marked_undone(told))
    pipeline.call_back(orders.tokens[1], Present())
    pipeline.work(10)
    assert (pipeline.end(), orders.cancelled) == (["COMPENSATED"], ["cup"])


def test_a_decision_on_a_reopened_and_closed_incident_does_not_apply_to_a_later_undo(pipeline: MemoryPipeline) -> None:
    orders = Orders(pipeline)
    pipeline.add(ROLLBACK)
    pipeline.work(400)
    (told,) = pipeline.incidents.values()
    pipeline.rule("unknown", Decision.MARK_ABSENT, by="bob")
    pipeline.call_back(orders.tokens[-1], Present())
    pipeline.add(marked_undone(told))
    pipeline.work(30)
    assert orders.cancelled == ["cup"]


def test_the_first_operators_decision_can_be_repeated_after_the_call_was_resent(pipeline: MemoryPipeline) -> None:
    orders = Orders(pipeline, Policy(second_person=frozenset({Decision.PRESENT})))
    pipeline.rule("unknown", Decision.PRESENT, by="ann")
    pipeline.add(ROLLBACK)
    pipeline.work(400)
    for by in ("bob", "ann"):
        assert orders.cancelled == []
        pipeline.rule("unknown", Decision.PRESENT, by=by)
        pipeline.work(30)
    assert (pipeline.end(), orders.cancelled) == (["COMPENSATED"], ["cup"])


def test_a_call_whose_202_may_have_been_lost_is_not_undone_before_the_service_may_have_finished(
    pipeline: MemoryPipeline,
) -> None:
    """Seen by the simulation (seed 112007357)."""
    seats: set[str] = set()

    @reversible("shop.hold", idempotency="key", accepted_when="output.pending", done_within="100s")
    def hold(seat: str, *, key: str = KEY) -> dict[str, bool]:
        raise TimeoutError

    hold.undo(arguments={"seat": "input.seat"}, idempotency="natural", commutes=True)(lambda seat: seats.discard(seat))
    with pipeline.failing(hold):
        hold(SEAT)
    pipeline.later(90, lambda: seats.add(SEAT))
    pipeline.work(200)
    assert (pipeline.end(), seats) == (["COMPENSATED"], set())
