"""The objects of one Stripe account, and the rules that all kinds share: parameters, lists, expansion and events."""

import copy
import operator
import re
from urllib.parse import parse_qsl

PREFIXES = {
    "application_fee": "fee",
    "balance_transaction": "txn",
    "charge": "ch",
    "customer": "cus",
    "customer_balance_transaction": "cbtxn",
    "event": "evt",
    "invoice": "in",
    "invoiceitem": "ii",
    "payment_intent": "pi",
    "payment_method": "pm",
    "plan": "plan",
    "price": "price",
    "refund": "re",
    "setup_intent": "seti",
    "subscription": "sub",
    "subscription_item": "si",
    "token": "tok",
    "transfer": "tr",
}
_BOUNDS = {"gt": operator.gt, "gte": operator.ge, "lt": operator.lt, "lte": operator.le}


class ApiError(Exception):
    """An error response. Stripe saves it for the idempotency key, unless the request failed validation."""

    def __init__(self, message, status=400, *, is_saved=True, **details):
        super().__init__(message)
        self.status, self.is_saved = status, is_saved
        self.body = {"error": {"type": "invalid_request_error", "message": message, **details}}


def parse_form(text):
    """Return the nested parameters of a form. A hash whose keys are all numbers becomes a list."""
    root = {}
    for name, value in parse_qsl(text, keep_blank_values=True):
        *parents, last = re.findall(r"^[^\[]+|(?<=\[)[^\]]*", name)
        level = root
        for parent in parents:
            level = level.setdefault(parent, {})
        level[last or str(len(level))] = value
    return {name: part if name == "metadata" else _with_lists(part) for name, part in root.items()}


def _with_lists(value):
    if not isinstance(value, dict):
        return value
    parts = {name: _with_lists(part) for name, part in value.items()}
    return [parts[name] for name in sorted(parts, key=int)] if all(map(str.isdigit, parts)) else parts


def allow(given, *names, required=()):
    """Refuse parameters that are unknown or missing, as Stripe does before it starts to work."""
    for name in given.keys() - {*names, *required, "expand"}:
        raise ApiError(f"Received unknown parameter: {name}", is_saved=False, code="parameter_unknown", param=name)
    for name in set(required) - given.keys():
        raise ApiError(f"Missing required param: {name}.", is_saved=False, code="parameter_missing", param=name)


def flag(given, name, default=False):
    return given[name].lower() == "true" if name in given else default


def assign(target, given, names):
    """Copy parameters to an object. An empty value unsets a field, and some hashes are updated key by key."""
    for name in given.keys() & set(names):
        value = given[name]
        if name in ("metadata", "invoice_settings"):
            merged = {**target[name], **value} if value else {}
            target[name] = {key: part for key, part in merged.items() if part}
        elif isinstance(value, dict):
            target[name] = {key: part or None for key, part in value.items()}
        else:
            target[name] = value or None


class Account:
    """The objects of one account, oldest first. Fields that start with an underscore are never sent."""

    def __init__(self, id, clock, numbers):
        self.id, self.objects, self.keys = id, {}, {}
        self._clock, self._numbers = clock, numbers
        self.request = {"id": None, "idempotency_key": None}

    def now(self):
        return int(self._clock())

    def add(self, kind, /, **fields):
        id = fields.pop("id", None) or f"{PREFIXES[kind]}_{next(self._numbers):014d}"
        self.objects[id] = {"id": id, "object": kind, "created": self.now(), "livemode": False, "metadata": {}} | fields
        return self.objects[id]

    def find(self, kind, id, status=404):
        found = self.objects.get(id)
        if found is None or found["object"] != kind:
            raise ApiError(f"No such {kind}: '{id}'", status, code="resource_missing")
        return found

    def named(self, kind, id, status=400):
        """Return the object that a parameter names. A deleted object counts as missing."""
        if (found := self.find(kind, id, status)).get("deleted"):
            raise ApiError(f"No such {kind}: '{id}'", status, code="resource_missing")
        return found

    def all(self, kind, /, **wanted):
        return [
            each
            for each in self.objects.values()
            if each["object"] == kind
            and not each.get("deleted")
            and all(each.get(name) == value for name, value in wanted.items())
        ]

    def page(self, kind, given, *filters, keep=lambda _: True):
        """Return a page of a list, newest first. `filters` are the parameters that must equal a field."""
        allow(given, "limit", "starting_after", "created", *filters)
        found = self.all(kind, **{name: given[name] for name in filters if name in given})[::-1]
        if "starting_after" in given:
            order = list(self.objects)
            older = set(order[: order.index(self.find(kind, given["starting_after"], 400)["id"])])
            found = [each for each in found if each["id"] in older]
        for bound, time in given.get("created", {}).items():
            found = [each for each in found if _BOUNDS[bound](each["created"], int(time))]
        found, limit = list(filter(keep, found)), int(given.get("limit", 10))
        return {"object": "list", "url": f"/v1/{kind}s", "data": found[:limit], "has_more": len(found) > limit}

    def emit(self, type, subject, before=None):
        """Record an event of the running request. An update that changed nothing has no event."""
        data = {"object": self.render(subject)}
        if before is not None:
            data["previous_attributes"] = {name: was for name, was in before.items() if was != data["object"][name]}
            if not data["previous_attributes"]:
                return
        self.add("event", type=type, data=data, request=dict(self.request))

    def render(self, value, expand=()):
        """Return a copy of an object as the API shows it."""
        if isinstance(value, list):
            return [self.render(each, expand) for each in value]
        if not isinstance(value, dict):
            return copy.copy(value)
        if value.get("deleted"):
            return {"id": value["id"], "object": value["object"], "deleted": True}
        shown = {}
        for name, part in value.items():
            paths = [rest for first, _, rest in (path.partition(".") for path in expand) if first == name]
            if not name.startswith("_"):
                is_expanded = paths and isinstance(part, str) and part in self.objects
                shown[name] = self.render(self.objects[part] if is_expanded else part, [p for p in paths if p])
        return shown
