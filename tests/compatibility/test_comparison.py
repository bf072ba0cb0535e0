"""The comparison reports breaking changes and accepts additions."""

from __future__ import annotations

import copy
from collections.abc import Callable
from typing import Any

import pytest
from tests.compatibility.comparison import breaking_changes
from tests.compatibility.python_api import describe
from tests.compatibility.surface import last_release

VERSION, RELEASE = last_release()


def charge(customer: str, amount: int = 100, *, currency: str = "EUR") -> None:
    """The released function of the signature tests."""


@pytest.mark.parametrize(
    ("changed", "expected"),
    [
        (lambda customer, amount=100: None, "parameter currency was removed"),
        (lambda customer, cents=100, *, currency="EUR": None, "parameter amount was removed"),
        (lambda customer, amount=200, *, currency="EUR": None, "the default of amount changed from 100 to 200"),
        (lambda customer, amount, *, currency="EUR": None, "the default of amount changed from 100 to no default"),
        (lambda customer, amount=100, *, currency="EUR", key: None, "parameter key is new and required"),
        (lambda customer, key="", amount=100, *, currency="EUR": None, "parameter amount moved from position 1 to 2"),
        (
            lambda customer, *, amount=100, currency="EUR": None,
            "parameter amount changed from positional_or_keyword to keyword_only",
        ),
    ],
)
def test_a_breaking_change_of_a_signature_is_reported(changed: object, expected: str) -> None:
    assert breaking_changes(describe(charge), describe(changed), "charge") == [f"charge: {expected}"]


@pytest.mark.parametrize(
    "changed",
    [
        lambda customer, amount=100, *, currency="EUR": None,
        lambda customer, amount=100, note="", *, key=None, currency="EUR": None,
        lambda customer="", amount=100, currency="EUR", **options: None,
    ],
)
def test_a_signature_may_accept_more(changed: object) -> None:
    assert breaking_changes(describe(charge), describe(changed), "charge") == []


def test_parameters_that_callers_cannot_name_may_be_renamed() -> None:
    released, changed = describe(lambda a, /, *args, **kwargs: None), describe(lambda b, /, *rest, **options: None)
    assert breaking_changes(released, changed, "f") == []


def changes_after(edit: Callable[[Any], object]) -> list[str]:
    current = copy.deepcopy(RELEASE)
    edit(current)
    return breaking_changes(RELEASE, current, VERSION)


def rename(mapping: dict[str, Any], old: str, new: str) -> None:
    mapping[new] = mapping.pop(old)


@pytest.mark.parametrize(
    ("edit", "expected"),
    [
        (lambda s: s["names"].pop("amends.tools.compensable"), "amends.tools.compensable was removed"),
        (lambda s: s["names"]["amends.tools.compensable"]["options"].pop("lease"), "lease was removed"),
        (lambda s: s["commands"].pop("amends incidents resolve"), "amends incidents resolve was removed"),
        (lambda s: s["metrics"]["console"].pop("amends_money_at_risk"), "amends_money_at_risk was removed"),
        (lambda s: s["console_api"].pop("POST /api/v1/actions"), "POST /api/v1/actions was removed"),
        (lambda s: s["helm_values"]["values.yaml"].remove("image.tag"), "image.tag was removed"),
        (lambda s: s["json_keys"]["amends approvals show"].remove("told"), "told was removed"),
        (lambda s: rename(s["names"]["amends.producers.workflow"]["members"], "undo_to", "x"), "undo_to was removed"),
        (
            lambda s: rename(s["exceptions"], "amends.producers.outcome.NotDone", "amends.NotDone"),
            "NotDone was removed",
        ),
        (lambda s: s["settings"]["kafka"]["partitions"].update(default="4"), "default: changed from 8 to 4"),
        (lambda s: s["settings"]["kafka"].update(region={"required": True}), "region is new and required"),
        (lambda s: s["commands"]["amends acls"]["options"].update({"--x": {"required": True}}), "is new and required"),
    ],
)
def test_a_breaking_change_of_the_surface_is_reported(edit: Callable[[Any], object], expected: str) -> None:
    (change,) = changes_after(edit)
    assert change.endswith(expected)


@pytest.mark.parametrize(
    "edit",
    [
        lambda s: s["names"].update({"amends.tools.new": describe(charge)}),
        lambda s: s["helm_values"]["values.yaml"].append("region"),
        lambda s: s["settings"]["kafka"].update(region={"default": "None"}),
        lambda s: s["commands"].update({"amends new": {"options": {"--reason": {"required": True}}}}),
        lambda s: s["commands"]["amends contain"]["options"]["--reason"].pop("required"),
    ],
)
def test_the_surface_may_grow(edit: Callable[[Any], object]) -> None:
    assert changes_after(edit) == []
