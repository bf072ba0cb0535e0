"""Authenticates stored values with a secret that is not in the database.

The console stores a value such as a session, and later acts on it. In between, another user of the database could forge
the row or move it. So the console signs the value together with its place, and checks that when it reads.
"""

from __future__ import annotations

import hmac
import json
from dataclasses import dataclass, field

import msgspec


def to_json(value: object) -> str:
    """Return a value as ASCII text, which both databases store unchanged."""
    return json.dumps(msgspec.to_builtins(value), separators=(",", ":"))


@dataclass(frozen=True, slots=True)
class SignedJson:
    """Encodes values as JSON with an HMAC. With the empty secret, anyone can compute the HMAC.

    `row` identifies the row that holds the value, so a copy in another row is not accepted.
    """

    secret: bytes = field(default=b"", repr=False)

    def encode(self, value: object, *row: object) -> str:
        text = to_json(value)
        return f"{self._sign(text, row)} {text}"

    def decode[T](self, stored: str, shape: type[T], *row: object) -> T | None:
        """Return the value, or None unless `encode` wrote it for this row with this secret."""
        signature, _, text = stored.partition(" ")
        if not hmac.compare_digest(signature.encode(), self._sign(text, row).encode()):
            return None
        return msgspec.convert(json.loads(text), shape)

    def _sign(self, text: str, row: tuple[object, ...]) -> str:
        return hmac.digest(self.secret, repr((row, text)).encode(), "sha256")[:16].hex()
