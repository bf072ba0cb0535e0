"""Types for the records that are written to and read from Kafka."""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence
from dataclasses import dataclass
from itertools import groupby
from operator import attrgetter
from typing import TYPE_CHECKING, NamedTuple, Protocol

from amends.schemas import _record

if TYPE_CHECKING:
    from confluent_kafka import Message

Headers = Sequence[tuple[str, bytes]]


class TopicPartition(NamedTuple):
    """One partition of a topic."""

    topic: str
    partition: int


class Ack(NamedTuple):
    """The position of a record that all in-sync replicas have acknowledged.

    `appended_at_ms` is the broker's time on a topic with LogAppendTime, and otherwise the writer's.
    """

    partition: int
    offset: int
    appended_at_ms: int


class Writable(Protocol):
    """The attributes that a record needs in order to be written. `Outgoing` is the standard implementation."""

    @property
    def topic(self) -> str: ...
    @property
    def key(self) -> bytes | None: ...
    @property
    def value(self) -> bytes | None: ...
    @property
    def partition(self) -> int | None: ...
    @property
    def headers(self) -> Headers: ...


class Outgoing(_record.Record):
    """A record to write.

    If `partition` is None, it is derived from the key with murmur2. A `value` of None is a tombstone.
    """

    topic: str
    key: bytes | None
    value: bytes | None
    partition: int | None = None
    headers: Headers = ()


class Record:
    """A record read from Kafka. Treat it as immutable.

    This is not a dataclass because its headers are unpacked lazily. They cost more than all other fields together, and
    the hot path never uses them.
    """

    __slots__ = ("_headers", "appended_at_ms", "key", "offset", "partition", "topic", "value")

    def __init__(
        self,
        topic: str,
        partition: int,
        offset: int,
        appended_at_ms: int,
        key: bytes | None,
        value: bytes | None,
        headers: Headers | Message = (),
    ) -> None:
        self.topic = topic
        self.partition = partition
        self.offset = offset
        self.appended_at_ms = appended_at_ms
        self.key = key
        self.value = value
        self._headers = headers

    @property
    def headers(self) -> Headers:
        """Headers in the order they were written; a header without a value has the value `b""`."""
        if not isinstance(self._headers, Sequence):
            self._headers = _headers_of(self._headers)
        return self._headers

    def header(self, name: str) -> bytes | None:
        """Return the last value of header `name`, or None."""
        return next((value for known, value in reversed(self.headers) if known == name), None)

    def __eq__(self, other: object) -> bool:
        if not isinstance(other, Record):
            return NotImplemented
        return self._identity() == other._identity() and list(self.headers) == list(other.headers)

    def __hash__(self) -> int:
        return hash((self.topic, self.partition, self.offset))

    def __repr__(self) -> str:
        size = "tombstone" if self.value is None else f"{len(self.value)} bytes"
        return f"Record({self.topic}[{self.partition}]@{self.offset}, key={self.key!r}, {size})"

    def _identity(self) -> tuple[object, ...]:
        return (self.topic, self.partition, self.offset, self.appended_at_ms, self.key, self.value)


def _headers_of(message: Message) -> Headers:
    headers = message.headers() or ()
    pairs = headers.items() if isinstance(headers, dict) else headers
    return tuple((name, value.encode() if isinstance(value, str) else value or b"") for name, value in pairs)


def by_partition(records: Iterable[Record]) -> Iterator[tuple[TopicPartition, list[Record]]]:
    """Yield runs of consecutive records from the same partition, preserving their order."""
    for tp, run in groupby(records, attrgetter("topic", "partition")):
        yield TopicPartition(*tp), list(run)


def record_from_message(message: Message) -> Record:
    """Convert a confluent-kafka message that is not an error to a `Record`."""
    topic = message.topic()
    partition = message.partition()
    offset = message.offset()
    assert topic is not None
    assert partition is not None
    assert offset is not None
    return Record(topic, partition, offset, message.timestamp()[1], message.key(), message.value(), message)


class Batch(_record.Record):
    """The result of one poll.

    Attributes:
        records: The records received.
        ends: The next offset of each partition that was read to its end. This does not say when that offset was the
            end; use `observe_ends` if the time matters.
    """

    records: list[Record]
    ends: dict[TopicPartition, int]


@dataclass(frozen=True, slots=True)
class EndObserved:
    """A partition's end offset and the time at which it was requested.

    `offset` was the partition's next offset at some moment at or after `observed_at_ms`, which is read from this
    machine's clock before the request. A reader at `offset` has therefore seen everything appended before that time.
    """

    offset: int
    observed_at_ms: int
