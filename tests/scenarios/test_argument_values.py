"""Realistic arguments and results: objects, models, timestamps, and results that were never received."""

from __future__ import annotations

import json
import unicodedata
from collections.abc import Iterable
from contextlib import suppress
from dataclasses import dataclass
from datetime import UTC, datetime, timedelta, timezone
from decimal import Decimal
from ipaddress import IPv4Address
from typing import Annotated, Any
from uuid import UUID

import pytest
from pydantic import AfterValidator, BaseModel, HttpUrl, SecretStr
from tests.support.pipeline import MemoryPipeline

from amends.producers import recorder, workflow
from amends.schemas.facts import Decision
from amends.schemas.policy import PastPivot, Policy
from amends.tools import (
    KEY,
    AlreadyDone,
    NotApproved,
    OutcomeUnknown,
    Present,
    Rejected,
    Step,
    compensable,
    current_step,
    irreversible,
)

NOON = datetime(2027, 7, 1, 12, tzinfo=timezone(timedelta(hours=2)))
ID = UUID("0f8fad5b-d9cb-469f-a165-70867728950e")


class Client:
    """Prints its address."""


class Customer:
    """Two of them print alike."""

    def __repr__(self) -> str:
        return "<Customer: John Smith>"


class BusyError(Exception):
    pass


def counting(**declared: Any) -> tuple[Any, list[object]]:
    made: list[object] = []

    @irreversible("shop.pay", **declared)
    def pay(what: object) -> int:
        made.append(what)
        return len(made)

    return pay, made


def resumed() -> workflow:
    return workflow("w", on_existing="resume", lease="1d", policy=Policy(past_pivot=PastPivot.FINISH))


# --- arguments --------------------------------------------------------------------------------------------------------


@pytest.mark.parametrize("options", [{}, {"tool_call_id": "a"}], ids=["plain code", "a model's"])
def test_a_resumed_agent_with_a_client_of_its_own_pays_once(pipeline: MemoryPipeline, options: dict[str, str]) -> None:
    pay, made = counting()
    for client in (Client(), Client()):
        with resumed() as scope:
            assert pay.options(**options)({"client": client, "cents": 500}) == 1
            scope.leave_open("1h")
    assert len(made) == 1


def test_opaque_arguments_are_told_apart_by_their_repr(pipeline: MemoryPipeline) -> None:
    pay, _ = counting()
    first, second = Client(), Client()
    with workflow("w"):
        assert [pay.options(tool_call_id=str(n))(each) for n, each in enumerate((first, second, first))] == [1, 2, 1]


@pytest.mark.parametrize("resuming", [False, True], ids=["in one scope", "resumed"])
def test_a_call_with_ambiguous_object_arguments_is_neither_answered_from_the_record_nor_made(
    pipeline: MemoryPipeline, resuming: bool
) -> None:
    pay, made = counting()
    with resumed() as scope:
        pay.options(tool_call_id="a")(Customer())
        scope.leave_open("1h")
        if not resuming:
            with pytest.raises(OutcomeUnknown, match="pass ids"):
                pay.options(tool_call_id="b")(Customer())
    with resumed(), pytest.raises(OutcomeUnknown, match="pass ids"):
        pay.options(tool_call_id="b")(Customer())
    assert len(made) == 1


def test_no_approval_is_requested_for_arguments_that_cannot_be_recorded(pipeline: MemoryPipeline) -> None:
    pay, made = counting(approval="24h")
    with workflow("w"), pytest.raises(Rejected, match="Customer cannot be recorded"):
        pay([Customer()])
    assert (made, pipeline.incidents) == ([], {})


class Hook(BaseModel):
    url: HttpUrl
    source: IPv4Address
    token: SecretStr


def test_addresses_and_masked_secrets_can_be_approved(pipeline: MemoryPipeline) -> None:
    pay, _ = counting(approval="24h")
    hook = Hook.model_validate({"url": "https://example.com/a", "source": "10.0.0.1", "token": "hunter2"})
    with workflow("w"), pytest.raises(NotApproved):
        pay.options(approval_within="1ms")(hook)
    assert b'"url":"https://example.com/a","source":"10.0.0.1"' in (pipeline.steps("w")[0].input_payload or b"")


@pytest.mark.parametrize(
    ("one", "other", "calls"),
    [
        (NOON, NOON.astimezone(UTC), 1),
        (NOON, NOON.replace(tzinfo=UTC), 2),
        (NOON.replace(tzinfo=UTC), NOON.replace(tzinfo=None), 2),
        (datetime.min.replace(tzinfo=NOON.tzinfo), datetime.min.replace(tzinfo=NOON.tzinfo), 1),
        ({"Émile", "Zoe"}, {unicodedata.normalize("NFD", "Émile"), "Zoe"}, 1),
        ({Decimal(10), 5}, {10, 5}, 1),
    ],
)
def test_times_and_sets_are_equal_by_value(pipeline: MemoryPipeline, one: object, other: object, calls: int) -> None:
    pay, made = counting()
    with workflow("w"):
        pay.options(tool_call_id="a")(one)
        pay.options(tool_call_id="b")(other)
    assert len(made) == calls


# --- results ----------------------------------------------------------------------------------------------------------


class Booking(BaseModel):
    id: str


class Option(BaseModel):
    id: str


class Doubled(BaseModel):
    cents: Annotated[int, AfterValidator(lambda cents: 2 * cents)]


