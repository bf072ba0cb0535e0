"""Arguments that are pydantic models come back from the ledger unchanged."""

from __future__ import annotations

from collections.abc import Mapping
from types import MappingProxyType
from typing import Any

from pydantic import BaseModel, Field, model_validator
from tests.support.pipeline import MemoryPipeline

from amends.tools import (
    compensable,
    reversible,
)


class Address(BaseModel):
    city: str | None = None
    zip_code: str | None = Field(default=None, alias="zipCode")


class Patch(BaseModel):
    tag: str | None = None
    email: str | None = None
    addresses: list[Address] = []


def test_a_call_is_sent_again_with_the_fields_that_were_set_and_no_others(pipeline: MemoryPipeline) -> None:
    sent: list[object] = []

    @reversible("shop.patch", idempotency="natural")
    def patch(changes: Patch) -> None:
        sent.append(changes.model_dump(exclude_unset=True, by_alias=True))
        if len(sent) == 1:
            raise TimeoutError

    @patch.undo(arguments={}, idempotency="natural", commutes=True)
    def untag() -> None: ...

    with pipeline.failing(patch):
        patch(Patch(tag=None, addresses=[Address(city="Rome"), Address(zipCode="00100")]))
    pipeline.work(30)
    assert sent == [{"tag": None, "addresses": [{"city": "Rome"}, {"zipCode": "00100"}]}] * 2


def test_a_model_that_cannot_be_rebuilt_is_not_resent_as_something_else(pipeline: MemoryPipeline) -> None:
    sent: list[object] = []

    @reversible("shop.patch", idempotency="natural")
    def patch(changes: Any) -> None:
        sent.append(changes)
        raise TimeoutError

    @patch.undo(arguments={}, idempotency="natural", commutes=True)
    def untag() -> None: ...

    with pipeline.failing(patch):
        patch(Patch(tag="vip"))
    pipeline.work(300)
    assert (len(sent), pipeline.end()) == (1, ["COMPENSATED"])


def test_a_field_with_an_alias_keeps_its_value_for_capture_and_undo(pipeline: MemoryPipeline) -> None:
    held = {"00100": Address(city="Rome", zipCode="00100")}
    before = dict(held)

    @reversible("shop.rename")
    def rename(to: Address) -> None:
        held[str(to.zip_code)] = to

    @rename.capture
    def read(to: Address) -> Address | None:
        return held.get(str(to.zip_code))

    @rename.restore(arguments={"old": "captured"})
    def put_back(old: Address) -> None:
        held[str(old.zip_code)] = old

    with pipeline.failing(rename):
        rename(Address(city="Roma", zipCode="00100"))
    pipeline.work(30)
    assert (held, pipeline.end()) == (before, ["COMPENSATED"])


class Page(BaseModel, frozen=True):
    name: str = Field(alias="title")
    slug: str = Field(default="", alias="name")


def test_names_and_aliases_that_cross_and_models_in_any_container_are_sent_again_as_they_were(
    pipeline: MemoryPipeline,
) -> None:
    sent: list[list[str]] = []

    @reversible("shop.publish", idempotency="natural")
    def publish(pages: frozenset[Page], named: Mapping[str, Page]) -> None:
        sent.append(sorted(page.model_dump_json(exclude_unset=True) for page in (*pages, *named.values())))
        if len(sent) == 1:
            raise TimeoutError

    @publish.undo(arguments={}, idempotency="natural", commutes=True)
    def withdraw() -> None: ...

    with pipeline.failing(publish):
        publish(frozenset([Page(title="A", name="a"), Page(title="B")]), MappingProxyType({"c": Page(title="C")}))
    pipeline.work(30)
    assert sent == [sent[0]] * 2


class Charge(BaseModel):
    cents: int

    @model_validator(mode="before")
    @classmethod
    def _of_the_remote(cls, fields: dict[str, Any]) -> dict[str, Any]:
        return {"cents": fields.pop("amount", 0)}


def test_a_validator_that_transforms_its_input_gets_the_recorded_value(pipeline: MemoryPipeline) -> None:
    refunded: list[int] = []
    pay = compensable("shop.pay")(lambda: {"amount": 500})

    @pay.undo(arguments={"charge": "output"})
    def refund(charge: Charge) -> None:
        refunded.append(charge.cents)

    with pipeline.failing(pay):
        assert pay() == {"amount": 500}
    pipeline.work(10)
    assert refunded == [500]
