"""Connect, after docs.stripe.com/connect/destination-charges and /payments/payment-intents/asynchronous-capture.

A charge's balance transaction, transfer and application fee are null until its capture has finished. By default, a
refund leaves the transfer with the seller and the fee with the platform.
"""

from tests.services.catalog.stripe_double.store import ApiError, flag

TERMS = ("transfer_data", "application_fee_amount")
REVERSALS = {
    "reverse_transfer": ("transfer", "amount_reversed"),
    "refund_application_fee": ("application_fee", "amount_refunded"),
}


def read_terms(given):
    fee = given.get("application_fee_amount")
    return {"transfer_data": given.get("transfer_data"), "application_fee_amount": fee and int(fee)}


def book(account, charge):
    """Finish a charge's capture, which moves its money."""
    charge["balance_transaction"] = account.add("balance_transaction", source=charge["id"])["id"]
    if terms := charge["transfer_data"]:
        amount = int(terms.get("amount", charge["amount_captured"]))
        transfer = account.add("transfer", amount=amount, amount_reversed=0, destination=terms["destination"])
        charge["transfer"] = transfer["id"]
    if fee := charge["application_fee_amount"]:
        charge["application_fee"] = account.add("application_fee", amount=fee, amount_refunded=0)["id"]


def reverse(account, charge, given, amount):
    """Take back what a refund asks for, in proportion to its amount.

    Stripe does not document such a request before the capture has finished, so the double refuses it.
    """
    asked = [fields for name, fields in REVERSALS.items() if flag(given, name)]
    for kind, _ in asked:
        if not charge[kind]:
            raise ApiError(f"Charge {charge['id']} has no {kind}.")
    for kind, field in asked:
        moved = account.objects[charge[kind]]
        moved[field] += moved["amount"] * amount // charge["amount_captured"]
