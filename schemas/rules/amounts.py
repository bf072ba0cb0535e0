"""What is at stake: a call's amount and currency, and a workflow's tenant and release."""

from __future__ import annotations

import re
from collections.abc import Mapping
from dataclasses import dataclass
from decimal import Decimal

from amends.schemas.attributes.calls import AMOUNT, CURRENCY

TENANT_CHARACTERS_MAX = 256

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


def money_attributes(money: Money | None) -> dict[str, str]:
    """Return the attributes that record an amount."""
    if money is None:
        return {}
    return {AMOUNT: f"{money.amount:f}", **({CURRENCY: money.currency} if money.currency else {})}
