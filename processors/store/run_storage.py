"""The interface through which a state machine moves closed runs out of memory. No I/O.

A storage belongs to one state machine. It starts empty, holds only what that state machine put there, and is discarded
with it. It therefore cannot be stale: whatever makes an engine restore a partition also gives it a new storage.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Protocol


class StorageLostError(Exception):
    """A stored run cannot be read back. The state machine is unusable, and the engine must restore its partition."""


class RunStorage(Protocol):
    """Holds byte strings under numbers that it chooses and never reuses."""

    def write(self, values: Sequence[bytes], /) -> Sequence[int]:
        """Erase the discarded values, store these, and return their numbers. Return no numbers if there is no room."""
        ...

    def read(self, number: int, /) -> bytes:
        """Return exactly the value that was stored. Raises StorageLostError."""
        ...

    def discard(self, number: int, /) -> None:
        """Have the next `write` erase a value."""
        ...

    def close(self) -> None:
        """Discard everything. Safe to call twice."""
        ...
