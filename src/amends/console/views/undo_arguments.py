"""Shows an undo's arguments to an operator. No I/O.

A large argument is recorded as a reference to the event that holds it. The text says so in place of the reference.
"""

from __future__ import annotations

from contextlib import suppress

from amends.schemas.payload.codec import UnreadablePayload, decode_payload, encode_payload
from amends.schemas.payload.placeholders import EDITED_AT, Reference, ResultReference


def explain_references(arguments: bytes) -> bytes:
    """Return the arguments with a note in place of each value that they only refer to."""
    with suppress(UnreadablePayload):
        given = decode_payload(arguments)
        if not isinstance(given, dict):
            return arguments
        if EDITED_AT in given:
            return f"(not shown: see the operator's decision at ledger offset {given[EDITED_AT]})".encode()
        if notes := {name: _explain(value) for name, value in given.items() if isinstance(value, Reference)}:
            return encode_payload(given | notes)
    return arguments


def _explain(reference: Reference) -> str:
    source = "result" if isinstance(reference, ResultReference) else "recorded values"
    return f"(not shown: {reference.payload_bytes:,} bytes from the call's {source})"
