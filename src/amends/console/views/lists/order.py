"""Reads the order of a list, such as `tool` or `-amount:EUR`. No I/O."""

from __future__ import annotations

from collections.abc import Collection

from amends.console.views.lists.period import InvalidFilterError
from amends.schemas._record import Record
from amends.schemas.rules.amounts import is_currency

TIME = "time"
AMOUNT = "amount"
WORKFLOW_KEYS = (TIME, "workflow", "agent", "tenant", "calls", AMOUNT)
INCIDENT_KEYS = (TIME, "workflow", "tool", AMOUNT)
DEAD_LETTER_KEYS = (TIME, "workflow", "tool")


class Order(Record):
    """The order of a list. Rows with equal keys are ordered by time, in the same direction.

    Amounts in different currencies cannot be compared, so an order by amount names one currency. The rows without an
    amount in that currency come last.
    """

    key: str = TIME
    is_descending: bool = True
    currency: str = ""  # "" stands for the amounts whose currency is unknown

    def __str__(self) -> str:
        return f"{'-' * self.is_descending}{self.key}{f':{self.currency}' if self.key == AMOUNT else ''}"


NEWEST_FIRST = Order()


def parse_order(text: str, keys: Collection[str]) -> Order:
    """Read an order by one of `keys`. A leading minus sign reverses it. Empty text means newest first."""
    if not text:
        return NEWEST_FIRST
    key, colon, currency = text.removeprefix("-").partition(":")
    if key not in keys or (colon and key != AMOUNT):
        raise InvalidFilterError(f"This list cannot be sorted by {text[:60]!r}. Use one of: {', '.join(keys)}.")
    if key == AMOUNT and not (colon and (not currency or is_currency(currency.upper()))):
        raise InvalidFilterError("Amounts are sorted within one currency. Name it, as in -amount:EUR.")
    return Order(key, text.startswith("-"), currency.upper())
