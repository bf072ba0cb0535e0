"""The latest status records of the workflows that a watcher serves."""

from __future__ import annotations

import asyncio
import logging
from concurrent.futures import ThreadPoolExecutor

from amends.integrations.durable.history import joined_runs
from amends.kafka.consume.group_consumer import HEAD, PartitionReader
from amends.kafka.records import Record, TopicPartition
from amends.kafka.settings import KafkaSettings
from amends.producers import Runtime
from amends.producers.extension.kafka import find_kafka_settings
from amends.schemas.commands import Phase, StatusRecord
from amends.schemas.keys import is_archive_key, record_key
from amends.schemas.serialization.codec import UnreadableRecord, decode_as

logger = logging.getLogger(__name__)

IDLE_MAX_MS = 10_000


class Statuses:
    """Reads the compacted status topic from its start, and from then on only what is new."""

    def __init__(self, runtime: Runtime, prefix: str) -> None:
        self._runtime = runtime
        self._prefix = prefix
        self._key_prefix = record_key(prefix)
        self._thread = ThreadPoolExecutor(1, "amends-statuses")  # a consumer must stay in one thread
        self._reader: PartitionReader | None = None
        self._next: dict[TopicPartition, int] = {}
        self._latest: dict[bytes, StatusRecord] = {}

    async def read(self) -> list[StatusRecord]:
        """Return the latest record of each workflow whose id has the prefix. Raises if Kafka is down."""
        return await asyncio.wrap_future(self._thread.submit(self._read))

    def close(self) -> None:
        """Release the consumer and the thread, without waiting."""
        self._thread.submit(self._reset)
        self._thread.shutdown(wait=False)

    def _read(self) -> list[StatusRecord]:
        ledger = self._runtime.ledger
        kafka = find_kafka_settings(self._runtime)
        if kafka is None:  # a ledger in memory has only the workflows of this process
            ids = (id for id in joined_runs(self._runtime).ids() if id.startswith(self._prefix))
            return [status for id in ids if (status := ledger.last_status(id)) is not None]
        try:
            self._catch_up(kafka)
        except BaseException:
            self._reset()
            raise
        return list(self._latest.values())

    def _reset(self) -> None:
        reader, self._reader, self._next, self._latest = self._reader, None, {}, {}
        if reader is not None:
            reader.close()

    def _catch_up(self, settings: KafkaSettings) -> None:
        if self._reader is None:
            self._reader = PartitionReader(settings)
        ends = self._reader.ends(settings.topics.workflows, range(settings.partitions))
        ends = {tp: end for tp, end in ends.items() if end > self._next.get(tp, 0)}
        if not ends:
            return
        starts = {tp: self._next.get(tp, HEAD) for tp in ends}
        for batch in self._reader.read(starts, ends, idle_max_ms=IDLE_MAX_MS):
            for record in batch:
                if (
                    record.key is not None
                    and record.key.startswith(self._key_prefix)
                    and not is_archive_key(record.key)
                ):
                    self._apply(record.key, record)
        self._next.update(ends)

    def _apply(self, key: bytes, record: Record) -> None:
        known = self._latest.get(key)
        if record.value is None:
            if known is not None and known.phase is not Phase.RUNNING:
                del self._latest[key]
            return
        try:
            status = decode_as(StatusRecord, record.value, record)
        except UnreadableRecord as error:
            logger.warning("%s[%d]@%d: %s", record.topic, record.partition, record.offset, error)
            return
        if known is None or status.folded_to >= known.folded_to:
            self._latest[key] = status
