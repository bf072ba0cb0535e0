"""Detecting from its last records that an engine has abandoned a changelog."""

from __future__ import annotations

import pytest

from amends.kafka.records import Record
from amends.processors.runtime.stale_marker import tail_shows_abandoned
from amends.processors.store.commit_markers import ABANDONED_KEY, COMMIT_MARKER_KEY, StateVersion, VersionStamp
from amends.schemas.topics import FAUST, TRANSACTIONS


def record(key: bytes, value: bytes | None, rank: StateVersion | None = None) -> Record:
    headers = tuple(VersionStamp(rank, 1).headers()) if rank is not None else ()
    return Record("changelog", 0, 0, 1_000, key, value, headers)


LEFT = record(ABANDONED_KEY, b"transactions")
OLD = [record(b"w", b"old", StateVersion(0, 9)), record(COMMIT_MARKER_KEY, b"", StateVersion(0, 9))]
BEGUN = [record(ABANDONED_KEY, None, StateVersion(1, 3)), record(b"w", b"new", StateVersion(1, 3))]
SEALED = record(COMMIT_MARKER_KEY, b"", StateVersion(1, 3))


@pytest.mark.parametrize(
    ("tail", "left"),
    [
        ([*OLD], False),
        ([*OLD, LEFT], True),
        ([*OLD, LEFT, *BEGUN], True),
        ([*OLD, LEFT, *BEGUN, SEALED], False),
        ([*OLD, LEFT, *BEGUN, SEALED, LEFT], True),
        ([*OLD, LEFT, *BEGUN, *OLD], True),
        ([BEGUN[1]], None),
        ([*BEGUN], True),
        ([*BEGUN, SEALED], False),
        ([BEGUN[1], SEALED], False),
        ([*BEGUN, record(COMMIT_MARKER_KEY, b"", StateVersion(2, 0))], False),
        ([record(b"w", b"of another program")], None),
        ([], None),
    ],
    ids=[
        "a seal", "left", "left, and a first checkpoint begun", "and sealed", "and left again",
        "a late seal of the era before", "the middle of a checkpoint", "the record is compacted away",
        "and was sealed", "the end of a sealed checkpoint", "sealed by the one after", "no mark", "nothing",
    ],
)  # fmt: skip
def test_under_faust_the_record_is_dropped_once_the_drop_is_committed(tail: list[Record], left: bool | None) -> None:
    assert tail_shows_abandoned(tail, FAUST, is_all=False) is left
    assert tail_shows_abandoned(tail, FAUST, is_all=True) is bool(left), "where there is no more, nothing said so"


@pytest.mark.parametrize(
    ("tail", "left"),
    [
        ([record(b"w", b"old")], False),
        ([record(b"w", b"old"), LEFT], True),
        ([LEFT, record(ABANDONED_KEY, None)], False),
        ([LEFT, record(b"w", b"new")], False),
        ([], None),
    ],
)
def test_under_transactions_the_last_record_decides(tail: list[Record], left: bool | None) -> None:
    assert tail_shows_abandoned(tail, TRANSACTIONS, is_all=False) is left
