"""Change a customer's invoice balance by an amount, at most once. Setting the balance would erase others' changes."""

from __future__ import annotations

from amends.integrations.catalog.service import Json, NeedsOperatorError, NoEffectError, Service, build_path
from amends.integrations.catalog.stripe.api import UNDO_FIELD, list_all
from amends.tools.runner import current_step


def is_marked(transaction: Json, mark: str) -> bool:
    """Return whether a balance transaction was made by the undo that uses this mark."""
    return bool((transaction.get("metadata") or {}).get(UNDO_FIELD) == mark)


def is_adjusted(stripe: Service, customer: object, mark: str) -> bool:
    """Return whether the customer has a transaction with this mark."""
    try:
        return any(is_marked(each, mark) for each in list_all(stripe, "balance_transactions", {}, customer))
    except NoEffectError as error:
        if error.status != 404:
            raise
        raise NeedsOperatorError(f"the balance of {customer} cannot be restored: {error}") from None


def adjust_balance(stripe: Service, customer: object, amount: int, currency: str, mark: str) -> None:
    """Add an amount to the balance, unless that was done under this mark. A negative amount is a credit."""
    if not is_adjusted(stripe, customer, mark):
        fields = {"amount": amount, "currency": currency, "metadata": {UNDO_FIELD: mark}}
        path = build_path("v1", "customers", customer, "balance_transactions")
        stripe.send_form("POST", path, fields, key=f"{current_step().key}-balance")
