"""Read a call's amount and currency, as its contract declares them. A value that is not an amount is left out.

Amounts are exact decimals. Prefer the input, which is known even if the call times out. An override replaces `amount`,
`currency` and `amount_unit` together.

| `amount_unit` | `1250` is recorded as |
|---|---|
| `"major"` (default) | 1250 USD |
| `"minor"`, by ISO 4217 | 12.50 USD, 1250 JPY or 1.250 KWD |
| A number of decimal places, such as `2`, for a service that departs from ISO 4217 | 12.50 in any currency |
"""

from __future__ import annotations

from amends.schemas.attributes.calls import AMOUNT, CURRENCY
from amends.schemas.attributes.contracts import AMOUNT_UNIT
from amends.schemas.contract import Contract
from amends.schemas.rules.amounts import Money, is_currency, money_attributes, parse_amount
from amends.tools.arguments.expressions import MISSING, needs_outcome_for, search
from amends.tools.arguments.live_objects import searchable

AMOUNT_OPTIONS = (AMOUNT, CURRENCY, AMOUNT_UNIT)


def amount_expressions(contract: Contract) -> dict[str, str]:
    """Return the contract's expressions for the amount and the currency, by option. A fixed currency is none."""
    declared = {name: contract.attributes[name] for name in (AMOUNT, CURRENCY) if name in contract.attributes}
    return {name: text for name, text in declared.items() if name == AMOUNT or not is_fixed_currency(text)}


def is_fixed_currency(text: str) -> bool:
    """Return whether the `currency` option is a code, such as "eur" or "USDC", rather than an expression."""
    return is_currency(text.upper() if len(text) == 3 else text)


def recorded_amount(contract: Contract, input: object, output: object = MISSING) -> dict[str, str]:
    """Return the attributes that record a call's amount, or {} if it has none or it is not known. Never raises."""
    if AMOUNT not in contract.attributes:
        return {}
    try:
        return money_attributes(_read(contract, input, output))
    except Exception:  # an expression, or an object's own code, may raise anything
        return {}


def _read(contract: Contract, input: object, output: object) -> Money | None:
    declared = contract.attributes
    if output is MISSING and needs_outcome_for(declared[AMOUNT]):
        return None
    root = {"input": searchable(input), "output": None if output is MISSING else searchable(output)}
    currency = declared.get(CURRENCY, "")
    if currency and not is_fixed_currency(currency):
        found = search(currency, root)
        currency = found if isinstance(found, str) else ""
    return parse_amount(search(declared[AMOUNT], root), currency.strip().upper(), declared)
