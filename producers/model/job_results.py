"""Decide whether a recorded result can stand in for the real one when a job is delivered again."""

from __future__ import annotations

from collections.abc import Callable, Collection
from contextlib import suppress

from amends.producers.model.effects import Result, Returned
from amends.producers.model.outcome import Call, Reported
from amends.schemas._record import replace
from amends.schemas.attributes.jobs import LACKS_CREDENTIAL, NOT_REPLAYABLE
from amends.schemas.contract import Idempotency
from amends.schemas.facts import StepEvent
from amends.schemas.payload.codec import contains_not_kept, decode_payload, encode_payload
from amends.tools.arguments.credentials import find_credentials
from amends.tools.arguments.secrets import has_marked_class, redact_secrets

RESULT_BYTES_MAX = 64 * 1024


def mark_unless_replayable(outcome: StepEvent, call: Call, result: Result) -> StepEvent:
    """Return a call's outcome, with `NOT_REPLAYABLE` if a retry would get a placeholder or another type."""
    if not isinstance(result, Returned) or outcome.output_payload is None:
        return outcome
    value = result.value.value if isinstance(result.value, Reported) else result.value
    payload = encode_payload(value) if LACKS_CREDENTIAL in outcome.attributes else outcome.output_payload
    if isinstance(result.value, Reported):
        # Nearly every Stripe payment has a redacted `client_secret`, and its key is not trusted for a second request.
        has_untrusted_key = call.own_key and call.contract.call.idempotency is Idempotency.NEITHER
        is_replayable = has_untrusted_key or not contains_not_kept(decode_payload(payload))
    else:
        is_replayable = _is_rebuilt(value, payload, call.result)
    if is_replayable:
        return outcome
    attributes = {**outcome.attributes, NOT_REPLAYABLE: "true"}
    attributes.pop(LACKS_CREDENTIAL, None)
    return replace(outcome, attributes=attributes)


def encode_result(value: object, rebuild: Callable[[bytes], object], secrets: Collection[str]) -> str:
    """Like `encode_choice`, but also return "" if a field is named like a credential."""
    payload = encode_choice(value, rebuild, secrets)
    return "" if payload and find_credentials(decode_payload(payload.encode())) else payload


def encode_choice(value: object, rebuild: Callable[[bytes], object], secrets: Collection[str]) -> str:
    """Return the payload of a value, or "" if it is too large, has a secret or would not come back as it is."""
    with suppress(Exception):  # the job has succeeded regardless
        payload = encode_payload(value)
        if len(payload) <= RESULT_BYTES_MAX and not has_marked_class(value) and _is_rebuilt(value, payload, rebuild):
            text = payload.decode()
            return text if redact_secrets(secrets, text) == text else ""
    return ""


def _is_rebuilt(value: object, payload: bytes, rebuild: Callable[[bytes], object]) -> bool:
    with suppress(Exception):  # some types, such as arrays, cannot be compared like this
        rebuilt = rebuild(payload)
        return type(rebuilt) is type(value) and bool(rebuilt == value)
    return False
