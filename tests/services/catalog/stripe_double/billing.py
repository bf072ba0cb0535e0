"""Customers, their invoice balance, subscriptions and invoices, after docs.stripe.com/api and /billing.

Every price is monthly. A proration is the whole difference in price, as it is at the start of a period.
"""

import contextlib

from tests.services.catalog.stripe_double import payments
from tests.services.catalog.stripe_double.store import ApiError, allow, assign, flag

ENDED = ("canceled", "incomplete_expired")

_CUSTOMER = (
    *("address", "business_name", "default_source", "description", "email", "individual_name", "invoice_prefix"),
    *("invoice_settings", "metadata", "name", "phone", "preferred_locales", "shipping", "tax_exempt"),
)
_SUBSCRIPTION = ("collection_method", "default_payment_method", "description", "metadata", "pause_collection")
_SUBSCRIBING = (*_SUBSCRIPTION, "cancel_at_period_end", "days_until_due", "payment_behavior", "proration_behavior")


def create_customer(account, given):
    allow(given, *_CUSTOMER, "balance", "payment_method", "source")
    methods = {n: payments.find_method(account, given[n])["id"] for n in ("payment_method", "source") if n in given}
    blank = dict.fromkeys(_CUSTOMER) | {"metadata": {}, "invoice_settings": {}, "tax_exempt": "none"}
    customer = account.add("customer", **blank, balance=0, currency=None)
    assign(customer, given, _CUSTOMER)
    for id in methods.values():
        payments.attach_method(account, {"customer": customer["id"]}, id)
    if customer["invoice_settings"].get("default_payment_method") == given.get("payment_method", ""):
        customer["invoice_settings"]["default_payment_method"] = methods["payment_method"]
    customer["default_source"] = methods.get("source")
    _move_balance(account, customer, int(given.get("balance", 0)), "initial")
    account.emit("customer.created", customer)
    return customer


def update_customer(account, given, id):
    allow(given, *_CUSTOMER, "balance")
    customer = account.named("customer", id, 404)
    before = account.render(customer)
    assign(customer, given, _CUSTOMER)
    if "balance" in given:
        _move_balance(account, customer, int(given["balance"]) - customer["balance"], "adjustment")
    account.emit("customer.updated", customer, before)
    return customer


def delete_customer(account, _given, id):
    customer = account.named("customer", id, 404)
    for subscription in account.all("subscription", customer=id):
        if subscription["status"] not in ENDED:
            cancel_subscription(account, {}, subscription["id"])
    for method in account.all("payment_method", customer=id):
        method["customer"] = None
    account.emit("customer.deleted", customer)
    customer["deleted"] = True
    return customer


def _move_balance(account, customer, amount, type, invoice=None):
    if not amount:
        return None
    customer["balance"] += amount
    fields = {"customer": customer["id"], "currency": customer["currency"] or "eur", "description": None}
    return account.add(
        "customer_balance_transaction",
        **fields,
        amount=amount,
        type=type,
        invoice=invoice,
        ending_balance=customer["balance"],
    )


def adjust_balance(account, given, id):
    allow(given, "description", "metadata", required=["amount", "currency"])
    if not int(given["amount"]):
        raise ApiError("The amount must not be zero.", is_saved=False)
    transaction = _move_balance(account, account.named("customer", id, 404), int(given["amount"]), "adjustment")
    assign(transaction, given, ("description", "metadata"))
    return transaction


def create_price(account, given, kind="price"):
    amount = int(given.get("unit_amount") or given["amount"])
    return account.add(kind, id=given.get("id"), amount=amount, unit_amount=amount, currency=given["currency"])


# --- subscriptions --------------------------------------------------------------------------------------------------


