"""Asks the processors about tasks and threads (`schemas.rules.threads`), without creating a client or scanning."""

from __future__ import annotations

import secrets
from collections.abc import Iterable
from contextlib import suppress

from amends.kafka.errors import KafkaFault, WriteError
from amends.kafka.ledger_cache.workflow_reader import WorkflowReader, parse_answer
from amends.kafka.records import Ack, Record
from amends.kafka.settings import KafkaSettings
from amends.producers.execution.condition import SharedCondition
from amends.producers.execution.status_reader import StatusReader
from amends.producers.model.error_messages import no_answer
from amends.producers.model.ledger import KnownJob
from amends.schemas.commands import WorkflowEcho
from amends.schemas.keys import partition_for, record_key
from amends.schemas.rules.jobs import Attempt
from amends.schemas.rules.lookups import ENDED, Lookup
from amends.schemas.rules.threads import THREAD_TASKS, decode_tasks, partition_of_thread
from amends.schemas.serialization.codec import UnreadableRecord, decode_as


class CannotAskError(Exception):
    """The installation cannot answer lookups, so the caller must scan."""


class TaskReader:
    """Writes lookups, whose answers arrive on the shard that the process reads anyway. Thread-safe.

    Its methods block. They raise `CannotAskError`, `KafkaFault`, or `LedgerUnavailable` if an answer is overdue.
    """

    def __init__(self, settings: KafkaSettings, statuses: StatusReader, workflows: WorkflowReader) -> None:
        self._settings = settings
        self._statuses = statuses
        self._workflows = workflows

    def find_status(self, workflow_id: str, thread: str, within_ms: int) -> WorkflowEcho | None:
        """Return a workflow's status record. The index of its `thread` still has that after an eviction."""
        questions = [(workflow_id, ""), *([("", thread)] if thread else [])]
        own, *index = self._ask(workflow_id, questions, within_ms)
        copy = _read_index(index[0]).get(workflow_id) if index else None
        return parse_answer(own).status or copy or self._find_stored(workflow_id, own)

    def find_job(self, workflow_id: str, within_ms: int) -> KnownJob:
        """Return a job's remembered end and its status record."""
        (answer,) = self._ask(workflow_id, [(workflow_id, "")], within_ms)
        ending = answer.header(ENDED)
        status = parse_answer(answer).status or self._find_stored(workflow_id, answer)
        return KnownJob(Attempt[ending.decode()] if ending else None, status)

    def list_tasks(self, thread: str, joining: str, within_ms: int) -> list[WorkflowEcho]:
        """Add the task `joining`, if any, to a thread, and return the current status records of the others."""
        if self._settings.is_beside_0_6:
            raise CannotAskError("older processors keep no index of threads")
        (index,) = self._ask(joining, [(joining, thread)], within_ms)
        if index.header(THREAD_TASKS) is None:
            raise CannotAskError("a processor is older than AMENDS_KAFKA__RECORDS_OF says")
        tasks = _read_index(index)
        tasks.pop(joining, None)
        open_ids = [id for id, status in tasks.items() if status is None]
        answers = self._ask(joining, [(id, "") for id in open_ids], within_ms)
        for id, answer in zip(open_ids, answers, strict=True):
            tasks[id] = parse_answer(answer).status or self._find_stored(id, answer)
        return list(filter(None, tasks.values()))

    def _find_stored(self, workflow_id: str, answer: Record) -> WorkflowEcho | None:
        at_ms = parse_answer(answer).archived_at_ms
        return None if at_ms is None else self._workflows.read_archived(workflow_id, self._locate(workflow_id), at_ms)

    def _locate(self, workflow_id: str, thread: str = "") -> int:
        partitions = self._settings.partitions
        return partition_of_thread(thread, partitions) if thread else partition_for(record_key(workflow_id), partitions)

    def _ask(self, subject: str, questions: Iterable[tuple[str, str]], within_ms: int) -> list[Record]:
        """Write a lookup for each workflow id and thread, all at once, and return their answers in order."""
        shard = self._statuses.find_shard(subject, within_ms)
        if shard is None or self._settings.is_beside_0_3:
            raise CannotAskError("this process uses no status shard")
        lookups = [Lookup(id, shard, secrets.token_hex(12), thread) for id, thread in questions]
        keys = [lookup.answer_key for lookup in lookups]
        answers: dict[bytes | None, Record] = {}
        writes: list[Ack | WriteError] = []
        changed = SharedCondition()

        def note_answer(record: Record) -> None:
            answers[record.key] = record
            changed.announce()

        with self._statuses.awaiting(keys, note_answer):
            for lookup in lookups:
                self._workflows.send_lookup(lookup, self._locate(lookup.workflow_id, lookup.thread), writes.append)
            if changed.wait(lambda: len(answers) == len(keys) or None, within_ms):
                return [answers[key] for key in keys]
        errors = [write for write in writes if isinstance(write, WriteError)]
        if errors or len(writes) < len(lookups):
            raise errors[0] if errors else KafkaFault(f"Kafka did not answer within {within_ms} ms")
        raise no_answer(subject, within_ms)


def _read_index(answer: Record) -> dict[str, WorkflowEcho | None]:
    """Return a thread's tasks, each with its status record if the index shows it as closed."""
    found: dict[str, WorkflowEcho | None] = {}
    for task in decode_tasks(answer.value) if answer.value and answer.header(THREAD_TASKS) else ():
        found[task.workflow_id] = None
        with suppress(UnreadableRecord):
            found[task.workflow_id] = decode_as(WorkflowEcho, task.status) if task.status else None
    return found
