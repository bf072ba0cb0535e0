"""Run blocking broker queries in threads, so that they do not stall Faust's event loop."""

from __future__ import annotations

import asyncio
import functools
import logging
from collections.abc import Callable, Collection, Iterable, Mapping
from concurrent.futures import ThreadPoolExecutor

from amends.kafka.admin.groups import find_static_member, require_membership
from amends.kafka.consume.group_consumer import committed_offsets
from amends.kafka.consume.partition_reader import PartitionReader
from amends.kafka.errors import KafkaFault, ReadTimedOut
from amends.kafka.records import EndObserved, TopicPartition
from amends.kafka.settings import KafkaSettings
from amends.processors.engines.faust.recovery import FaustRecoveredPartition, FaustRecovery, late_records
from amends.processors.runtime.engine_switch import check_group_members
from amends.processors.runtime.interfaces import StateMachineFactory
from amends.processors.runtime.restore import bulk_read_settings
from amends.processors.settings import ProcessorSettings
from amends.processors.store.commit_markers import LateScan, StateVersion
from amends.schemas.topics import FAUST

logger = logging.getLogger(__name__)

REQUEST_MS = 1_000


class BrokerQueries:
    """Async wrappers for blocking queries. Use them from one event loop only.

    Short queries, recoveries and repair passes each have their own thread, because a repair pass may read a whole
    changelog and must not delay the others.
    """

    def __init__(
        self,
        kafka: KafkaSettings,
        settings: ProcessorSettings,
        state_machine: StateMachineFactory,
        progressed: Callable[[int], bool],
    ) -> None:
        self._kafka = kafka
        self._group = settings.application_id
        self._takeover = FaustRecovery(kafka, settings.application_id, state_machine, progressed)
        self._thread = ThreadPoolExecutor(max_workers=1, thread_name_prefix="amends-asking")
        self._takeovers = ThreadPoolExecutor(max_workers=1, thread_name_prefix="amends-takeover")
        self._sweeps = ThreadPoolExecutor(max_workers=1, thread_name_prefix="amends-sweep")
        self._reader: PartitionReader | None = None  # used only in `_thread`
        self._last_offsets: Mapping[TopicPartition, int] = {}

    async def take(self, partitions: Collection[int], rebuild: Collection[int]) -> list[FaustRecoveredPartition]:
        """See `FaustRecovery.take`."""
        return await self._run_in(self._takeovers, functools.partial(self._takeover.take, partitions, rebuild))

    async def late_records(
        self, partition: int, since: int, version: StateVersion, goes_on: Callable[[int], bool]
    ) -> LateScan:
        """See `recovery.late_records`. `goes_on` is called from another thread."""

        def read() -> LateScan:
            with PartitionReader(bulk_read_settings(self._kafka)) as reader:
                return late_records(self._kafka, reader, partition, since, version, goes_on)

        return await self._run_in(self._sweeps, read)

    async def ledger_begins(self, partition: int) -> int:
        """Return a ledger partition's oldest offset. Raises ReadTimedOut."""
        tp = TopicPartition(self._kafka.topics.ledger, partition)
        return await self._run_in(self._thread, lambda: self._get_reader().watermarks(tp)[0])

    async def ledger_ends(self, partitions: Iterable[int]) -> dict[int, EndObserved]:
        """Return the ledger's end offsets, or {} if the broker is unreachable, which delays the timers."""
        tps = [TopicPartition(self._kafka.topics.ledger, partition) for partition in partitions]
        try:
            ends = await self._run_in(self._thread, lambda: self._get_reader().observe_ends(tps, REQUEST_MS))
        except ReadTimedOut as late:
            logger.warning("timers are delayed because the ledger's end offsets are unknown: %s", late)
            return {}
        return {tp.partition: end for tp, end in ends.items()}

    async def changelog_ends(self, partitions: Collection[int]) -> dict[int, int]:
        """Return the changelog's end offsets. Raises ReadTimedOut."""
        topic = self._kafka.topics.changelog(FAUST)
        ends = await self._run_in(self._thread, lambda: self._get_reader().ends(topic, partitions))
        return {tp.partition: end for tp, end in ends.items()}

    async def idle_lag(self) -> int | None:
        """Return the lag of the partitions whose group offset has not moved since the last call.

        This lets the watchdog detect a group that assigns no partitions. Returns None if the broker is unreachable.
        """
        try:
            return await self._run_in(self._thread, self._idle_lag)
        except KafkaFault:
            return None

    async def require_membership(self) -> None:
        """Check that this client can join the group. Faust's client would wait silently if it could not.

        The check is skipped while the brokers are unreachable, because it would last until the next one was due.

        Raises:
            AccessRefused: This client lacks the ACL to join.
            TwoEnginesError: The group's members run the other engine.
        """
        try:
            await self.ledger_begins(0)
        except KafkaFault:
            return
        await asyncio.to_thread(require_membership, self._kafka, self._group)
        await asyncio.to_thread(check_group_members, self._kafka, FAUST, self._group)

    async def member_named(self, instance_id: str) -> str | None:
        """See `groups.member_named`."""
        return await self._run_in(self._thread, lambda: find_static_member(self._kafka, self._group, instance_id))

    def close(self) -> None:
        """Close the reader and stop the threads."""

        def end() -> None:
            if self._reader is not None:
                self._reader.close()

        self._thread.submit(end)
        self._thread.shutdown()
        for pool in (self._takeovers, self._sweeps):  # their tasks check for cancellation themselves
            pool.shutdown(wait=False, cancel_futures=True)

    def _idle_lag(self) -> int:
        tps = [TopicPartition(self._kafka.topics.ledger, partition) for partition in range(self._kafka.partitions)]
        ends = self._get_reader().observe_ends(tps, REQUEST_MS)
        current = dict.fromkeys(ends, 0) | committed_offsets(self._kafka, self._group, ends, REQUEST_MS)
        previous, self._last_offsets = self._last_offsets, current
        still = [tp for tp in current if previous.get(tp) == current[tp]]
        return sum(max(0, ends[tp].offset - current[tp]) for tp in still)

    def _get_reader(self) -> PartitionReader:
        if self._reader is None:
            self._reader = PartitionReader(self._kafka)
        return self._reader

    async def _run_in[Answer](self, pool: ThreadPoolExecutor, query: Callable[[], Answer]) -> Answer:
        return await asyncio.get_running_loop().run_in_executor(pool, query)