def create_subscription(account, given, customer=None):
    given = {"customer": customer, **given} if customer else given
    allow(given, *_SUBSCRIBING, "trial_period_days", required=["customer", "items"])
    customer = account.named("customer", given["customer"])
    fields = dict.fromkeys(_SUBSCRIPTION) | {"metadata": {}, "collection_method": "charge_automatically"}
    fields |= {"cancel_at_period_end": False, "days_until_due": None, "items": _item_list([])}
    _set_terms(account, fields, given)
    is_trial, is_sent = "trial_period_days" in given, fields["collection_method"] == "send_invoice"
    is_deferred = given.get("payment_behavior") == "default_incomplete"
    is_due = _total(fields) + customer["balance"] > 0 and not (is_trial or is_sent or is_deferred)
    if is_due and _method_of(account, fields, customer) is None:
        raise ApiError("This customer has no attached payment source or default payment method.", code="missing")
    subscription = account.add("subscription", **fields, customer=customer["id"], canceled_at=None, ended_at=None)
    customer["currency"] = subscription["currency"]
    total = 0 if is_trial else _total(subscription)
    invoice = issue_invoice(account, subscription, "subscription_create", total, collects=not is_deferred)
    is_active = invoice["status"] == "paid" or is_sent
    subscription["status"] = "trialing" if is_trial else "active" if is_active else "incomplete"
    account.emit("customer.subscription.created", subscription)
    return subscription


def _item_list(items):
    return {"object": "list", "data": items, "has_more": False, "url": "/v1/subscription_items"}


def _total(subscription):
    return sum(item["price"]["unit_amount"] * item["quantity"] for item in subscription["items"]["data"])


def _set_terms(account, subscription, given):
    items = {item["id"]: dict(item) for item in subscription["items"]["data"]}
    for change in given.get("items", []):
        if "id" in change and change["id"] not in items:
            raise ApiError(f"No such subscription item: '{change['id']}'", code="resource_missing")
        item = items.get(change.get("id")) or dict(account.add("subscription_item"))
        items[item["id"]] = item
        if id := change.get("price") or change.get("plan"):
            price = account.named("plan" if account.objects.get(id, {}).get("object") == "plan" else "price", id)
            item.update(price=price, plan=price, quantity=1)  # a new price resets the quantity
        if "quantity" in change:
            item["quantity"] = int(change["quantity"])
        if flag(change, "deleted"):
            del items[item["id"]]
    if not items or len({item["price"]["id"] for item in items.values()}) < len(items):
        raise ApiError("A subscription needs at least one item, and each price can be used only once.")
    first, *others = items.values()
    subscription.update(items=_item_list([first, *others]), currency=first["price"]["currency"])
    subscription.update(plan=None if others else first["plan"], quantity=None if others else first["quantity"])
    assign(subscription, given, _SUBSCRIPTION)
    subscription["cancel_at_period_end"] = flag(given, "cancel_at_period_end", subscription["cancel_at_period_end"])
    if "days_until_due" in given:
        subscription["days_until_due"] = int(given["days_until_due"]) if given["days_until_due"] else None


def update_subscription(account, given, id):
    allow(given, *_SUBSCRIBING, "items", "proration_date")
    subscription = account.find("subscription", id)
    if subscription["status"] in ENDED and given.keys() - {"metadata", "expand"}:
        raise ApiError("A canceled subscription can only update its cancellation_details and metadata.")
    before = account.render(subscription)
    _set_terms(account, subscription, given)
    difference, behavior = _total(subscription) - _total(before), given.get("proration_behavior")
    if difference and behavior != "none" and subscription["status"] != "trialing":
        item = {"customer": subscription["customer"], "amount": difference, "currency": subscription["currency"]}
        account.add("invoiceitem", **item, subscription=id, proration=True, invoice=None)
        if behavior == "always_invoice":
            issue_invoice(account, subscription, "subscription_update", 0)
    account.emit("customer.subscription.updated", subscription, before)
    return subscription


def cancel_subscription(account, given, id):
    allow(given, "cancellation_details")
    subscription = account.find("subscription", id)
    if subscription["status"] in ENDED:
        raise ApiError(f"No such subscription: '{id}'", 404, code="resource_missing")
    status = "incomplete_expired" if subscription["status"] == "incomplete" else "canceled"
    subscription.update(status=status, canceled_at=account.now(), ended_at=account.now(), cancel_at_period_end=False)
    if status == "incomplete_expired" and account.objects[subscription["latest_invoice"]]["status"] == "open":
        void_invoice(account, {}, subscription["latest_invoice"])
    for item in account.all("invoiceitem", subscription=id, proration=True, invoice=None):
        item["deleted"] = True
    account.emit("customer.subscription.deleted", subscription)
    return subscription


