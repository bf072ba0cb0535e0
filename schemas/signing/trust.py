"""The contents of the public trust file: the installation, and the ledger range in which each key is valid.

Validity is a matter of ledger positions, never of the present time, so every reader and every rebuild judges a record
the same way. The file only grows: a revoked key stays in it, to verify the decisions that it signed.
"""

from __future__ import annotations

import base64
from dataclasses import dataclass, replace

from amends.schemas.keys import digest


@dataclass(frozen=True, slots=True)
class Position:
    """A cut through all partitions of the ledger.

    Attributes:
        offsets: The end offset of each partition when the cut was made.
        at_ms: The append time of the newest record before the cut, or 0 if there was none.
    """

    offsets: tuple[int, ...]
    at_ms: int

    def is_after(self, partition: int, offset: int, appended_at_ms: int) -> bool:
        """Return whether the cut comes after a record.

        The records of an added partition are all later than the cut. So are those of a recreated ledger, whose offsets
        start again from 0: their append time gives them away.
        """
        return partition < len(self.offsets) and offset < self.offsets[partition] and appended_at_ms <= self.at_ms


@dataclass(frozen=True, slots=True)
class TrustedKey:
    """A public key and the range of the ledger in which its signatures count.

    Attributes:
        public_key: The raw Ed25519 key, in base64.
        operator: The only operator in whose name the key may sign, or "" for any.
    """

    public_key: str
    valid_from: Position
    valid_until: Position | None = None
    operator: str = ""

    @property
    def key_id(self) -> str:
        return key_id_of(base64.b64decode(self.public_key))


@dataclass(frozen=True, slots=True)
class Trust:
    """The keys that one installation trusts.

    Attributes:
        installation: A random id that every signature covers.
        ledger: The name of the ledger topic.
        cluster_id: The id of the Kafka cluster.
        required_from: Decisions before this position count without a signature.
    """

    installation: str
    ledger: str
    cluster_id: str
    required_from: Position
    keys: tuple[TrustedKey, ...]

    @property
    def active_keys(self) -> tuple[TrustedKey, ...]:
        """The keys that have not been revoked."""
        return tuple(key for key in self.keys if key.valid_until is None)

    @property
    def fingerprint(self) -> str:
        """A digest of everything that decides which decisions count."""
        keys = sorted(
            repr((k.public_key, k.operator, _position_key(k.valid_from), _position_key(k.valid_until)))
            for k in self.keys
        )
        return digest(repr((self.installation, _position_key(self.required_from), keys)).encode())[:16]

    def find(self, key_id: str) -> TrustedKey | None:
        return next((key for key in self.keys if key.key_id == key_id), None)

    def with_key(self, key: TrustedKey) -> Trust:
        return replace(self, keys=(*self.keys, key))

    def with_revoked(self, revoked: TrustedKey, position: Position) -> Trust:
        """Return the trust with a key's range ended at `position`."""
        return replace(self, keys=tuple(replace(k, valid_until=position) if k == revoked else k for k in self.keys))


def _position_key(position: Position | None) -> tuple[int, ...]:
    return () if position is None else (position.at_ms, *position.offsets)


def key_id_of(public_key: bytes) -> str:
    """Return the id by which signatures and commands name a key."""
    return digest(public_key)[:16]
