"""A state machine for the engine contract tests that keeps, per key, an event count and a digest of the event order.

A lost or duplicated event changes the count, and reordered events change the digest. Some events are commands:

- `arm <ms>` sets a timer for the key, which writes `rang` to the ledger when it fires.
- `forget` evicts the key.
- `again <offset>` replays the key from that offset, while its other events wait.
- `carry <count>` is a snapshot of the count, for a reader that starts after the beginning of the ledger.
"""

from __future__ import annotations

import json
from collections.abc import Sequence
from dataclasses import asdict, dataclass, replace
from hashlib import sha256

from amends.processors.model.messages import LedgerRecord, OutputRecord
from amends.processors.output.backlog import Backlog
from amends.schemas.topics import Topics

SNAPSHOT = b"carry "


@dataclass(frozen=True, slots=True)
class Count:
    count: int = 0
    order: str = ""
    applied_to: int = -1
    due_at_ms: int | None = None
    replay_from: int | None = None
    gone: bool = False

    def with_event(self, offset: int, appended_at_ms: int, value: bytes | None) -> Count:
        if offset <= self.applied_to:
            return self
        order = sha256(self.order.encode() + (value or b"-")).hexdigest()[:16]
        due_at_ms = self.due_at_ms
        if value is not None and value.startswith(b"arm "):
            due_at_ms = appended_at_ms + int(value.removeprefix(b"arm "))
        elif value == b"rang":
            due_at_ms = None
        return Count(self.count + 1, order, offset, due_at_ms)


def encode(count: Count) -> bytes:
    return json.dumps(asdict(count)).encode()


def decode(value: bytes) -> Count:
    return Count(**json.loads(value))


@dataclass
class Again:
    """An offset range that is being replayed for one key."""

    key: bytes
    from_offset: int
    to_offset: int
    count: Count = Count()

    from_ms = None
    skips = ()

    def located(self, offset: int) -> None:
        raise AssertionError(f"nobody asked where {offset} is")

    def begins_at(self, offset: int) -> None:
        if offset > self.from_offset:
            self.count = replace(self.count, gone=True)
            self.from_offset = offset

    def take(self, record: LedgerRecord) -> None:
        assert self.from_offset <= record.offset <= self.to_offset
        if record.key == self.key and not self.count.gone:
            self.count = self.count.with_event(record.offset, record.appended_at_ms, record.value)


class Tally:
    """The counting state machine that the engines run."""

    def __init__(self, partition: int, topics: Topics) -> None:
        self.partition = partition
        self.topics = topics
        self.applied_to = -1
        self.counts: dict[bytes, Count] = {}
        self._to_emit: dict[bytes, None] = {}
        self._changed: dict[bytes, None] = {}
        self._rang_for: dict[bytes, int] = {}
        self._wanted: list[Again] = []
        self._out: Again | None = None
        self._waiting: dict[bytes, list[LedgerRecord]] = {}
        self._recalled: dict[bytes, Count] = {}

    def restore(self, key: bytes, value: bytes | None) -> None:
        if value is None:
            self.counts.pop(key, None)
        else:
            self.counts[key] = decode(value)

    def recall(self, record: LedgerRecord) -> None:
        if record.key is not None and (record.value or b"").startswith(SNAPSHOT):
            self._recalled[record.key] = decode((record.value or b"").removeprefix(SNAPSHOT))

    def restored(self, applied_to: int) -> None:
        self.counts.update(self._recalled)
        self._changed.update(dict.fromkeys(self._recalled))
        self.applied_to = applied_to
        self._to_emit.update((key, None) for key in self.counts)
        for key, count in self.counts.items():
            if count.replay_from is not None:
                self._await_replay(key, count.replay_from, applied_to)
                self._changed[key] = None

    def apply_record(self, record: LedgerRecord) -> None:
        self.applied_to = record.offset
        if record.key is None:
            return
        if record.key in self._waiting:
            self._waiting[record.key].append(record)
            return
        self._count(record, record.key)

    def _count(self, record: LedgerRecord, key: bytes) -> None:
        value = record.value or b""
        self._to_emit[key] = self._changed[key] = None
        if value == b"forget":
            self.counts.pop(key, None)
            self._to_emit.pop(key)
            return
        if value.startswith(b"again "):
            self.counts[key] = Count(replay_from=int(value.removeprefix(b"again ")))
            self._await_replay(key, int(value.removeprefix(b"again ")), record.offset)
            return
        self.counts[key] = self.counts.get(key, Count()).with_event(record.offset, record.appended_at_ms, record.value)

    def _await_replay(self, key: bytes, from_offset: int, to_offset: int) -> None:
        self._waiting[key] = []
        self._wanted.append(Again(key, from_offset, to_offset))

    def next_replay(self) -> Again | None:
        if self._out is not None or not self._wanted:
            return None
        self._out = self._wanted.pop(0)
        return self._out

    def finish_replay(self, stretch: Again) -> None:
        assert stretch is self._out
        self._out = None
        self.counts[stretch.key] = stretch.count
        self._to_emit[stretch.key] = self._changed[stretch.key] = None
        for record in self._waiting.pop(stretch.key):
            self._count(record, stretch.key)

    def outputs(self, now_ms: int) -> Sequence[OutputRecord]:
        found = [
            OutputRecord(
                self.topics.workflows,
                key,
                encode(replace(self.counts[key], applied_to=self.applied_to)),
                self.partition,
            )
            for key in self._to_emit
            if key in self.counts
        ]
        self._to_emit.clear()
        return found

    def timeouts(self, applied_time_ms: int) -> Sequence[OutputRecord]:
        found: list[OutputRecord] = []
        for key, count in self.counts.items():
            due_at_ms = count.due_at_ms
            if due_at_ms is None or due_at_ms > applied_time_ms or self._rang_for.get(key) == due_at_ms:
                continue
            self._rang_for[key] = due_at_ms
            found.append(OutputRecord(self.topics.ledger, key, b"rang", self.partition))
        return found

    def next_due_ms(self) -> int | None:
        if self._wanted and self._out is None:
            return 0
        due = (c.due_at_ms for key, c in self.counts.items() if c.due_at_ms != self._rang_for.get(key))
        return min((at_ms for at_ms in due if at_ms is not None), default=None)

    def close(self) -> None:
        pass

    def backlog(self) -> Backlog:
        return Backlog(0, 0, {})

    def changes(self) -> Sequence[tuple[bytes, bytes | None]]:
        found: list[tuple[bytes, bytes | None]] = [
            (key, encode(self.counts[key]) if key in self.counts else None) for key in self._changed
        ]
        self._changed.clear()
        return found