def renew(account, subscription):
    """Start the next period of a subscription."""
    if subscription["cancel_at_period_end"]:
        cancel_subscription(account, {}, subscription["id"])["cancel_at_period_end"] = True
        return
    invoice = issue_invoice(account, subscription, "subscription_cycle", _total(subscription))
    subscription["status"] = "active" if invoice["status"] == "paid" else "past_due"


# --- invoices -------------------------------------------------------------------------------------------------------


def create_invoice_item(account, given):
    allow(given, "description", "currency", "subscription", required=["customer", "amount"])
    customer = account.named("customer", given["customer"])
    customer["currency"] = given.get("currency") or customer["currency"]
    fields = {"amount": int(given["amount"]), "currency": customer["currency"], "customer": customer["id"]}
    return account.add("invoiceitem", **fields, subscription=given.get("subscription"), proration=False, invoice=None)


def _method_of(account, subscription, customer):
    return account.objects.get(subscription["default_payment_method"]) or payments.default_method(account, customer)


def issue_invoice(account, subscription, reason, total, collects=True):
    """Finalize an invoice. It takes in the customer's pending invoice items and invoice balance."""
    customer = account.objects[subscription["customer"]]
    invoice = account.add("invoice", customer=customer["id"], subscription=subscription["id"], billing_reason=reason)
    invoice["parent"] = {"type": "subscription_details", "subscription_details": {"subscription": subscription["id"]}}
    lines = [{"object": "line_item", "type": "subscription", "amount": total}]
    for item in account.all("invoiceitem", customer=customer["id"], invoice=None):
        if item["subscription"] in (None, subscription["id"]):
            item["invoice"] = invoice["id"]
            line = {"object": "line_item", "type": "invoiceitem", "invoice_item": item["id"]}
            lines.append({**line, "amount": item["amount"], "proration": item["proration"]})
    total, start = sum(line["amount"] for line in lines), customer["balance"]
    due, end = max(0, total + start), min(0, total + start)
    _move_balance(account, customer, end - start, "applied_to_invoice", invoice["id"])
    invoice.update(total=total, starting_balance=start, ending_balance=end, amount_due=due, amount_paid=0)
    invoice.update(currency=subscription["currency"], status="open" if due else "paid", payment_intent=None)
    invoice.update(lines={"object": "list", "data": lines, "has_more": False}, post_payment_credit_notes_amount=0)
    subscription["latest_invoice"] = invoice["id"]
    if due:
        terms = {"amount": due, "currency": invoice["currency"], "customer": customer["id"]}
        invoice["payment_intent"] = payments.create_intent(account, terms)["id"]
        if collects and subscription["collection_method"] == "charge_automatically":
            with contextlib.suppress(ApiError):
                pay_invoice(account, {}, invoice["id"])
    return invoice


def _require_open(invoice):
    if invoice["status"] not in ("open", "uncollectible"):
        raise ApiError(f"The invoice is {invoice['status']}, and this needs an open invoice.")
    return invoice


def pay_invoice(account, given, id):
    allow(given, "payment_method", "paid_out_of_band")
    invoice = _require_open(account.find("invoice", id))
    subscription = account.objects[invoice["subscription"]]
    if flag(given, "paid_out_of_band"):
        payments.cancel_intent(account, {}, invoice["payment_intent"])
    else:
        default = _method_of(account, subscription, account.objects[invoice["customer"]]) or {}
        method = {"payment_method": given.get("payment_method", default.get("id", ""))}
        if payments.confirm_intent(account, method, invoice["payment_intent"])["status"] != "succeeded":
            return invoice
        invoice["amount_paid"] = invoice["amount_due"]
    invoice["status"] = "paid"
    if subscription.get("status") in ("incomplete", "past_due"):
        subscription["status"] = "active"
    return invoice


def void_invoice(account, _given, id):
    """Void an invoice, which returns the balance that it used."""
    invoice = _require_open(account.find("invoice", id))
    payments.cancel_intent(account, {}, invoice["payment_intent"])
    invoice["status"] = "void"
    used = invoice["starting_balance"] - invoice["ending_balance"]
    _move_balance(account, account.objects[invoice["customer"]], used, "unapplied_from_invoice", id)
    return invoice


def preview_invoice(account, given):
    running = [s for s in account.all("subscription", customer=given.get("customer")) if s["status"] not in ENDED]
    return {"object": "invoice", "status": "draft", "total": sum(map(_total, running))}
