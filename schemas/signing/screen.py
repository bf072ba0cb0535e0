"""Decide whether an operator's decision in the ledger counts.

A decision counts if it precedes the position from which signatures are required, or if all of this holds:

- Its key is trusted at the record's position, and may sign for the operator that it names.
- The signature matches the event, the installation, the record's key and its partition.
- The broker appended it within `FRESH_MS` of the signing time, so a later copy does not count.
- No earlier record has the same signature, so a prompt copy does not count either.
"""

from __future__ import annotations

import base64
from collections.abc import Callable
from typing import NamedTuple, Protocol

from amends.schemas.attributes.decisions import SIGNATURE
from amends.schemas.inputs.durations import spell_duration
from amends.schemas.keys import digest
from amends.schemas.rules.incident_decisions import is_same_person
from amends.schemas.signing.decisions import (
    OperatorEvent,
    deciding_operator,
    needs_signature,
    parse_signature,
    signed_bytes,
)
from amends.schemas.signing.trust import Trust, TrustedKey

FRESH_MS = 300_000
"""How far a record's append time may be from its signing time. It allows for slow writes and for clock skew."""

REMEMBERED_MS = 3_600_000
"""How long a signature is remembered. It far exceeds `FRESH_MS`, because append times can go back."""


class StoredRecord(Protocol):
    """The position of a record in a ledger partition."""

    @property
    def key(self) -> bytes | None: ...
    @property
    def offset(self) -> int: ...
    @property
    def appended_at_ms(self) -> int: ...


class FirstUse(NamedTuple):
    """The record in which a signature first appeared."""

    offset: int
    appended_at_ms: int


class Screen:
    """Judges the records of one ledger partition, in offset order. Judging a record again gives the same answer.

    Args:
        trust: Returns the current trust. It is called only for decisions.
    """

    def __init__(self, trust: Callable[[], Trust], partition: int) -> None:
        self.trust = trust
        self._partition = partition
        self.used: dict[str, FirstUse] = {}
        """The recent signatures that counted, by the digest of what they sign."""

    def why_ignored(self, event: object, record: StoredRecord) -> str:
        """Return why the event in `record` must be ignored, or "" if it counts or is not a decision."""
        if not needs_signature(event):
            return ""
        trust = self.trust()
        if trust.required_from.is_after(self._partition, record.offset, record.appended_at_ms):
            return ""
        if SIGNATURE not in event.attributes:
            return "it is not signed"
        signature = parse_signature(event.attributes[SIGNATURE])
        if signature is None:
            return "its signature is malformed"
        key = trust.find(signature.key_id)
        if key is None:
            return f"its key {signature.key_id} is not in the trust file"
        message = signed_bytes(event, trust.installation, record.key or b"", self._partition, signature.signed_at_ms)
        if not is_signature_of(key, signature.value, message):
            return "its signature does not match: it was altered, or signed for another installation or partition"
        if why := self._why_not_valid_here(key, record) or why_not_signer(key, event):
            return why
        if abs(age_ms := record.appended_at_ms - signature.signed_at_ms) > FRESH_MS:
            when = f"{spell_duration(abs(age_ms) // 1000 * 1000)} {'after' if age_ms > 0 else 'before'}"
            return f"it was written {when} it was signed: it is a copy, or the signer's clock is wrong"
        first = self._remember(digest(message)[:32], record)
        return "" if first.offset >= record.offset else f"it is a copy of the decision at offset {first.offset}"

    def _why_not_valid_here(self, key: TrustedKey, record: StoredRecord) -> str:
        position = self._partition, record.offset, record.appended_at_ms
        if key.valid_from.is_after(*position):
            return f"its key {key.key_id} was not trusted yet"
        if key.valid_until is not None and not key.valid_until.is_after(*position):
            return f"its key {key.key_id} was revoked"
        return ""

    def _remember(self, name: str, record: StoredRecord) -> FirstUse:
        first = self.used.setdefault(name, FirstUse(record.offset, record.appended_at_ms))
        while self.used[oldest := next(iter(self.used))].appended_at_ms < record.appended_at_ms - REMEMBERED_MS:
            del self.used[oldest]
        return first


def why_not_signer(key: TrustedKey, event: OperatorEvent) -> str:
    """Return why a personal key may not sign this decision, or "" if it may."""
    if key.operator and not is_same_person(key.operator, deciding_operator(event)):
        return f"the key {key.key_id} signs only the decisions of {key.operator}"
    return ""


def is_signature_of(key: TrustedKey, signature: bytes, message: bytes) -> bool:
    """Return whether the key has signed the message."""
    from cryptography.exceptions import InvalidSignature  # the `signing` extra
    from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PublicKey

    try:
        Ed25519PublicKey.from_public_bytes(base64.b64decode(key.public_key)).verify(signature, message)
    except InvalidSignature:
        return False
    return True
