"""Track which offset of a partition may be committed: that of the first unfinished record."""

from __future__ import annotations

from collections import Counter


class PartitionProgress:
    """The progress of one partition between its assignment and revocation.

    Offsets can go back (see `GroupConsumer`), so one may be taken again. It is finished once all its deliveries are.
    """

    __slots__ = ("_next", "_unfinished")

    def __init__(self) -> None:
        self._unfinished: Counter[int] = Counter()
        self._next: int | None = None

    def take(self, offset: int) -> None:
        """Note that the record at `offset` was handed out for processing."""
        self._unfinished[offset] += 1
        self._next = offset + 1

    def done(self, offset: int) -> None:
        """Note that the record at `offset` is finished, and all the writes that it required are acknowledged."""
        self._unfinished[offset] -= 1
        if self._unfinished[offset] <= 0:
            del self._unfinished[offset]

    @property
    def position(self) -> int | None:
        """The offset to commit: all records before it are finished. None until a record is taken."""
        return None if self._next is None else min([self._next, *self._unfinished])
