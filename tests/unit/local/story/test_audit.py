"""The demo's audit detects effects that remain, are missing, or were applied or undone twice."""

from __future__ import annotations

import pytest

from amends.local.story.audit import ExpectedState, Kind, ServiceEffect, audit_effects

UNDONE: dict[str, dict[Kind, ExpectedState]] = {"o-1": {"charge": "undone", "label": "undone or never done"}}
KEPT: dict[str, dict[Kind, ExpectedState]] = {"o-1": {"charge": "standing"}}


def charge(undone: int, identity: str = "pi_1", order: str = "o-1") -> ServiceEffect:
    return ServiceEffect("charge", identity, order, undone)


def label(undone: int) -> ServiceEffect:
    return ServiceEffect("label", "lbl_1", "o-1", undone)


def test_the_expected_effects_give_no_problems() -> None:
    assert audit_effects([charge(1), label(1)], UNDONE) == []
    assert audit_effects([charge(1)], UNDONE) == []
    assert audit_effects([charge(0)], KEPT) == []


@pytest.mark.parametrize(
    ("things", "problem"),
    [
        ([charge(0)], "left behind: charge pi_1"),
        ([charge(1), label(0)], "left behind: label lbl_1"),
        ([charge(2)], "undone twice: charge pi_1"),
        ([charge(1), charge(1, "pi_2")], "done twice: 2 × charge for o-1"),
        ([], "missing: charge for o-1"),
        ([charge(1), charge(1, "pi_9", "o-9")], "unexpected: charge pi_9 of o-9"),
        ([charge(1), ServiceEffect("mail", "mail_1", "o-1", 0)], "unexpected: mail mail_1"),
    ],
)
def test_each_problem_is_named(things: list[ServiceEffect], problem: str) -> None:
    problems = audit_effects(things, UNDONE)
    assert len(problems) == 1
    assert problems[0].startswith(problem)


def test_undoing_an_effect_that_should_be_kept_is_a_problem() -> None:
    assert audit_effects([charge(1)], KEPT)[0].startswith("wrongly undone")