@dataclass
class Stay:
    bookings: tuple[Booking, ...]
    since: datetime


@pytest.mark.parametrize(
    ("returns", "value"),
    [
        (Booking, Booking(id="bk_1")),
        (Stay | None, Stay((Booking(id="bk_1"),), NOON)),
        (dict[str, int], {"count": "5"}),
        (Booking, "what does not fit"),
        (Booking, {"id": "bk_1", "of a subclass": 1}),
        (Booking | Option, {"id": "bk_1"}),
        (Doubled, {"cents": 500}),
        (Iterable[str], ["a"]),
    ],
)
@pytest.mark.parametrize("duplicates", ["result", "refuse"])
def test_a_recorded_result_comes_back_as_what_the_tool_returned(
    pipeline: MemoryPipeline, returns: object, value: object, duplicates: Any
) -> None:
    def body() -> Any:
        return value

    body.__annotations__["return"] = returns
    book = irreversible("shop.book", duplicates=duplicates)(body)
    with workflow("w"):
        book.options(tool_call_id="a")()
        try:
            again = book.options(tool_call_id="b")()
        except AlreadyDone as done:
            again = done.output
    assert again == value


def test_a_resumed_agent_passes_a_call_without_a_result_that_an_operator_marked_present(
    pipeline: MemoryPipeline,
) -> None:
    @irreversible("shop.ship")
    def ship() -> None:
        raise TimeoutError

    with suppress(TimeoutError), resumed():
        ship()
    pipeline.work(60)
    pipeline.rule("unknown", Decision.PRESENT)
    with resumed():
        ship()
    assert pipeline.end() == ["SUCCEEDED"]


def test_a_resumed_agent_gets_the_202_response_if_the_callback_had_no_output(
    pipeline: MemoryPipeline,
) -> None:
    tokens: list[str] = []

    @compensable("shop.order", accepted_when="output.status == 'pending'")
    def order() -> dict[str, str]:
        tokens.append(current_step().callback_token())
        return {"id": "job_123456", "status": "pending"}

    with resumed() as scope:
        first = order()
        scope.leave_open("1h")
    pipeline.call_back(tokens[0], Present())
    with resumed():
        assert order() == first


@pytest.mark.parametrize(("found", "seen"), [(Present(), ["h_123456"]), (Present(None), None)])
def test_present_without_an_output_does_not_say_that_the_call_returned_nothing(
    pipeline: MemoryPipeline, found: Present, seen: object
) -> None:
    sends, undone = list[str](), list[object]()

    @compensable("shop.hold")
    def hold(*, idempotency_key: str = KEY) -> list[str]:
        sends.append(idempotency_key)
        if len(sends) == 1:
            raise TimeoutError
        return ["h_123456"]

    @hold.probe
    def is_held(step: Step) -> Present:
        return found

    @hold.undo(idempotency="natural", commutes=True)
    def release(step: Step) -> None:
        undone.append(step.output)

    with pipeline.failing(hold):
        hold()
    pipeline.work(120)
    assert (undone, pipeline.end()) == ([seen], ["COMPENSATED"])


# --- order ------------------------------------------------------------------------------------------------------------


@pytest.mark.parametrize(
    ("first", "output", "second", "resources"),
    [
        ("ref-0001", Client(), "ord_123456", []),
        ("ref-0001", json.dumps({"id": "ord_123456"}), "ord_123456", []),
        ("ref-0001", "Order ord_123456 was created.", "ord_123456", []),
        (ID, None, str(ID), ["input.ref"]),
        (1296269, None, "1296269", ["input.ref"]),
    ],
)
def test_a_step_that_uses_an_id_in_another_form_is_undone_first(
    pipeline: MemoryPipeline, first: object, output: object, second: str, resources: list[str]
) -> None:
    undone: list[str] = []

    @compensable("shop.make", resources=resources)
    def make(ref: object) -> object:
        return output

    @make.undo()
    def unmake() -> None:
        undone.append("make")

    @compensable("shop.use", resources=resources)
    def use(ref: str) -> None: ...

    @use.undo(refused_by=(BusyError,))
    def unuse() -> None:
        undone.append("use")
        if len(undone) == 1:
            raise BusyError

    with pipeline.failing(make, use):
        make(first)
        use(second)
    pipeline.work(30)
    assert undone == ["use", "use", "make"]


@pytest.mark.parametrize("told_by", ["its call", "a probe", "a callback"])
def test_an_id_that_is_too_long_to_record_never_reaches_an_undo_truncated(
    pipeline: MemoryPipeline, told_by: str
) -> None:
    ids, tokens, cancelled = {"handle": "h" * 2_001}, list[str](), list[str]()

    @compensable("shop.order")
    def order() -> None:
        tokens.append(current_step().callback_token())
        raise TimeoutError

    @order.undo(arguments={"handle": "external_resource_ids.handle"})
    def cancel(handle: str) -> None:
        cancelled.append(handle)

    if told_by == "a probe":
        order.probe(lambda: Present(external_resource_ids=ids))
    with pipeline.failing(order):
        if told_by == "its call":
            with recorder.step("shop.order", contract=order.tool.contract) as step:
                step.succeed(external_resource_ids=ids)
        else:
            order()
    if tokens and told_by == "a callback":
        pipeline.call_back(tokens[0], Present(external_resource_ids=ids))
    pipeline.work(60)
    assert (pipeline.end(), cancelled) == (["TURNED", "arguments_missing"], [])
