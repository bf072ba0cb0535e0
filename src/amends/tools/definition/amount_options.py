"""Validate the options with which a tool declares its amount and currency."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

from amends.schemas.attributes.calls import AMOUNT, CURRENCY
from amends.schemas.attributes.contracts import AMOUNT_UNIT
from amends.schemas.rules.amounts import MAJOR, MINOR
from amends.tools.arguments.amounts import AMOUNT_OPTIONS
from amends.tools.errors import ContractError

DECIMAL_PLACES_MAX = 18


def amount_attributes(where: str, given: Mapping[str, Any]) -> dict[str, str]:
    """Return the contract attributes for the amount options among `given`. Raises ContractError."""
    for name, example in ((AMOUNT, '"input.cents"'), (CURRENCY, '"input.currency", or a code such as "EUR"')):
        if name in given and not (isinstance(given[name], str) and given[name]):
            raise ContractError(f"{where}: {name}={given[name]!r} must be a JMESPath expression such as {example}.")
    unit = given.get(AMOUNT_UNIT, MAJOR)
    if unit not in (MAJOR, MINOR) and not (type(unit) is int and 0 <= unit <= DECIMAL_PLACES_MAX):
        raise ContractError(
            f'{where}: amount_unit={unit!r} must be "major" (12.50), "minor" (1250), or a number of decimal places '
            f"from 0 to {DECIMAL_PLACES_MAX}."
        )
    declared = {name: str(given[name]) for name in AMOUNT_OPTIONS if name in given}
    if declared and AMOUNT not in declared:
        raise ContractError(f'{where}: {next(iter(declared))} needs `amount` beside it, such as amount="input.total".')
    if unit == MINOR and CURRENCY not in declared:
        raise ContractError(f'{where}: amount_unit="minor" needs `currency`, because the minor unit depends on it.')
    return declared
