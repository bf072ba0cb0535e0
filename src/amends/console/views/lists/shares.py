"""Divides the amounts of a list among its rows, so that the sum of a column counts each call once. No I/O."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import NamedTuple

from amends.console.views.money import Money, add_money

CallId = tuple[str, int, str]
"""A workflow id, the offset at which the run began, and a step id."""


class Stake(NamedTuple):
    """The calls behind the amounts of one row, and the run that the row belongs to."""

    run: tuple[str, int]
    calls: Mapping[CallId, Money]
    is_closed: bool = False


def divide_amounts(stakes: Sequence[Stake]) -> list[tuple[Money, ...]]:
    """Return each row's share. A call that several rows include goes to an open one, and to the most specific.

    That is a row of the call's own run if there is one, and else the row with the fewest calls.
    """
    owners: dict[CallId, tuple[bool, bool, int, int]] = {}
    for number, stake in enumerate(stakes):
        for call in stake.calls:
            rank = stake.is_closed, call[:2] != stake.run, len(stake.calls), number
            owners[call] = min(rank, owners.get(call, rank))
    return [
        add_money(money for call, money in stake.calls.items() if owners[call][-1] == number)
        for number, stake in enumerate(stakes)
    ]
