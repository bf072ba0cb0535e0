"""Stripe's API as the handlers use it: the call's account, objects, lists and errors."""

from __future__ import annotations

import json
from collections.abc import Collection, Iterator, Mapping
from contextlib import contextmanager
from typing import Any

from amends.integrations.catalog.comparison import without_fields
from amends.integrations.catalog.service import (
    Json,
    NoEffectError,
    Service,
    UnclearError,
    build_path,
    recorded_output,
    sent_fields,
    without_secrets,
)
from amends.integrations.outgoing.responses import RESPONSE
from amends.schemas.payload.codec import contains_not_kept
from amends.tools.answers import Present
from amends.tools.step import Step

KEY_FIELD = "amends_key"
"""The metadata field that receives the call's idempotency key. Stripe's objects cannot be searched by that key."""

UNDO_FIELD = "amends_undoes"
"""The metadata field that tells a refund or a credit made by an undo from one that anyone else made."""

RESTORE_PREFIX = "amends-restore-"
"""Starts the idempotency key of a request that restores fields, so that its event can be recognised."""

HEADERS = ("stripe-account", "stripe-context", "stripe-version")
"""The call's headers that its handlers repeat, so that they see the same account and the same shape of objects."""

PAGE_SIZE = 40  # a full page of 100 can exceed the size limit of a response
PAGES_MAX = 100


def stripe_of(step: Step) -> Service:
    """Return the connection, acting on the account on which the call was made."""
    recorded = step.input.get("headers") or {}
    return Service("stripe", {name: recorded[name] for name in HEADERS if recorded.get(name)})


def retrieve(stripe: Service, kind: str, id: object) -> Json:
    """Return the object of a kind such as "charges". Raises NoEffectError."""
    found: Json = stripe.get(build_path("v1", kind, id))
    return found


def read_customer(stripe: Service, id: object) -> Json:
    """Return a customer, which has `deleted` if it was deleted."""
    try:
        return retrieve(stripe, "customers", id)
    except NoEffectError as error:
        # Stripe keeps deleted customers, so its `resource_missing` means that the token is of another account.
        # localstripe forgets them, and gives no code.
        if error.status == 404 and error_field(error, "message") == "Not Found" and not error_field(error, "code"):
            return {"id": id, "object": "customer", "deleted": True}
        raise


def id_of(value: Any) -> Any:
    """Return the id in a field that holds either an id or, if it was expanded, the object."""
    return value.get("id") if isinstance(value, dict) else value


def error_field(error: NoEffectError, name: str) -> str:
    """Return a field of Stripe's error object, or ""."""
    details = error.body.get("error") if isinstance(error.body, dict) else None
    return str(details.get(name) or "") if isinstance(details, dict) else ""


def is_localstripe(error: NoEffectError) -> bool:
    """Return whether an error is localstripe's answer to a filter that it lacks."""
    return error.status == 400 and error_field(error, "message").startswith(("Unexpected", "Bad request"))


def list_all(stripe: Service, kind: str, query: Mapping[str, Any], customer: object = None) -> Iterator[Json]:
    """Yield every object of a list, which may lie below a customer's path.

    Raises:
        NoEffectError: A page could not be read. The status is 404 if the service has no such list.
        UnclearError: The list is too long to read.
    """
    path = build_path("v1", *(("customers", customer) if customer else ()), *kind.split("/"))
    after = None
    for _ in range(PAGES_MAX):
        page = stripe.get(path, {**query, "limit": PAGE_SIZE, "starting_after": after})
        if not isinstance(page, dict) or "data" not in page:
            raise NoEffectError(f"GET {path} did not return a list", 404)
        yield from page["data"]
        if not page["has_more"]:
            return
        after = page["data"][-1]["id"]
    raise UnclearError(f"there are more than {PAGES_MAX * PAGE_SIZE} {kind} to search")


def list_if_offered(stripe: Service, kind: str, query: Mapping[str, Any], customer: object = None) -> list[Json]:
    """Return a list, or nothing if the service is an emulator that does not have this kind of object."""
    try:
        return list(list_all(stripe, kind, query, customer))
    except NoEffectError as error:
        if error.status != 404:
            raise
        return []


@contextmanager
def skip_if_unavailable() -> Iterator[None]:
    """Skip a read that a restricted key may not make, or that the account or an emulator does not offer."""
    try:
        yield
    except NoEffectError as error:
        if error.status not in (400, 403, 404):
            raise


def list_matching(stripe: Service, kind: str, query: Mapping[str, Any], hints: Mapping[str, Any]) -> list[Json]:
    """Return a list. `hints` are filters that are left out if the service lacks them, so check the result."""
    try:
        return list(list_all(stripe, kind, {**query, **hints}))
    except NoEffectError as error:
        if not is_localstripe(error):
            raise
        return list(list_all(stripe, kind, query))


def as_parameter(value: Any) -> Any:
    """Return a field's value as a form would send it: as text, with "" for nothing and an id for an object."""
    if isinstance(value, dict) and "id" in value and "object" in value:
        return value["id"]
    if isinstance(value, dict):
        return {name: text for name, part in value.items() if (text := as_parameter(part))} or ""
    if isinstance(value, list):
        return [as_parameter(part) for part in value] or ""
    return json.dumps(value) if isinstance(value, int | float) else "" if value is None else value


def list_changed_fields(step: Step, found: Json, as_sent: Collection[str], ignored: Collection[str]) -> list[str]:
    """Return the fields that differ from what the call made, apart from its key and from secrets.

    A probe's output may already hold the changes of others, so the request replaces its fields that are `as_sent`.
    """
    made = recorded_output(step)
    if RESPONSE not in made:
        made = made | {name: sent_fields(step).get(name) for name in as_sent}
    made = without_fields(made, ignored)
    found = without_fields(found, ignored)
    return [name for name in found if _differs(made.get(name), found[name])]


def _differs(recorded: Any, found: Any) -> bool:
    """Compare two values as a form would send them, because a request and an expanded response differ otherwise."""
    was = as_parameter(recorded)
    now = as_parameter(found)
    if isinstance(was, dict) or isinstance(now, dict):
        was, now = (each if isinstance(each, dict) else {} for each in (was, now))
        return any(_differs(was.get(name), now.get(name)) for name in (was.keys() | now.keys()) - {KEY_FIELD})
    return not contains_not_kept(recorded) and was != now


def is_set(step: Step, name: str, default: bool = False) -> bool:
    """Return the value of a boolean parameter of the call."""
    return str(sent_fields(step).get(name, default)).lower() == "true"


def present(found: Json) -> Present:
    """Return the answer that the call took effect and would have returned this object."""
    return Present(without_secrets(found), evidence=" ".join(filter(None, (found["id"], found.get("status")))))
