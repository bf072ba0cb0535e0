"""When, and with which idempotency key, a request is retried: the backoff, and the event attributes that change it."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import replace

from amends.schemas.attributes.contracts import PROBE_ATTEMPTS_FIXED, UNDO_ATTEMPTS_FIXED
from amends.schemas.attributes.undos import RETRY_AFTER
from amends.schemas.contract import Contract, ProbeTerms, UndoTerms

RETRY_AFTER_MAX_MS = 3_600_000
"""The longest delay that is honoured, so that one absurd value cannot hold up a rollback indefinitely."""


OUTAGE_MAX_MS = 86_400_000
"""How long amends outlasts an outage."""

UNDO_ATTEMPTS = 10
PROBE_ATTEMPTS = 5


def with_fixed_attempts(contract: Contract, role: str, options: Mapping[str, object]) -> Contract:
    """Note in a contract that the options of its "undo" or "probe" set `attempts`, even if to the default."""
    if "attempts" not in options:
        return contract
    name = UNDO_ATTEMPTS_FIXED if role == "undo" else PROBE_ATTEMPTS_FIXED
    return replace(contract, attributes={**contract.attributes, name: "fixed"})


def has_fixed_attempts(contract: Contract, terms: UndoTerms | ProbeTerms) -> bool:
    """Whether a contract sets the `attempts` of its undo or probe. One of 0.6.0 shows that only by their number."""
    if isinstance(terms, UndoTerms):
        return terms.attempts_max != UNDO_ATTEMPTS or UNDO_ATTEMPTS_FIXED in contract.attributes
    return terms.attempts_max != PROBE_ATTEMPTS or PROBE_ATTEMPTS_FIXED in contract.attributes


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
