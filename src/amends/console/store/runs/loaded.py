"""Holds a workflow id in the ledger writer's memory.

A record arrives for an id that is not in memory. The writer fetches its latest archived runs from Kafka, replays the
copies, and keeps the result while a run is open. Once none is, it replaces the copies with summaries.
"""

from __future__ import annotations

import logging
from collections.abc import Container, Mapping, Sequence
from dataclasses import dataclass, field

from amends.console.store.database import Transaction
from amends.console.store.events import EventRow, Visitor, build_context
from amends.console.store.runs.archive import FETCHED_AT_ONCE, Archive, RecordsLostError
from amends.console.store.runs.history import NEIGHBOURS
from amends.console.store.runs.row_batch import RowBatch
from amends.console.store.runs.summaries import ArchivedRun
from amends.console.store.runs.tracker import RunTracker
from amends.console.views.replay import StoredRecord, WorkflowReplay
from amends.processors.aggregate.workflow import Workflow
from amends.schemas.commands import Phase
from amends.schemas.facts import LedgerEvent

logger = logging.getLogger(__name__)


@dataclass(slots=True)
class LoadedWorkflow:
    """The replay of those runs of a workflow id that have copies of their records."""

    replay: WorkflowReplay
    partition: int
    is_stored: bool  # whether the database knew the id when it was loaded
    archived: Sequence[ArchivedRun] = ()  # the other runs, oldest first
    trackers: dict[int, RunTracker] = field(default_factory=dict)
    phases: dict[int, Phase] = field(default_factory=dict)  # by run
    changed: dict[int, RunTracker] = field(default_factory=dict)  # in this transaction
    unwritten: list[EventRow] = field(default_factory=list)
    has_copies: bool = False  # whether `events` may have rows of it
    is_incomplete: bool = False  # whether its replay failed, so that the trackers lack offsets
    has_misplaced: bool = False  # whether it has just had a record from another partition than its run's

    def track(self, run: int, partition: int) -> RunTracker:
        """Return a run's tracker, whose rows will be written at the end of the transaction.

        `partition` becomes the partition of a new run.
        """
        tracker = self.trackers.get(run)
        if tracker is None:
            tracker = self.trackers[run] = RunTracker(partition, run, is_stored=self.is_stored)
        self.changed[run] = tracker
        return tracker

    def visitor(self, runs: dict[int, int], partitions: Mapping[int, int], misplaced: Container[int]) -> Visitor:
        """Return a visitor that fills the trackers during a replay.

        Args:
            runs: The run of each offset, which the visitor corrects.
            partitions: The partition of each stored run.
            misplaced: The offsets of the records that are not in their run's partition.
        """

        def visit(record: StoredRecord, event: LedgerEvent | None, workflow: Workflow | None) -> None:
            run = runs[record.offset] = runs[record.offset] if workflow is None else workflow.header.started_offset
            context = build_context(record, record.gaps, record.ignored)
            tracker = self.track(run, partitions.get(run, self.partition))
            if record.offset in misplaced:
                tracker.note_misplaced(record.offset, record.appended_at_ms, None if workflow is None else event)
            else:
                tracker.note(record.offset, record.appended_at_ms, context, None if workflow is None else event)
            if workflow is not None:
                tracker.note_results(self.replay, workflow, event)

        return visit

    def archive(self, batch: RowBatch) -> None:
        """Replace the copies of the runs by summaries, once no run is open. Discard this object afterwards."""
        replay = self.replay
        done = set()
        keep = 0
        for run in sorted(self.trackers, reverse=True):
            tracker = self.trackers[run]
            workflow = replay.find_run(run)
            keep = NEIGHBOURS + 1 if tracker.needs_copies(workflow) else keep - 1
            if keep <= 0 and workflow is not None:
                batch.summaries.append(tracker.build_summary(replay, workflow))
                batch.without_copies += [(replay.workflow_id, run)] * self.has_copies
                done.add(run)
        self.unwritten = [] if len(done) == len(self.trackers) else [e for e in self.unwritten if e.run not in done]


def restore_copies(db: Transaction, archive: Archive, runs: Sequence[ArchivedRun]) -> list[ArchivedRun]:
    """Replace the summaries of runs by copies of their records. Return the runs for which Kafka still has them."""
    whole = [run for run in runs if archive.is_whole(run)]
    try:
        _copy_records(db, archive, whole)
    except RecordsLostError as error:  # the run is found by halving, and is treated as expired
        copied = [(run.workflow_id, run.run, offset) for run in whole for offset in run.contexts()]
        db.many("DELETE FROM events WHERE workflow_id = ? AND run = ? AND offset = ?", copied)
        if middle := len(whole) // 2:
            return restore_copies(db, archive, whole[:middle]) + restore_copies(db, archive, whole[middle:])
        logger.warning("workflow %r keeps its last known state. %s", whole[0].workflow_id, error)
        return []
    db.many("DELETE FROM summaries WHERE workflow_id = ? AND run = ?", [(run.workflow_id, run.run) for run in whole])
    return whole


def _copy_records(db: Transaction, archive: Archive, runs: Sequence[ArchivedRun]) -> None:
    rows = []
    for row in archive.fetch(runs):
        rows.append(row)
        if len(rows) == FETCHED_AT_ONCE:
            db.insert("events", rows)
            rows.clear()
    db.insert("events", rows)
