"""Remember which workflow ids occur in the parts of a partition that replays have read.

Only an operator's request lists skips. The search for a child and the replay for a late event have none, and would each
read the partition from the run's start to its end. With this index, the first of them does, and the others read only
the blocks that hold their id.

A block is indexed only after each of its records has been seen, and the ledger never changes, so a skip from here
cannot hide a record. Ids are kept as checksums. A collision costs one needless block.

A block has 256 records. The index takes at most 16 MiB per partition, and is dropped after an hour without use.
"""

from __future__ import annotations

from collections import OrderedDict
from collections.abc import Iterator
from zlib import crc32

from amends.processors.model.messages import LedgerRecord
from amends.schemas.rules.lookups import SKIP_MIN, OffsetRange

BLOCK_RECORDS = SKIP_MIN
INDEX_BYTES_MAX = 16 * 1024 * 1024
"""Enough for about 15 million records, with ten for each workflow. Beyond it, the blocks indexed first are dropped."""
_BLOCK_OVERHEAD_BYTES = 170


class KeyIndex:
    """The keys in each block of one partition. Only the pass that is being read may use it."""

    def __init__(self) -> None:
        self._blocks: OrderedDict[int, bytes] = OrderedDict()
        self._size_bytes = 0
        self._keys: set[bytes] = set()
        self._next_offset = -1  # continues the block whose keys are being collected

    def take(self, record: LedgerRecord) -> None:
        """Note a record. A block is indexed when its records have arrived one after another."""
        if record.key is None:  # may stand for an ignored decision, which counts once the trust file has its key
            self._next_offset = -1
            return
        block, position = divmod(record.offset, BLOCK_RECORDS)
        if position == 0:
            self._keys.clear()
        elif record.offset != self._next_offset:
            return
        self._keys.add(record.key)
        self._next_offset = record.offset + 1
        if position == BLOCK_RECORDS - 1 and block not in self._blocks:
            self._blocks[block] = b"".join(map(_checksum, self._keys))
            self._size_bytes += len(self._blocks[block]) + _BLOCK_OVERHEAD_BYTES
            while self._size_bytes > INDEX_BYTES_MAX:
                self._size_bytes -= len(self._blocks.popitem(last=False)[1]) + _BLOCK_OVERHEAD_BYTES

    def find_skips(self, key: bytes, first: int, last: int) -> Iterator[OffsetRange]:
        """Yield the parts of an inclusive offset range that are known to hold no record of `key`, in order."""
        if not self._blocks:
            return
        checksum = _checksum(key)
        start = first
        for block in range(first // BLOCK_RECORDS, last // BLOCK_RECORDS + 1):
            if checksum in self._blocks.get(block, checksum):
                if start < block * BLOCK_RECORDS:
                    yield start, block * BLOCK_RECORDS - 1
                start = (block + 1) * BLOCK_RECORDS
        if start <= last:
            yield start, last


def _checksum(key: bytes) -> bytes:
    return crc32(key).to_bytes(4)
