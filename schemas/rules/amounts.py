"""What is at stake: a call's amount and currency, and a workflow's tenant and release."""

from __future__ import annotations

import re
from collections.abc import Mapping
from dataclasses import dataclass
from decimal import Context, Decimal, InvalidOperation

from amends.schemas.attributes.calls import AMOUNT, CURRENCY
from amends.schemas.attributes.contracts import AMOUNT_UNIT

TENANT_CHARACTERS_MAX = 256
MAJOR = "major"
MINOR = "minor"

_DIGITS_MAX = 40
_EXACT = Context(prec=2 * _DIGITS_MAX)  # the thread's own context may round
_AMOUNT = re.compile(r"-?[0-9]{1,20}(\.[0-9]{1,18})?")
_CURRENCY = re.compile(r"[A-Z][A-Z0-9]{1,11}")
_ISO_4217_DECIMALS = {
    **dict.fromkeys(("BIF", "CLP", "DJF", "GNF", "ISK", "JPY", "KMF", "KRW", "PYG"), 0),
    **dict.fromkeys(("RWF", "UGX", "UYI", "VND", "VUV", "XAF", "XOF", "XPF"), 0),
    **dict.fromkeys(("BHD", "IQD", "JOD", "KWD", "LYD", "OMR", "TND"), 3),
    **dict.fromkeys(("CLF", "UYW"), 4),
}
"""The currencies whose minor unit is not a hundredth."""


@dataclass(frozen=True, slots=True)
class Money:
    """An exact amount in major units. The currency is "" if it is unknown. `str` formats it for people."""

    amount: Decimal
    currency: str

    def __str__(self) -> str:
        return f"{self.number} {self.currency}".rstrip()

    @property
    def number(self) -> str:
        """Return the amount without its currency, such as "1,200.50". Minor units are filled in, never rounded."""
        whole, _, fraction = f"{self.amount:,f}".partition(".")
        digits = minor_digits(self.currency) if len(self.currency) == 3 else 0
        return f"{whole}.{fraction.rstrip('0').ljust(digits, '0')}".rstrip(".")


def is_currency(text: str) -> bool:
    """Return whether the text is a currency code in upper case, such as "EUR" or "USDC"."""
    return _CURRENCY.fullmatch(text) is not None


def minor_digits(currency: str) -> int:
    """Return the number of decimal places of a currency's minor unit, which is 2 unless ISO 4217 says otherwise."""
    return _ISO_4217_DECIMALS.get(currency.upper(), 2)


def is_tenant(name: object) -> bool:
    """Return whether a value can be recorded as a tenant or a release. An empty string means none."""
    return isinstance(name, str) and len(name) <= TENANT_CHARACTERS_MAX and name.isprintable()


def money_of(attributes: Mapping[str, str]) -> Money | None:
    """Return the amount in a record's attributes, or None if there is no valid one."""
    amount = attributes.get(AMOUNT, "")
    currency = attributes.get(CURRENCY, "")
    if _AMOUNT.fullmatch(amount) is None:
        return None
    return Money(Decimal(amount), currency if is_currency(currency) else "")


def parse_amount(value: object, currency: str, declared: Mapping[str, str]) -> Money | None:
    """Return a value as money, in the unit that a contract's attributes declare, or None if it is not an amount."""
    amount = _number(value)
    unit = declared.get(AMOUNT_UNIT, MAJOR)
    if amount is None or (unit == MINOR and not is_currency(currency)):
        return None
    decimal_places = minor_digits(currency) if unit == MINOR else 0 if unit == MAJOR else int(unit)
    return money_of(money_attributes(Money(amount.scaleb(-decimal_places, _EXACT), currency)))


def _number(value: object) -> Decimal | None:
    if isinstance(value, bool) or not isinstance(value, int | float | str | Decimal):
        return None
    try:
        number = Decimal(str(value))  # for a float, the shortest text that gives it back: 19.99, not 19.9899...
    except InvalidOperation:
        return None
    exponent = number.as_tuple().exponent
    return number if isinstance(exponent, int) and max(abs(exponent), number.adjusted()) <= _DIGITS_MAX else None


def money_attributes(money: Money | None) -> dict[str, str]:
    """Return the attributes that record an amount."""
    if money is None:
        return {}
    return {AMOUNT: f"{money.amount:f}", **({CURRENCY: money.currency} if money.currency else {})}
