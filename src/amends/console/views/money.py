"""Adds amounts exactly, per currency. No I/O."""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from decimal import MAX_PREC, Context, Decimal

from amends.schemas.rules.amounts import Money, money_of

__all__ = ["EXACT", "Money", "add_money", "parse_money", "read_amount"]

EXACT = Context(prec=MAX_PREC)


def add_money(amounts: Iterable[Money | None]) -> tuple[Money, ...]:
    """Return one total per currency, sorted by currency. A negative amount counts by its size, so none cancel out."""
    totals: dict[str, Decimal] = {}
    for money in amounts:
        if money is not None:
            totals[money.currency] = EXACT.add(totals.get(money.currency, 0), money.amount.copy_abs())
    return tuple(Money(total, currency) for currency, total in sorted(totals.items()))


def parse_money(amount: str | None, currency: str) -> Money | None:
    """Return the amount that the database stores as two texts, if there is one."""
    return None if amount is None else Money(Decimal(amount), currency)


def read_amount(attributes: Mapping[str, str]) -> Money | None:
    """Return the amount in the attributes of a step event, incident or dead letter, if there is a valid one."""
    return money_of(attributes)
