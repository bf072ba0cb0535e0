"""Kills each process between any two I/O operations, with each kind of service at each position in the workflow."""

from __future__ import annotations

import pytest
from tests.simulation.exhaustive import ROLES, double_kills, orders, play_with, points_of, single_kills
from tests.simulation.external_services import KINDS
from tests.simulation.tiers import tiered

pytestmark = pytest.mark.sampled

SHARES = 150
ORDERS_IN_CI = 4
"""The first four orders have every kind of service. The others move the kinds to the other positions."""


@pytest.mark.failure_case("C4")
@pytest.mark.parametrize("kinds", tiered(orders(), in_make_test=1, in_ci=ORDERS_IN_CI))
def test_a_kill_between_any_two_effects_breaks_no_promise(kinds: tuple[int, ...]) -> None:
    for faults in single_kills(kinds):
        result = play_with(kinds, faults)
        assert result.violations == [], f"{kinds} with {faults}"


@pytest.mark.parametrize("kinds", tiered(list(orders())[::4], in_make_test=0, in_ci=1))
def test_a_kill_at_any_point_of_a_rollback_to_a_savepoint_breaks_no_guarantee(kinds: tuple[int, ...]) -> None:
    """A process is killed during or after the rollback, and a resumed agent continues in the current epoch."""
    for faults in single_kills(kinds, goes_back=True):
        result = play_with(kinds, faults, goes_back=True)
        assert result.violations == [], f"{kinds} with {faults}"


@pytest.mark.parametrize("number", tiered(range(len(KINDS)), in_make_test=0, in_ci=ORDERS_IN_CI))
def test_two_kills_break_no_guarantee_either(number: int) -> None:
    """There are too many pairs of points, so each order of services tests a share of them."""
    kinds = list(orders())[number]
    for faults in double_kills(kinds, share=number, shares=SHARES):
        result = play_with(kinds, faults)
        assert result.violations == [], f"{kinds} with {faults}"


def test_the_orders_that_ci_runs_have_every_kind_of_service() -> None:
    assert {kind for kinds in list(orders())[:ORDERS_IN_CI] for kind in kinds} == set(range(len(KINDS)))


def test_every_role_has_points_to_be_killed_at() -> None:
    assert all(points_of(next(orders())).get(role, 0) > 5 for role in ROLES)
