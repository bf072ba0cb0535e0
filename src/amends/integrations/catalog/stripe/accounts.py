"""Tell whether a probe looks into the account in which the call was made. If not, an empty search proves nothing.

Stripe has no request that names the account for every kind of key, so the agent records a digest of its token. If the
compensator's token has another digest, an object that the call names must show that the account is the same.
"""

from __future__ import annotations

import base64
import binascii
import hashlib
import re

from amends.integrations.catalog.creations import note_time
from amends.integrations.catalog.service import Json, NoEffectError, UnclearError, sent_fields
from amends.integrations.catalog.stripe.api import error_field, retrieve, stripe_of
from amends.tools.calling.caller import current_caller
from amends.tools.step import Step

# The secret and restricted keys of one account and mode start alike. Stripe does not promise that, but a token of any
# other form is only compared as a whole.
_KEY_WITH_ACCOUNT = re.compile(r"[sr]k_((?:live|test)_51[A-Za-z0-9]{15})[A-Za-z0-9]{60,}")
_TEST_NAME = re.compile(r"(?:pm|tok)_(?:[a-zA-Z]+|.*_.*)")  # such as `tok_visa`, which exists in every account
_NAMED_OBJECTS = {
    "customer": "customers",
    "payment_method": "payment_methods",
    "source": "tokens",
    "charge": "charges",
    "payment_intent": "payment_intents",
}


def note_caller() -> Json:
    """Return the time of the call and a digest of its account, as its before-image."""
    caller = current_caller.get()
    return {**note_time(), "account": digest_account(caller.authorization) if caller else None}


def digest_account(authorization: str) -> str:
    """Return a digest that is equal for two `Authorization` headers only if they have the same account and mode."""
    scheme, _, token = authorization.strip().rpartition(" ")
    if scheme.lower() == "basic":
        try:
            token = base64.b64decode(token).decode().partition(":")[0]
        except (binascii.Error, UnicodeDecodeError):
            token = authorization
    shared = _KEY_WITH_ACCOUNT.fullmatch(token)
    return hashlib.sha256(f"stripe account {shared[1] if shared else token}".encode()).hexdigest()[:16]


def require_same_account(step: Step) -> None:
    """Raise UnclearError unless the compensator's token is known to belong to the call's account and mode."""
    from amends.compensators.execution.request_handler import own_credentials  # agents import this module too

    recorded = step.captured.get("account") if isinstance(step.captured, dict) else None
    if any(digest_account(each) == recorded for each in own_credentials()):
        return
    named = {"customer": (step.input.get("path") or {}).get("id"), **sent_fields(step)}
    for field, kind in _NAMED_OBJECTS.items():
        if not (id := named.get(field)) or not isinstance(id, str) or _TEST_NAME.fullmatch(id):
            continue
        try:
            retrieve(stripe_of(step), "payment_methods" if id.startswith("pm_") else kind, id)
        except NoEffectError as error:
            if error.status not in (403, 404) and error_field(error, "code") != "resource_missing":
                raise
        else:
            return
    raise UnclearError(
        "nothing carries the call's key, but the compensator's token may be of another account or mode: it differs "
        "from the agent's, and it can read no object that the call names"
    )
