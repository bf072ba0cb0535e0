"""Formats amounts for pages."""

from __future__ import annotations

from collections.abc import Mapping
from decimal import Decimal

from amends.schemas.rules.amounts import Money


def format_amount(money: Money) -> str:
    """Format an amount without its currency. Minor units are filled in, and nothing is rounded."""
    return money.number


def parse_totals(totals: Mapping[str, str]) -> list[Money]:
    """Convert the amounts of a bulk action, which are text by currency."""
    return [Money(Decimal(amount), currency) for currency, amount in totals.items() if amount]
