"""Delete expired keys from a compacted topic, and make the broker remove them from its disk.

A broker never compacts the segment that it is writing, and starts a new one only when a record arrives. On a quiet
partition, a deleted value would therefore stay forever. Each pass ends by writing a tombstone that deletes nothing.

Another process may write a key between a pass's read and its tombstone. Each record that a pass writes therefore names
the offset that it means to replace. If the topic shows a newer record in between, that record is written again: by the
same pass or, if that one was interrupted, by the next.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from itertools import islice

from amends.kafka.consume.group_consumer import HEAD, PartitionReader
from amends.kafka.produce.publisher import Publisher
from amends.kafka.records import Record, TopicPartition

UNUSED_KEY = b"-"
"""The key of the tombstone that closes a segment. No incident and no page has it."""
REPLACES = "amends-replaces-offset"
BATCH_KEYS = 50

Headers = Sequence[tuple[str, bytes]]


def expire_keys(
    reader: PartitionReader,
    publisher: Publisher,
    tp: TopicPartition,
    is_expired: Callable[[Record], bool],
    tombstone_headers: Callable[[Record], Headers] = lambda _: (),
) -> Iterator[None]:
    """Write a tombstone for each key of a partition whose latest record has expired. Yields between short steps.

    Args:
        tombstone_headers: Describes an expired record, so that readers can recognise a tombstone that came too late.

    Raises:
        KafkaFault: The pass is incomplete, and can be repeated.
    """
    latest: dict[bytes, int] = {}  # the offset of the record that should be each key's last
    expired: dict[bytes, Headers] = {}
    overtaken: set[bytes] = set()
    position = HEAD
    has_written = False
    written_to = 0

    def write(key: bytes, value: bytes | None, headers: Headers) -> None:
        nonlocal written_to
        headers = [*(each for each in headers if each[0] != REPLACES), (REPLACES, b"%d" % latest[key])]
        ack = publisher.publish_sync(tp.topic, key=key, value=value, headers=headers, partition=tp.partition)
        written_to = ack.offset + 1

    while True:
        # The reported end stops at an open transaction, which can hide this pass's writes and what they overtook.
        end = max(written_to, reader.ends(tp.topic, [tp.partition])[tp])
        for batch in reader.read({tp: position}, {tp: end}):
            for record in batch:
                key = record.key or b""
                replaced = record.header(REPLACES) or b""
                if replaced.isdigit() and latest.get(key, -1) > int(replaced):
                    overtaken.add(key)
                    continue
                overtaken.discard(key)
                expired.pop(key, None)
                if record.value is None:
                    latest.pop(key, None)
                    continue
                latest[key] = record.offset
                if key and is_expired(record):
                    expired[key] = tombstone_headers(record)
            if not has_written:  # the caller may stop at a yield, which must not come between a write and its check
                yield
        position = end
        has_written = True
        if overtaken:
            while overtaken:
                offset = latest[key := overtaken.pop()]
                for record in [each for batch in reader.read({tp: offset}, {tp: offset + 1}) for each in batch]:
                    write(key, record.value, record.headers)
        elif expired:
            yield
            for key, headers in islice(expired.items(), BATCH_KEYS):
                write(key, None, headers)
        else:
            break
    if position:
        publisher.publish_sync(tp.topic, key=UNUSED_KEY, value=None, partition=tp.partition)
