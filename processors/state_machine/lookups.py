"""Answer lookups (`schemas.rules.lookups`), and keep the index of threads up to date. No workflow is changed."""

from __future__ import annotations

from amends.processors.aggregate.workflow import Workflow
from amends.processors.model.config import PartitionConfig
from amends.processors.model.messages import LedgerRecord, OutputRecord
from amends.processors.output.status import build_status_record
from amends.processors.state_machine.routing import find_newest_run, has_pending_replay
from amends.processors.store.ended_jobs import EndedJobs, Ending
from amends.processors.store.status_archive import StatusArchive
from amends.processors.store.thread_index import ThreadIndex
from amends.processors.store.workflow_store import Slot, WorkflowStore
from amends.schemas.attributes.lookups import SKIPS
from amends.schemas.facts import UNKNOWN_OFFSET
from amends.schemas.keys import record_key
from amends.schemas.rules.lookups import (
    ARCHIVED_AT,
    ENDED,
    FORGOTTEN_EARLY,
    RESULT_AT,
    ROOM_FOR_JOBS,
    ROOM_FOR_THREADS,
    Lookup,
    format_skips,
    parse_lookup,
    with_skip,
)
from amends.schemas.rules.threads import THREAD_HISTORY, THREAD_TASKS, Task, parse_report
from amends.schemas.rules.versions import CURRENT_RULES, RULES_HEADER
from amends.schemas.serialization.codec import UnreadableRecord, decode, encode_value
from amends.schemas.serialization.headers import headers_of

ANSWER_WITHIN_MS = 60_000
"""An older lookup, which the processor meets when it catches up or rebuilds its state, has no reader any more."""

_OWN_RULES = (RULES_HEADER, b"%d" % CURRENT_RULES)


class Lookups:
    """The lookups of one partition that have been read and not answered yet."""

    def __init__(
        self,
        config: PartitionConfig,
        slots: WorkflowStore,
        archive: StatusArchive,
        threads: ThreadIndex,
        ended: EndedJobs,
    ) -> None:
        self._config = config
        self._threads = threads
        self._ended = ended
        self._slots = slots
        self._archive = archive
        self.pending: list[tuple[Lookup, int]] = []
        """Each lookup with its append time."""

    def take(self, record: LedgerRecord) -> bool:
        """Take the lookup or the report in a record that has `LOOKUP_KEY`, and return whether it is a valid one."""
        try:
            event = decode(record.value, record)
        except UnreadableRecord:
            return False
        at_ms = record.appended_at_ms
        if (report := parse_report(event, at_ms)) is not None:
            self._threads.add(*report)
            return True
        if (lookup := parse_lookup(event)) is None:
            return False
        if lookup.thread and lookup.workflow_id:
            self._threads.add(lookup.thread, Task(lookup.workflow_id, UNKNOWN_OFFSET, b"", at_ms), is_joining=True)
        if lookup.shard < self._config.status_shards:
            self.pending.append((lookup, at_ms))
        return True

    def answer(self, applied_to: int, now_ms: int) -> tuple[list[OutputRecord], list[Slot]]:
        """Return the answers as of `applied_to`, and the runs that may have been decoded for them."""
        pending, self.pending = self.pending, []
        recent = [lookup for lookup, at_ms in pending if now_ms - at_ms <= ANSWER_WITHIN_MS]
        answers = [self._build_answer(lookup, applied_to, now_ms) for lookup in recent]
        return answers, [slot for lookup in recent for slot in self._slots.of(record_key(lookup.workflow_id))]

    def _build_answer(self, lookup: Lookup, applied_to: int, now_ms: int) -> OutputRecord:
        topic = self._config.topics.status
        found = [_OWN_RULES]
        if lookup.thread:
            found.append((THREAD_TASKS, b"true"))
            if lookup.with_history and (history := self._threads.find_history(lookup.thread)):
                found.append((THREAD_HISTORY, history))
            return OutputRecord(topic, lookup.answer_key, self._threads.find(lookup.thread), lookup.shard, tuple(found))
        key = record_key(lookup.workflow_id)
        if ending := self._find_ending(lookup.workflow_id, applied_to, now_ms):
            found.append((ENDED, ending.attempt.name.encode()))
            found.append((RESULT_AT, b"%d" % ending.result_offset))
        if (early_ms := self._ended.forgotten_until_ms - now_ms) > 0:
            found.append((FORGOTTEN_EARLY, b"%d" % early_ms))
        if lookup.workflow_id == lookup.name:  # it asks about the processor
            found.append((ROOM_FOR_JOBS, b"%d" % self._ended.estimate_need_bytes(now_ms)))
            found.append((ROOM_FOR_THREADS, b"%d" % self._threads.estimate_need_bytes(now_ms)))
        workflow = self._find_run(key, applied_to)
        if workflow is None:
            at_ms = None if self._slots.of(key) else self._archive.archived_at_ms(lookup.workflow_id)
            if at_ms is not None:
                found.append((ARCHIVED_AT, b"%d" % at_ms))
            return OutputRecord(topic, lookup.answer_key, None, lookup.shard, tuple(found))
        status = build_status_record(workflow, now_ms, is_lookup=True)
        header = workflow.header
        skips = format_skips(with_skip(header.skips, header.applied_to, applied_to + 1)).encode()
        headers = headers_of(status, source=self._config.source, event_id=lookup.name, time_ms=now_ms)
        return OutputRecord(
            topic, lookup.answer_key, encode_value(status), lookup.shard, [*headers, *found, (SKIPS, skips)]
        )

    def _find_ending(self, workflow_id: str, applied_to: int, now_ms: int) -> Ending | None:
        """Return how a job has ended, if that is still remembered."""
        slot = find_newest_run(self._slots, record_key(workflow_id), applied_to)
        return self._ended.find(workflow_id, None if slot is None else self._slots.hot(slot).header, now_ms)

    def _find_run(self, key: bytes, applied_to: int) -> Workflow | None:
        """Return the newest run of an id, if exactly its events up to `applied_to` have been applied to it."""
        if has_pending_replay(self._slots.of(key)):  # some of them may be buffered
            return None
        slot = find_newest_run(self._slots, key, applied_to)
        workflow = None if slot is None else self._slots.hot(slot)
        if workflow is None or workflow.header.superseded or workflow.header.applied_to > applied_to:
            return None
        return workflow
