"""Find out whether a call made an effect: by its key in an object's metadata, or in the account's events.

An object's state does not show who changed it, but each event names the idempotency key of the request that caused it.

- amends adds `metadata[amends_key]` to the objects that a call creates. It holds the idempotency key, by which a probe
  finds the object after a lost response. It counts towards Stripe's limit on metadata keys, and Stripe refuses the call
  if a request without it has used the same key. A lost response needs an operator if the call had `metadata=""`, or if
  someone has removed the key since.
- For a confirmation, capture or update, the probe looks for the key in Stripe's events. An update of a payment intent
  has no event, so after a lost response an operator decides whether to undo it.
- After a lost response, the SDK's retry first asks the probe, and is sent with the same key only if that finds nothing.
  A rollback probes after 90 seconds (`settles_in`), which covers the 80 seconds that the SDK allows a request. Stripe
  keeps a key for 24 hours, and amends does not rely on an older one.
- If the caller chose the `idempotency_key`, Stripe may replay another caller's response. Such a step has nothing to
  undo, and the call raises an error if that object has been undone since. If the response is lost, an operator decides.
"""

from __future__ import annotations

import time
from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import dataclass, replace
from enum import Enum, auto
from typing import Any

from amends.integrations.catalog.creations import CLOCK_ERROR_S
from amends.integrations.catalog.service import Json, NoEffectError, UnclearError
from amends.integrations.catalog.stripe.accounts import require_same_account
from amends.integrations.catalog.stripe.api import (
    KEY_FIELD,
    is_localstripe,
    list_all,
    list_matching,
    present,
    stripe_of,
)
from amends.tools.answers import Absent, Present, Unknown
from amends.tools.step import Step

_FORM = "application/x-www-form-urlencoded"
_CREATION_EVENTS = {
    "charges": ["charge.succeeded", "charge.pending"],
    "customers": ["customer.created"],
    "payment_intents": ["payment_intent.created"],
    "refunds": ["refund.created"],
    "subscriptions": ["customer.subscription.created"],
}


def find_by_key(step: Step, kind: str, query: Mapping[str, Any], hints: Mapping[str, Any]) -> list[Json]:
    """Return the objects that carry the call's key. `hints` are filters that only shorten the search.

    Lists are used because they show an object at once, whereas Stripe's search can lag by up to an hour.
    """
    content_type = (step.input.get("headers") or {}).get("content-type") or _FORM
    if not content_type.lower().startswith(_FORM) or not isinstance(step.input.get("body") or {}, dict):
        raise UnclearError("the call's body was not a readable form, so the key was not added to its metadata")
    if not isinstance((step.input.get("body") or {}).get("metadata", {}), dict):
        raise UnclearError("the call set `metadata` as a whole, so the key was not added to it")
    listed = list_matching(stripe_of(step), kind, query, hints)
    found = [each for each in listed if (each.get("metadata") or {}).get(KEY_FIELD) == step.key]
    if not found:
        require_same_account(step)
        if id := _find_altered(step, kind, listed, hints):
            raise UnclearError(f"a request with the call's key created {id}, but its metadata or customer differs now")
    return found


def _find_altered(step: Step, kind: str, listed: list[Json], hints: Mapping[str, Any]) -> str | None:
    """Return the id of an object that the call created, if another writer has hidden it from the search for the key.

    An update can remove the key from the metadata, or give a payment intent to another customer.
    """
    stripe = stripe_of(step)
    times = {each["id"]: each["created"] for each in listed if KEY_FIELD not in (each.get("metadata") or {})}
    may_have_moved = kind == "payment_intents" and bool(hints.get("customer"))
    if not times and not may_have_moved:
        return None
    created = hints.get("created") or {"gte": min(times.values())}
    try:
        for event in list_all(stripe, "events", {"types": _CREATION_EVENTS[kind], "created": created}):
            if key_of(event) == step.key and (may_have_moved or event["data"]["object"]["id"] in times):
                return str(event["data"]["object"]["id"])
    except NoEffectError as error:
        if error.status != 404 and not is_localstripe(error):
            raise
    return None


def answer_for(found: list[Json]) -> Present | Absent | Unknown:
    """Return a probe's answer, given the objects that carry the call's key and are in effect."""
    if len(found) > 1:
        return Unknown(f"several objects carry the call's key: {', '.join(each['id'] for each in found)}")
    if not found:
        return Absent("no object in effect carries the call's key")
    answer = present(found[0])
    return replace(answer, evidence=f"{answer.evidence}, with the call's key {found[0]['metadata'][KEY_FIELD]}")


class Author(Enum):
    """Who made a change. localstripe, which serves only tests, names no request, so its state has to decide."""

    CALL = auto()
    OTHER = auto()
    UNCLEAR = auto()
    EMULATED = auto()


@dataclass(frozen=True, slots=True)
class Change:
    """What the events show about a change. `left` is the object as the call left it, if the call is the author."""

    author: Author
    left: Json | None = None
    key: str = ""  # the call's, if an event has it

    def answer(self, output: Json) -> Present | Absent:
        """Return a probe's answer about a change that equals the one that the call asked for."""
        if self.author is Author.OTHER:
            return Absent(f"another request changed {output['id']}, and no event has the call's key")
        if self.author is Author.UNCLEAR:
            message = (
                f"{output['id']} has changed as the call asked, but no readable event shows which request did that"
            )
            return replace(present(output), origin="unclear", evidence=message)
        if self.author is Author.CALL:
            return replace(present(output), evidence=f"an event of {output['id']} has the call's key {self.key}")
        return present(output)


def find_change(step: Step, found: Json, types: Sequence[str], is_result: Callable[[Json], bool]) -> Change:
    """Return who changed an object. `is_result` tells whether a copy of the object in an event has that change."""
    author = Author.UNCLEAR
    started_at = min(step.started_at_ms // 1000, int(time.time()))  # a sandbox's clock may be far ahead
    since = max(started_at - CLOCK_ERROR_S, 0)
    try:
        for event in list_events(step, found, types, since):
            if key_of(event) == step.key:
                return Change(Author.CALL, event["data"]["object"], step.key)
            if request_of(event) and is_result(event["data"]["object"]):
                author = Author.OTHER
    except NoEffectError as error:
        if is_localstripe(error):
            return Change(Author.EMULATED)
        if error.status == 429:
            raise
        return Change(Author.UNCLEAR)
    except UnclearError:
        return Change(Author.UNCLEAR)
    return Change(author)


def list_events(step: Step, found: Json, types: Sequence[str], since: int | None = None) -> Iterator[Json]:
    """Yield an object's events of these types, newest first. Raises NoEffectError, UnclearError."""
    query = {"types": list(types), "created": {"gte": since or found.get("created")}}
    return (each for each in list_all(stripe_of(step), "events", query) if each["data"]["object"]["id"] == found["id"])


def key_of(event: Json) -> Any:
    """Return the idempotency key of the request that caused an event, or None."""
    return event["request"].get("idempotency_key") if isinstance(event.get("request"), dict) else None


def request_of(event: Json) -> Any:
    """Return the id of the request that caused an event, or None if Stripe acted by itself."""
    return event["request"].get("id") if isinstance(event.get("request"), dict) else None
