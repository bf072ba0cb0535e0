"""Compares a workflow's known calls with its limits, and with what a service says is left. No I/O.

Each function returns why the calls do not fit, or None. An amount that cannot be read or compared never fits.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from decimal import Decimal
from typing import Any

from amends.compensators.declarative.templating import evaluate_or_none
from amends.integrations.gate.plan import PlannedCall
from amends.schemas.attributes.calls import AMOUNT, CURRENCY
from amends.schemas.attributes.contracts import AMOUNT_UNIT
from amends.schemas.contract import Contract, Effect
from amends.schemas.rules.amounts import MAJOR, Money, money_of
from amends.tools.arguments.amounts import is_fixed_currency, recorded_amount
from amends.tools.overrides.checks import AMOUNT_LEFT, ANY_CURRENCY, CALLS_LEFT, Limits
from amends.tools.overrides.request_spec import BODY


def why_over_limits(limits: Limits, calls: Sequence[PlannedCall]) -> str | None:
    """Compare the calls with fixed limits."""
    if limits.calls is not None and len(calls) > limits.calls:
        return f"{len(calls)} call(s) are planned, but the limit is {limits.calls}"
    if not limits.amounts:
        return None
    if why := _why_unknown(calls):
        return why
    for needed in _totals(calls):
        limit = limits.amounts.get(needed.currency, limits.amounts.get(ANY_CURRENCY))
        if limit is None:
            return f"{needed} is planned, but there is a limit only for {', '.join(limits.amounts)}"
        if needed.amount > limit:
            return f"{needed} is planned, but the limit is {Money(limit, needed.currency)}"
    return None


def why_over_quota(options: Mapping[str, Any], body: object, calls: Sequence[PlannedCall]) -> str | None:
    """Compare the calls with the response to a quota request. Without known calls, something must be left."""
    if CALLS_LEFT in options:
        left = _read_money({AMOUNT_LEFT: options[CALLS_LEFT]}, body, "")
        count = max(1, len(calls))
        if left is None:
            return f"the response has no number at {options[CALLS_LEFT]}"
        if left.amount < count:
            return f"{count} call(s) are needed, but {left} are left"
    if AMOUNT_LEFT not in options:
        return None
    if why := _why_unknown(calls):
        return why
    totals = _totals(calls)
    if len(totals) > 1:
        return f"{' and '.join(map(str, totals))} are planned, which cannot be compared with one balance"
    left = _read_money(options, body, totals[0].currency if totals else "")
    if left is None:
        return f"the response has no amount at {options[AMOUNT_LEFT]}"
    if not totals:
        return None if left.amount > 0 else f"{left} is left"
    if left.currency != totals[0].currency:
        return f"{totals[0]} is planned, which cannot be compared with the {left} that is left"
    return f"{totals[0]} is needed, but {left} is left" if totals[0].amount > left.amount else None


def _why_unknown(calls: Sequence[PlannedCall]) -> str | None:
    for call in calls:
        if AMOUNT in call.contract.attributes and call.amount is None:
            return f"the amount of {call.tool} ({call.contract.attributes[AMOUNT]}) is not known before the call"
    return None


def _totals(calls: Sequence[PlannedCall]) -> list[Money]:
    """Add up the amounts by currency. A negative one frees nothing, because its call may come last or not at all."""
    totals: dict[str, Decimal] = {}
    for money in filter(None, (call.amount for call in calls)):
        totals[money.currency] = totals.get(money.currency, Decimal(0)) + max(money.amount, Decimal(0))
    return [Money(amount, currency) for currency, amount in totals.items()]


def _read_money(options: Mapping[str, Any], body: object, default_currency: str) -> Money | None:
    """Read an amount from a response by the same rules as from a call's arguments."""
    root = {BODY: body}
    currency = options.get(CURRENCY, default_currency)
    if CURRENCY in options and not is_fixed_currency(currency) and not (currency := evaluate_or_none(currency, root)):
        return None
    terms = {AMOUNT: "input.amount", CURRENCY: "input.currency", AMOUNT_UNIT: str(options.get(AMOUNT_UNIT, MAJOR))}
    values = {"amount": evaluate_or_none(options[AMOUNT_LEFT], root), "currency": currency}
    return money_of(recorded_amount(Contract("quota", Effect.NONE, attributes=terms), values))
