"""Formats amounts for pages."""

from __future__ import annotations

from collections.abc import Mapping
from decimal import Decimal

from amends.schemas.rules.amounts import Money, minor_digits


def format_amount(money: Money) -> str:
    """Format an amount without its currency. Minor units are filled in, and nothing is rounded."""
    whole, _, fraction = f"{money.amount:,f}".partition(".")
    digits = minor_digits(money.currency) if len(money.currency) == 3 else 0
    return f"{whole}.{fraction.rstrip('0').ljust(digits, '0')}".rstrip(".")


def parse_totals(totals: Mapping[str, str]) -> list[Money]:
    """Convert the amounts of a bulk action, which are text by currency."""
    return [Money(Decimal(amount), currency) for currency, amount in totals.items() if amount]
