"""The tool contracts of a partition, stored once per digest.

Contracts are never evicted. There is one for each version of a tool that the partition has seen.
"""

from __future__ import annotations

from amends.schemas.contract import Contract
from amends.schemas.keys import digest
from amends.schemas.serialization.codec import UnreadableRecord, decode

NAME_CHARACTERS = 16


class PartitionContracts:
    """Contracts by digest, both decoded and as their original bytes."""

    def __init__(self) -> None:
        self.by_digest: dict[str, Contract] = {}
        self._digests: dict[bytes, str] = {}
        self._new: list[tuple[str, bytes]] = []

    def of(self, data: bytes) -> str:
        """Return the digest of an encoded contract, adding it if it is new. Returns "" if it is unreadable."""
        found = self._digests.get(data)
        return self.add(data) if found is None else found

    def add(self, data: bytes) -> str:
        """Add a contract for the next checkpoint and return its digest, or "" if it is unreadable."""
        name = digest(data)[:NAME_CHARACTERS]
        if name in self.by_digest:
            return name
        if not self.learn(name, data):
            return ""
        self._new.append((name, data))
        return name

    def learn(self, name: str, data: bytes) -> bool:
        """Cache a contract without marking it for a checkpoint, and return whether it is readable."""
        try:
            contract = decode(data)
        except UnreadableRecord:
            return False
        if not isinstance(contract, Contract):
            return False
        self.by_digest[name] = contract
        self._digests[data] = name
        return True

    def data_of(self, names: set[str]) -> list[bytes]:
        """Return the encoded contracts with these digests, sorted by digest."""
        return [data for name, data in sorted((name, data) for data, name in self._digests.items()) if name in names]

    def take_new(self) -> list[tuple[str, bytes]]:
        """Return the contracts added since the last call."""
        new, self._new = self._new, []
        return new
