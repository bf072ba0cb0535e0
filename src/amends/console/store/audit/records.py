"""Encodes entries as records of the audit topic, and checks who wrote them.

One console publishes an entry as JSON, and any console may later read it back and trust it. So where decisions are
signed, entries are too, and write access to the topic is not enough to forge one.
"""

from __future__ import annotations

from msgspec import MsgspecError, json

from amends.common.errors import SettingsWrong
from amends.console.store.audit.entries import CoverageEntry, Entry
from amends.kafka.records import Headers, Record
from amends.kafka.signing.keyring import Keyring
from amends.schemas.signing.screen import FRESH_MS, is_signature_of
from amends.schemas.signing.trust import Trust

SIGNATURE_HEADER = "amends-signature"
"""The id of the key and the Ed25519 signature in hexadecimal, with a dot between them."""
_DECODER: json.Decoder[Entry] = json.Decoder(Entry)


class IgnoredRecordError(Exception):
    """A record does not count. The message completes a sentence about it, and is empty if no entry is lost."""


def build_record(entry: Entry, keyring: Keyring | None) -> tuple[bytes, bytes, Headers]:
    """Return the key, value and headers of an entry. Raises SettingsWrong if this process cannot sign it."""
    key = b"coverage" if isinstance(entry, CoverageEntry) else entry.identity.encode()
    value = json.encode(entry)
    if keyring is None:
        return key, value, ()
    signed = keyring.sign_as_console(_signed_bytes(value, keyring.trust()))
    if signed is None:
        raise SettingsWrong("this console has no valid signing key that may sign for all operators")
    return key, value, ((SIGNATURE_HEADER, f"{signed[0]}.{signed[1].hex()}".encode()),)


def read_entry(record: Record, keyring: Keyring | None) -> Entry:
    """Return the entry in a record. Raises IgnoredRecordError."""
    try:
        entry = _DECODER.decode(record.value or b"")
    except (MsgspecError, UnicodeError, RecursionError):
        raise IgnoredRecordError("cannot be read by this version of amends") from None
    if keyring is not None and (why := _why_not_signed(record, keyring.trust())):
        raise IgnoredRecordError("" if isinstance(entry, CoverageEntry) else why)
    return entry


def _why_not_signed(record: Record, trust: Trust) -> str:
    """Judge a record by its append time. A cut has the time of a ledger record, whose entry is published later."""
    at_ms = record.appended_at_ms - FRESH_MS
    header = dict(record.headers).get(SIGNATURE_HEADER)
    if not header:
        return "" if at_ms <= trust.required_from.at_ms else "is not signed"
    key_id, _, signature = header.decode(errors="replace").partition(".")
    key = trust.find(key_id)
    if key is None or key.operator:
        return "is not signed with a console's key from the trust file"
    if key.valid_until is not None and at_ms > key.valid_until.at_ms:
        return f"is signed with the revoked key {key_id}"
    try:
        is_valid = is_signature_of(key, bytes.fromhex(signature), _signed_bytes(record.value or b"", trust))
    except ValueError:
        is_valid = False
    return "" if is_valid else "does not match its signature"


def _signed_bytes(value: bytes, trust: Trust) -> bytes:
    return b"amends audit entry v1\n%b\n%b" % (trust.installation.encode(), value)
