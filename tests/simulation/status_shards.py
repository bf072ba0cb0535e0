"""Status shards: an agent's reader, with the real `Followers`, and the check that the processor routes every record."""

from __future__ import annotations

import math
import zlib
from collections.abc import Callable
from dataclasses import replace

from tests.simulation.decoding import decoded
from tests.simulation.pipeline import Pipeline
from tests.simulation.schedule import Process
from tests.simulation.violation import Violation

from amends.processors.engines.in_memory.engine import StoredRecord
from amends.producers.model.followers import Follower, Followers, is_answered
from amends.producers.model.ledger import Listener
from amends.schemas.attributes.calls import RESOLVE
from amends.schemas.attributes.workflows import STATUS_SHARD
from amends.schemas.commands import StatusRecord
from amends.schemas.facts import StepEvent, WorkflowEvent, WorkflowStatus
from amends.schemas.rules.status_shards import GUEST, shard_named


class ShardReader:
    """Reads one process's shard, and `amends.workflows` only while a follower has fallen back to it."""

    def __init__(self, pipeline: Pipeline, process: Process) -> None:
        self._pipeline = pipeline
        self._process = process
        self._shard = zlib.crc32(process.name.encode()) % pipeline.mix.status_shards
        self._followers = Followers(pipeline.mix.partitions)
        self._followers.has_shard = True
        self._arrives_at_ms: dict[str, int] = {}  # each topic arrives in order, but they overtake each other
        for topic in (pipeline.topics.status, pipeline.topics.workflows):
            pipeline.broker.listeners.setdefault(topic, []).append(self._fetch)

    def follow(self, workflow_id: str, listener: Listener) -> Callable[[], None]:
        follower = Follower(workflow_id.encode(), listener, self._ends())
        self._followers.add(follower, self._now_s())
        self._look_later()
        return lambda: self._followers.remove(follower)

    def write(self, event: StepEvent | WorkflowEvent, on_written: Callable[[StoredRecord | bool], None]) -> None:
        """Write an event, with this shard's number if it asks for status records."""
        is_start = event.status is WorkflowStatus.STARTED
        asks = isinstance(event, WorkflowEvent) and (is_start or RESOLVE in event.attributes)
        if asks := asks and self._followers.is_routed(self._now_s()):
            event = replace(event, attributes={**event.attributes, STATUS_SHARD: str(self._shard)})

        def written(answer: StoredRecord | bool) -> None:
            if isinstance(answer, StoredRecord) and is_answered(event):
                self._followers.expect(answer.key or b"", answer.offset, self._now_s(), names_shard=asks and is_start)
                self._look_later()
            on_written(answer)

        self._pipeline.write(self._process, event, written)

    def _fetch(self, record: StoredRecord) -> None:
        pipeline = self._pipeline
        is_shard = record.topic == pipeline.topics.status
        is_read = record.partition in ({self._shard} if is_shard else self._followers.needed_partitions())
        if is_read and record.value is not None and record.key in self._followers.by_key:
            now_ms = pipeline.schedule.now_ms
            at_ms = max(now_ms + pipeline.delay_ms(), self._arrives_at_ms.get(record.topic, 0))
            self._arrives_at_ms[record.topic] = at_ms
            pipeline.schedule.after(at_ms - now_ms, lambda: self._receive(record), self._process)

    def _receive(self, record: StoredRecord) -> None:
        key, status = record.key or b"", decoded(record.value)
        assert isinstance(status, StatusRecord)
        if record.topic == self._pipeline.topics.status:
            self._followers.heard_on_shard(key, status.folded_to, self._now_s(), is_guest=GUEST in dict(record.headers))
        for follower in self._followers.by_key.get(key, ()):
            follower.listener(status)
        self._look_later()

    def _look_later(self) -> None:
        if math.isfinite(due_s := self._followers.next_due_at):
            self._pipeline.schedule.after(max(0, int((due_s - self._now_s()) * 1000) + 1), self._look, self._process)

    def _look(self) -> None:
        if self._followers.next_due_at <= self._now_s():
            for partition, start in self._followers.fall_back(self._now_s(), self._ends()).items():
                for record in self._pipeline.broker.read(self._pipeline.topics.workflows, partition, start):
                    self._fetch(record)
            self._look_later()

    def _ends(self) -> list[int]:
        pipeline = self._pipeline
        return [pipeline.broker.end(pipeline.topics.workflows, number) for number in range(pipeline.mix.partitions)]

    def _now_s(self) -> float:
        return self._pipeline.schedule.now_ms / 1000


def check_status_shards(pipeline: Pipeline) -> list[Violation]:
    """Every status record of a run is also on the shard that its STARTED named, whoever computed it and from what."""
    broker, topics = pipeline.broker, pipeline.topics
    routed = {
        (shard, record.value)
        for shard in range(pipeline.mix.status_shards)
        for record in broker.read(topics.status, shard)
    }
    violations = []
    for partition in range(pipeline.mix.partitions):
        ledger = broker.whole(topics.ledger, partition)
        for record in broker.read(topics.workflows, partition):
            status = None if record.value is None else decoded(record.value)
            if not isinstance(status, StatusRecord) or record.key != status.workflow_id.encode():
                continue
            start = decoded(ledger[status.workflow_offset].value)
            shard = shard_named(start) if isinstance(start, WorkflowEvent) else None
            if shard is not None and (shard, record.value) not in routed:
                violations.append(Violation(7, f"shard {shard} missed that {status.workflow_id} is {status.phase}"))
    return violations
