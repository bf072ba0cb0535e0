"""Reads the records of a workflow id for a query, from their copies and from Kafka.

An agent has used one workflow id for several runs. Some have copies of their records in the database, and others only a
summary. A query that replays the id gets the records from both places, in ledger order.
"""

from __future__ import annotations

import heapq
from collections.abc import Iterator
from operator import itemgetter

from amends.console.store.database import Reader
from amends.console.store.events import EventRow, Visitor, apply_rows, parse_row, read_rows, start_replay
from amends.console.store.runs.archive import EXPIRED, Archive, RecordsExpiredError
from amends.console.store.runs.parent_links import select_trees
from amends.console.store.runs.summaries import ArchivedRun, list_archived
from amends.console.views.replay import StoredRecord, WorkflowReplay
from amends.processors.model.config import PartitionConfig

NEIGHBOURS = 2
"""How many runs before a run are replayed with it. They can decide how it begins, as a child's placeholder does."""
SUCCESSORS = 10
"""How many runs after it are replayed. A job's retries can explain what its rechecks find (`aggregate.later_runs`)."""


def read_history(db: Reader, archive: Archive, workflow_id: str) -> Iterator[StoredRecord]:
    """Yield the records of all runs, except those that have expired. Raises PayloadsUnavailableError."""
    return map(parse_row, _merge(db, archive, workflow_id, list_archived(db, workflow_id)))


def list_offsets(db: Reader, workflow_id: str, run: int | None = None) -> list[int]:
    """Return the offsets of the records of one run, or of all runs, in ascending order."""
    copies = db.each("SELECT offset, run FROM events WHERE workflow_id = ?", workflow_id)
    offsets = [offset for offset, owner in copies if run in (None, owner)]
    offsets += (at for each in list_archived(db, workflow_id) if run in (None, each.run) for at in each.contexts())
    return sorted(offsets)


def replay_run(
    db: Reader, archive: Archive, config: PartitionConfig, workflow_id: str, run: int, visit: Visitor | None = None
) -> WorkflowReplay:
    """Replay enough of a workflow id to know one run. Only an archived run needs Kafka.

    Raises PayloadsUnavailableError.
    """
    archived = list_archived(db, workflow_id)
    index = next((index for index, each in enumerate(archived) if each.run == run), None)
    if index is None:
        return apply_rows(start_replay(db, workflow_id, config), read_rows(db, workflow_id), visit)
    if not archive.is_whole(archived[index]):
        raise RecordsExpiredError(EXPIRED)
    near = [each for each in _list_near(archived, index) if archive.is_whole(each)]
    replay = start_replay(db, workflow_id, config, starts={each.run for each in near})
    return apply_rows(replay, _merge(db, archive, workflow_id, near), visit)


def find_archived_tree(db: Reader, workflow_id: str, run: int) -> Iterator[ArchivedRun]:
    """Yield the archived runs that `replay_run` fetches for a run and for its descendants."""
    tree = select_trees("SELECT workflow_id, run FROM runs WHERE workflow_id = ? AND run = ?")
    for member_id, member_run in db.all(tree, workflow_id, run):
        archived = list_archived(db, member_id)
        for index, each in enumerate(archived):
            if each.run == member_run:
                yield from _list_near(archived, index)


def _list_near(archived: list[ArchivedRun], index: int) -> list[ArchivedRun]:
    return archived[max(0, index - NEIGHBOURS) : index + 1 + SUCCESSORS]


def _merge(db: Reader, archive: Archive, workflow_id: str, runs: list[ArchivedRun]) -> Iterator[EventRow]:
    return heapq.merge(read_rows(db, workflow_id), archive.fetch(runs), key=itemgetter(1))
