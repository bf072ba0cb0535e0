"""Commit a partition's checkpoints in a thread pool while the loop continues to apply events.

Each partition has its own transactional id, and a transaction takes 4 ms when idle and 15 ms under load. With eight
partitions, committing in the loop would use a third of its time, so the loop only takes checkpoints and collects the
results.
"""

from __future__ import annotations

import logging
import time
from collections.abc import Callable
from concurrent.futures import Future, ThreadPoolExecutor

from amends.kafka.errors import CheckpointAborted, CheckpointFenced
from amends.kafka.records import TopicPartition
from amends.kafka.settings import KafkaSettings
from amends.processors.engines.transactional.pacing import CheckpointSchedule
from amends.processors.engines.transactional.recovery import RecoveredPartition
from amends.processors.model.messages import OutputRecord
from amends.processors.runtime.interfaces import AFTER_CHECKPOINT, BEFORE_CHECKPOINT, CheckpointRefusedError, Faults
from amends.processors.runtime.owned_partition import PendingCheckpoint, pace_ms

logger = logging.getLogger(__name__)


class CheckpointWriter:
    """Writes the checkpoints of one owned partition. Use it only from the loop's thread.

    Args:
        checkpoint_ms: The shortest delay between a checkpoint's first event and taking it; see `CheckpointSchedule`.
    """

    def __init__(
        self,
        taken: RecoveredPartition,
        kafka: KafkaSettings,
        pool: ThreadPoolExecutor,
        *,
        checkpoint_ms: int,
        faults: Faults,
    ) -> None:
        self.owned = taken.owned
        self.topic_partition = TopicPartition(kafka.topics.ledger, taken.owned.partition)
        self.look_again_at_ms = 0
        """The earliest time at which timers and command repeats may be checked again."""
        self.begun = 0
        """Number of commits started."""
        self._checkpointer = taken.checkpointer
        self._changelog = kafka.topics.changelog()
        self._pool = pool
        self._checkpoint_ms = checkpoint_ms
        self._took_ms = 0
        self._faults = faults
        self._schedule: CheckpointSchedule | None = None
        self._due_at_ms: int | None = None
        self._cut: PendingCheckpoint | None = None
        self._commit: Future[None] | None = None

    def advance(self, now_ms: int, group_metadata: Callable[[], object], *, partitions: int) -> None:
        """Take a checkpoint when one is due, and start its commit once its output is acknowledged. Never blocks.

        `partitions` is the number of this process's partitions that have uncommitted changes.
        """
        if self._commit is not None:
            return
        if self._cut is None:
            if not self._is_time(now_ms, partitions):
                return
            self._cut = self.owned.cut()
            self._schedule = self._due_at_ms = None
        if self.owned.may_keep(self._cut):
            self._begin(self._cut, group_metadata)

    def collect(self) -> bool | None:
        """Return True if a commit succeeded, False if it was aborted, and None if none has finished.

        Raises:
            CheckpointRefusedError: The partition has another owner. Drop it and write nothing more.
        """
        if self._commit is None or not self._commit.done():
            return None
        commit = self._commit
        cut = self._cut
        self._commit = self._cut = None
        assert cut is not None
        try:
            commit.result()
        except CheckpointAborted as aborted:
            logger.warning(
                "checkpoint of ledger partition %d will be retried: %s", self.topic_partition.partition, aborted
            )
            self.owned.not_kept(cut)
            return False
        except CheckpointFenced as fenced:
            raise CheckpointRefusedError(str(fenced)) from fenced
        self.owned.kept(cut)
        return True

    @property
    def is_waiting(self) -> bool:
        """Whether a checkpoint has been taken and its result is still outstanding."""
        return self._cut is not None

    @property
    def is_committing(self) -> bool:
        return self._commit is not None

    @property
    def is_in_call(self) -> bool:
        """Whether a commit is still running. A finished one is not collected during a takeover."""
        return self._commit is not None and not self._commit.done()

    def due_in_ms(self, now_ms: int) -> int | None:
        """Return the time until the next checkpoint, or None if none is scheduled."""
        return None if self._due_at_ms is None else max(0, self._due_at_ms - now_ms)

    def last(self, deadline_s: float, group_metadata: Callable[[], object]) -> bool:
        """Commit a final checkpoint, blocking, and return whether all changes are now durable.

        Raises:
            CheckpointRefusedError: The partition has another owner.
        """
        if self._commit is not None:
            self._commit.exception(deadline_s)
            self.collect()
        self._cut = self._cut or (self.owned.cut() if self.owned.dirty else None)
        if self._cut is not None and self.owned.may_keep(self._cut):
            self._begin(self._cut, group_metadata).exception(deadline_s)
            self.collect()
        return not self.owned.dirty

    def confirm_ownership(self, group_metadata: object) -> Future[bool]:
        """Find out in the pool whether the partition has had no other owner. No commit may be in progress.

        Every owner fences its predecessor before it reads or writes any state. If the last checkpoint's offset can be
        committed again, the state in memory is therefore still valid.
        """
        assert self._commit is None
        return self._pool.submit(self._commit_again, self.owned.kept_to, group_metadata)

    def _commit_again(self, offset: int, group_metadata: object) -> bool:
        try:
            self._checkpointer.commit((), {self.topic_partition: offset}, group_metadata)
        except (CheckpointAborted, CheckpointFenced) as refused:
            logger.info("ledger partition %d may have had another owner: %s", self.topic_partition.partition, refused)
            return False
        return True

    def close(self) -> None:
        """Close the transactional producer in the background, after any commit in progress."""
        if self._commit is None:
            self._pool.submit(self._checkpointer.close)
        else:
            self._commit.add_done_callback(lambda _: self._checkpointer.close())

    def _is_time(self, now_ms: int, partitions: int) -> bool:
        if self._schedule is None:
            if not self.owned.dirty:
                return False
            self._schedule = CheckpointSchedule(now_ms)
        has_incidents = bool(self.owned.incidents)  # operators wait for them, so slow commits add no delay
        delay_ms = self._checkpoint_ms if has_incidents else pace_ms(self._checkpoint_ms, self._took_ms, partitions)
        events = self.owned.next_offset - self.owned.kept_to
        self._due_at_ms = self._schedule.due_at_ms(now_ms, events, delay_ms, has_incidents=has_incidents)
        return self._due_at_ms <= now_ms

    def _begin(self, cut: PendingCheckpoint, group_metadata: Callable[[], object]) -> Future[None]:
        self.begun += 1
        self._commit = self._pool.submit(self._commit_checkpoint, cut, group_metadata())
        return self._commit

    def _commit_checkpoint(self, cut: PendingCheckpoint, group_metadata: object) -> None:
        records = [
            OutputRecord(self._changelog, key, value, self.topic_partition.partition)
            for key, value in cut.changes.items()
        ]
        records += cut.incidents
        self._faults(BEFORE_CHECKPOINT)
        began_at = time.monotonic()
        self._checkpointer.commit(records, {self.topic_partition: cut.next_offset}, group_metadata)
        self._took_ms = int((time.monotonic() - began_at) * 1000)
        self._faults(AFTER_CHECKPOINT)
