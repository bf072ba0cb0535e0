"""When, and with which idempotency key, a request is retried: the backoff, and the event attributes that change it.

A processor of release 0.2.0 ignores the attributes: it retries with its own backoff and the same key.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import replace

from amends.schemas.contract import Contract, ProbeTerms, UndoTerms

RETRY_AFTER = "retry_after_ms"
"""Attribute of an undo's outcome or a probe's answer: how long the service asked to wait before the next request."""

RETRY_AFTER_MAX_MS = 3_600_000
"""The longest delay that is honoured, so that one absurd value cannot hold up a rollback indefinitely."""

NO_EFFECT = "no_effect"
"""Attribute of an undo's outcome or an operator's `retry`: no request with the current key took effect."""

UNAVAILABLE = "unavailable"
"""Attribute of a failed undo attempt or probe: the service could not be reached, timed out, or said to come back later.

Such a failure is not counted against the default retry limit. Processors of 0.6.0 and older would count it, and a later
replay would then forget their dead letter, so it is not written while `RECORDS_OF` names them.
"""

OUTAGE_MAX_MS = 86_400_000
"""How long amends outlasts an outage."""

UNDO_ATTEMPTS = 10
PROBE_ATTEMPTS = 5


def with_fixed_attempts(contract: Contract, role: str, options: Mapping[str, object]) -> Contract:
    """Note in a contract that the options of its "undo" or "probe" set `attempts`, even if to the default."""
    if "attempts" not in options:
        return contract
    return replace(contract, attributes={**contract.attributes, f"{role}_attempts": "fixed"})


def has_fixed_attempts(contract: Contract, terms: UndoTerms | ProbeTerms) -> bool:
    """Whether a contract sets the `attempts` of its undo or probe. One of 0.6.0 shows that only by their number."""
    role, default = ("undo", UNDO_ATTEMPTS) if isinstance(terms, UndoTerms) else ("probe", PROBE_ATTEMPTS)
    return terms.attempts_max != default or f"{role}_attempts" in contract.attributes


def doubled_ms(first_ms: float, doublings: int, cap_ms: float) -> int:
    """Return an exponential backoff: `first_ms`, doubled `doublings` times but at most 30, and at most `cap_ms`."""
    return int(min(cap_ms, first_ms * 2 ** min(doublings, 30)))


def delay_attributes(delay_ms: int) -> dict[str, str]:
    """Return the attributes that record a requested delay."""
    return {RETRY_AFTER: str(delay_ms)} if delay_ms > 0 else {}


def requested_delay_ms(attributes: Mapping[str, str]) -> int:
    """Return the delay that an event records, or 0 if it has no valid one."""
    text = attributes.get(RETRY_AFTER, "")
    return min(int(text), RETRY_AFTER_MAX_MS) if text.isdecimal() and len(text) < 20 else 0
