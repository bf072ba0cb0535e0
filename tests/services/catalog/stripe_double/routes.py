"""Maps the method and path of a request to the function that serves it."""

from fnmatch import fnmatch
from functools import partial

from tests.services.catalog.stripe_double import billing, payments
from tests.services.catalog.stripe_double.store import PREFIXES, ApiError

_FILTERS = {
    "charge": ("customer", "payment_intent"),
    "customer": ("email",),
    "invoice": ("customer", "subscription", "status"),
    "payment_intent": ("customer",),
    "payment_method": ("customer", "type"),
    "refund": ("charge", "payment_intent"),
    "setup_intent": ("customer",),
}


def _list_subscriptions(account, given):
    status = given.pop("status", None)
    wanted = {None: lambda s: s != "canceled", "all": bool, "ended": billing.ENDED.__contains__}
    matches = wanted.get(status, lambda s: s == status)
    return account.page("subscription", given, "customer", keep=lambda each: matches(each["status"]))


def _list_invoice_items(account, given):
    pending = given.pop("pending", "").lower()
    excluded = {"true": False, "false": True}.get(pending)
    return account.page("invoiceitem", given, "customer", "invoice", keep=lambda i: (not i["invoice"]) != excluded)


def _list_events(account, given):
    types, pattern = given.pop("types", None), given.pop("type", "*")
    return account.page("event", given, keep=lambda e: e["type"] in types if types else fnmatch(e["type"], pattern))


def _list_of_customer(kind, account, given, id):
    account.named("customer", id, 404)
    return account.page(kind, {**given, "customer": id}, "customer", "type")


_ROUTES = {
    **{f"GET {kind}s/*": lambda account, _, id, kind=kind: account.find(kind, id) for kind in PREFIXES},
    **{f"GET {k}s": lambda account, given, k=k: account.page(k, given, *_FILTERS[k]) for k in _FILTERS},
    "GET account": lambda account, _: {"id": account.id, "object": "account"},
    "GET events": _list_events,
    "GET invoiceitems": _list_invoice_items,
    "GET subscriptions": _list_subscriptions,
    "GET customers/*/balance_transactions": partial(_list_of_customer, "customer_balance_transaction"),
    "GET customers/*/payment_methods": partial(_list_of_customer, "payment_method"),
    "POST charges": payments.create_charge,
    "POST charges/*/capture": payments.capture_charge,
    "POST customers": billing.create_customer,
    "POST customers/*": billing.update_customer,
    "DELETE customers/*": billing.delete_customer,
    "POST customers/*/balance_transactions": billing.adjust_balance,
    "POST customers/*/subscriptions": billing.create_subscription,
    "POST invoiceitems": billing.create_invoice_item,
    "POST invoices/create_preview": billing.preview_invoice,
    "POST invoices/*/pay": billing.pay_invoice,
    "POST invoices/*/void": billing.void_invoice,
    "POST payment_intents": payments.create_intent,
    "POST payment_intents/*": payments.update_intent,
    "POST payment_intents/*/cancel": payments.cancel_intent,
    "POST payment_intents/*/capture": payments.capture_intent,
    "POST payment_intents/*/confirm": payments.confirm_intent,
    "POST payment_methods": payments.create_method,
    "POST payment_methods/*/attach": payments.attach_method,
    "POST payment_methods/*/detach": payments.detach_method,
    "POST plans": partial(billing.create_price, kind="plan"),
    "POST prices": billing.create_price,
    "POST refunds": payments.create_refund,
    "POST setup_intents": payments.create_setup,
    "POST setup_intents/*/cancel": payments.cancel_setup,
    "POST setup_intents/*/confirm": payments.confirm_setup,
    "POST subscriptions": billing.create_subscription,
    "POST subscriptions/*": billing.update_subscription,
    "DELETE subscriptions/*": billing.cancel_subscription,
    "POST tokens": payments.create_token,
}


def dispatch(account, method, path, given):
    """Serve a request and return its object. Raises ApiError."""
    name = path.removeprefix("/v1/")
    kind, *rest = name.split("/")
    if f"{method} {name}" in _ROUTES:
        return _ROUTES[f"{method} {name}"](account, given)
    if rest and (serve := _ROUTES.get(f"{method} {'/'.join([kind, '*', *rest[1:]])}")):
        return serve(account, given, rest[0])
    raise ApiError(f"Unrecognized request URL ({method}: {path}).", 404, is_saved=False)
