"""Remember how evicted jobs have ended, so that a late delivery does not run one again (`remember_for`).

Only lookups read this. Routing does not, so replays and the console decide as they would without it.

An entry has 16 bytes: a digest of the id, the ending, and the second until which it counts. The digest's first byte
chooses a bucket, which holds its entries in order of arrival. The changelog stores a bucket in numbered pages. When a
bucket grows, it drops its oldest pages if they have expired, or if it has exceeded its share of the limit.

If the job has recorded a result other than None, a second entry follows, with that result's ledger offset in place of
the digest. It does not count against the limit, so that results never make a job's id expire early.

Ids that count for less than a day have buckets and room of their own, so that plain workflows never displace jobs.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterator
from hashlib import blake2b
from struct import Struct
from typing import NamedTuple

from amends.processors.model.messages import StateRecord
from amends.processors.model.state.base import NOWHERE
from amends.processors.model.state.header import SUCCEEDED, Header
from amends.processors.store.changelog import ENDED_PREFIX
from amends.schemas.commands import Phase
from amends.schemas.rules.jobs import PLAIN_REMEMBERED_MS, RETURNED_NONE, Attempt

IDS_MAX = 16_000_000
"""The least room over all partitions. The setting `room_mb` can give each partition more than its share."""

_DIGEST_BYTES = 11
_ENTRY = Struct(f">{_DIGEST_BYTES}sBI")
ID_BYTES = _ENTRY.size
_PAGE_BYTES = 16 * _ENTRY.size
_BUCKETS = 256
_SHELVES = _LONG, _BRIEF = 0, _BUCKETS  # the first bucket of each kind of id
_SAMPLE_MIN_MS = 3_600_000
_MARGIN = 1.3  # buckets fill unevenly, and rates vary
_SECOND_MAX = 2**32 - 1


class Ending(NamedTuple):
    """How a job has ended."""

    attempt: Attempt
    result_offset: int = NOWHERE  # see `Header`


_ENDINGS = (  # stored by position
    Ending(Attempt.SUCCEEDED),
    Ending(Attempt.REVOKED),
    Ending(Attempt.LEFT_EFFECT),
    Ending(Attempt.SUCCEEDED, RETURNED_NONE),
)
_HAS_RESULT = 254  # in place of such a position: a success whose next entry is an `_OFFSET`
_OFFSET = 255


class EndedJobs:
    """The ended jobs of one partition.

    Attributes:
        forgotten_until_ms: The latest expiry of an entry that this owner has dropped. If that is in the future, the
            limit has shortened its period.
    """

    def __init__(self, ids_max: int) -> None:
        self.forgotten_until_ms = 0
        self._bucket_bytes_max = ids_max * _ENTRY.size // _BUCKETS + _PAGE_BYTES
        self._buckets = defaultdict[int, bytearray](bytearray)
        self._first_pages = defaultdict[int, int](int)  # by bucket
        self._changed: dict[tuple[int, int], bytes | None] = {}  # by bucket and page

    def find(self, workflow_id: str, held: Header | None, now_ms: int) -> Ending | None:
        """Return how a job has ended, if that still counts. `held` is its newest run, unless that is evicted."""
        if held is not None and (ending := _find_ending(held)):
            return ending if now_ms < _find_expiry_ms(held) else None
        if held is not None and _is_undone_with_parent(held):
            return None
        digest = _digest(workflow_id)
        for shelf in _SHELVES:
            bucket = self._buckets[shelf + digest[0]]
            if (at := bucket.rfind(digest)) >= 0:
                _, index, until_s = _ENTRY.unpack_from(bucket, at)
                if now_ms >= until_s * 1000:
                    continue
                if index != _HAS_RESULT:
                    return _ENDINGS[index]
                offset, _, _ = _ENTRY.unpack_from(bucket, at + _ENTRY.size)
                return Ending(Attempt.SUCCEEDED, int.from_bytes(offset))
        return None

    def add(self, header: Header, now_ms: int) -> None:
        """Note a run that is being evicted."""
        ending = _find_ending(header)
        if ending is None and not _is_undone_with_parent(header):
            return
        until_s = min(_SECOND_MAX, _find_expiry_ms(header) // 1000) if ending else 0  # 0 hides an earlier entry
        digest = _digest(header.workflow_id)
        is_brief = header.job.remember_for_ms <= PLAIN_REMEMBERED_MS and not header.parent_link
        number = digest[0] + (_BRIEF if is_brief else _LONG)
        bucket = self._buckets[number]
        for entry in _pack(digest, ending or _ENDINGS[0], until_s):
            last_page = len(bucket) // _PAGE_BYTES
            bucket += entry
            self._changed[number, self._first_pages[number] + last_page] = bytes(bucket[last_page * _PAGE_BYTES :])

        while len(bucket) > _PAGE_BYTES:
            until_ms = _find_last_expiry_ms(bucket[:_PAGE_BYTES])
            has_room = len(bucket) <= self._bucket_bytes_max or _count_id_bytes(bucket) <= self._bucket_bytes_max
            if until_ms > now_ms and has_room:
                break
            self.forgotten_until_ms = max(self.forgotten_until_ms, until_ms)
            del bucket[:_PAGE_BYTES]
            self._changed[number, self._first_pages[number]] = None
            self._first_pages[number] += 1

    def estimate_need_bytes(self, now_ms: int) -> int:
        """Return the room that holds all ids for the longest period at the recent rate, or 0 if there is enough.

        Ids leave in order of arrival, so the latest expiries of a bucket and of its first page show how long the
        bucket took to fill. There is no estimate until a quarter of the room is used, so that one batch causes none.
        """
        return max(self._estimate_need_bytes(shelf, now_ms) for shelf in _SHELVES)

    def _estimate_need_bytes(self, shelf: int, now_ms: int) -> int:
        buckets = [self._buckets[shelf + number] for number in range(_BUCKETS)]
        used_bytes = sum(map(_count_id_bytes, buckets))
        room_bytes = self._bucket_bytes_max * _BUCKETS
        if used_bytes < room_bytes // 4:
            return 0
        bucket = max(buckets, key=len)
        first_ms = _find_last_expiry_ms(bucket[:_PAGE_BYTES])
        last_ms = _find_last_expiry_ms(bucket)
        period_ms = last_ms - now_ms
        need_bytes = used_bytes * period_ms // max(last_ms - first_ms, min(_SAMPLE_MIN_MS, period_ms), 1)
        return int(need_bytes * _MARGIN) if need_bytes > room_bytes else 0

    def restore(self, key: bytes, value: bytes | None) -> None:
        """Load one changelog record."""
        number, page = map(int, key.removeprefix(ENDED_PREFIX).split())
        self._changed[number, page] = value

    def restored(self) -> None:
        """Finish the restore. An engine may load the records in any order."""
        for (number, page), entries in sorted(self._changed.items()):
            if entries:
                self._first_pages.setdefault(number, page)
                self._buckets[number] += entries
        self._changed = {}

    def changes(self) -> Iterator[StateRecord]:
        """Yield the changelog records of the pages that changed since the last call."""
        while self._changed:
            name, entries = self._changed.popitem()
            yield ENDED_PREFIX + b"%d %d" % name, entries


def _pack(digest: bytes, ending: Ending, until_s: int) -> list[bytes]:
    if ending in _ENDINGS:
        return [_ENTRY.pack(digest, _ENDINGS.index(ending), until_s)]
    offset = ending.result_offset.to_bytes(_DIGEST_BYTES)
    return [_ENTRY.pack(digest, _HAS_RESULT, until_s), _ENTRY.pack(offset, _OFFSET, until_s)]


def _count_id_bytes(entries: bytearray) -> int:
    return len(entries) - ID_BYTES * entries[_DIGEST_BYTES::ID_BYTES].count(_OFFSET)


def _find_last_expiry_ms(entries: bytearray) -> int:
    return 1000 * max(int(until_s) for _, _, until_s in _ENTRY.iter_unpack(entries))


def _find_ending(header: Header) -> Ending | None:
    if not header.job.remember_for_ms:
        return None
    if header.rollback.is_revoked:
        return Ending(Attempt.REVOKED)
    if header.phase is SUCCEEDED:
        return Ending(Attempt.SUCCEEDED, header.job.result_offset)
    return Ending(Attempt.LEFT_EFFECT) if header.phase is Phase.CLOSED_WITH_LOSS else None


def _is_undone_with_parent(header: Header) -> bool:
    """Whether a job's success no longer counts, so that another parent can queue it again."""
    return bool(header.job.remember_for_ms and header.parent_link and header.parent_link.asks and not header.superseded)


def _find_expiry_ms(header: Header) -> int:
    return max(header.closed_at_ms, header.rollback.at_ms) + header.job.remember_for_ms


def _digest(workflow_id: str) -> bytes:
    return blake2b(workflow_id.encode(), digest_size=_DIGEST_BYTES).digest()
