"""Replays stored runs to derive what could not be derived when their events were stored.

An operator decides on a parent workflow, and the console stores the decision. The children may be in partitions that it
has not read yet, so it adds the amount and the losses later, by replaying the runs. It does the same for every amount
and result in a database that an earlier release has written.

Every function raises PayloadsUnavailableError while Kafka cannot supply a run's events.
"""

from __future__ import annotations

import logging
from collections.abc import Iterable
from itertools import islice

from msgspec.structs import replace

from amends.console.store.audit.amounts import list_stakes
from amends.console.store.audit.entries import ITEMIZED, Result, ResultEntry
from amends.console.store.audit.results import Moment, ResultTracker, list_kept_steps, name_effect
from amends.console.store.database import StoreError
from amends.console.store.events import Visitor
from amends.console.store.runs.archive import PrefetchedSource, RecordsExpiredError, RecordsLostError
from amends.console.store.runs.history import find_archived_tree
from amends.console.store.store import Store
from amends.console.views.effects.footprint import RunId
from amends.console.views.money import Money, add_money
from amends.console.views.replay import StoredRecord
from amends.processors.aggregate.workflow import Workflow
from amends.processors.transitions.child_side import is_request
from amends.schemas.facts import LedgerEvent, WorkflowEvent

logger = logging.getLogger(__name__)

RUNS_SEARCHED_MAX = 20
"""How many runs of a child's id are searched for those that belong to its parent."""
PREFETCHED_RUNS_MAX = 5_000
CLOCK_SKEW_MS = 5_000
Stakes = tuple[list[Money | None], list[str]]


class ReplayBatch:
    """A store, with the records of some runs and their descendants fetched from Kafka in one pass."""

    def __init__(self, store: Store, runs: Iterable[RunId]) -> None:
        with store.database.reading() as db:
            found = (each for run in runs for each in find_archived_tree(db, *run))
            archived = set(islice(found, PREFETCHED_RUNS_MAX))
        self.store = store
        self.source = None if store.ledger is None else PrefetchedSource(store.ledger, archived)


def derive_results(batch: ReplayBatch, workflow_id: str, run: int, tenant: str) -> list[ResultEntry]:
    """Return the results of a run, as the ledger writer would have derived them."""
    _, tracker = _track(batch, workflow_id, run, tenant)
    return tracker.results


def derive_kept_calls(batch: ReplayBatch, workflow_id: str, run: int, offset: int) -> list[ResultEntry]:
    """Return the losses in the descendants of a run whose work an operator has kept with the decision at `offset`."""
    parent, tracker = _track(batch, workflow_id, run, "")
    if parent is None:
        return []
    lost = {each.identity: each for each in tracker.results if (each.version, each.result) == (offset, Result.LOST)}
    children = ((step.child, lost.get(name_effect(parent.header, step))) for step in parent.steps)
    return [
        entry
        for child, loss in children
        if child is not None and loss is not None
        for entry in _itemize(batch, (workflow_id, run), child.workflow_id, loss)
    ]


def _itemize(batch: ReplayBatch, parent: RunId, child_id: str, loss: ResultEntry) -> list[ResultEntry]:
    """Return the losses for which a lost child stands. If a run is missing, the child stays a loss of unknown size."""
    entries: list[ResultEntry] = []
    waiting = [(parent, child_id)]
    is_whole = True
    for above, name in waiting:  # also visits the children that it appends
        is_found = False
        for run, tenant in _list_runs(batch, name, loss.at_ms):
            child, tracker = _track(batch, name, run, tenant)
            if child is not None and _is_child(child, above):
                is_found = True
                entries += tracker.list_kept_calls(Moment(child, tenant, None, 0, loss.at_ms), loss.identity)
                below = {((name, run), step.child.workflow_id) for step in list_kept_steps(child) if step.child}
                waiting += sorted(below.difference(waiting))
        is_whole &= is_found
    if is_whole:
        entries.append(replace(loss, identity=loss.identity + ITEMIZED, result=Result.WITHDRAWN))
    return entries


def _track(batch: ReplayBatch, workflow_id: str, run: int, tenant: str) -> tuple[Workflow | None, ResultTracker]:
    trackers: list[ResultTracker] = []

    def visit(record: StoredRecord, event: LedgerEvent | None, workflow: Workflow | None) -> None:
        if workflow is not None and workflow.header.started_offset == run:
            if not trackers:
                trackers.append(ResultTracker(has_start=record.offset == run))
            trackers[0].note(Moment(workflow, tenant, event, record.offset, record.appended_at_ms))

    workflow = _replay(batch, workflow_id, run, visit)
    return workflow, trackers[0] if trackers else ResultTracker(has_start=True)


def derive_amounts(
    batch: ReplayBatch, workflow_id: str, run: int, step_id: str, offset: int, at_ms: int
) -> tuple[Money, ...]:
    """Return the amounts that the decision at `offset` concerned, including those of the run's descendants."""
    latest: list[Workflow] = []
    stakes: list[Stakes] = []

    def visit(record: StoredRecord, event: LedgerEvent | None, workflow: Workflow | None) -> None:
        if workflow is not None and workflow.header.started_offset == run:
            latest[:] = [workflow]
        if record.offset == offset and latest:
            stakes.append(list_stakes(latest[0], step_id, event))

    _replay(batch, workflow_id, run, visit)
    amounts, children = stakes[0] if stakes else ([], [])
    waiting = [(workflow_id, run, child) for child in children]
    seen = {(workflow_id, run)}
    for parent_id, parent_run, child_id in waiting:  # also visits the children that it appends
        for child_run, _ in _list_runs(batch, child_id, at_ms):
            if (child_id, child_run) not in seen and (
                found := _find_child_stakes(batch, child_id, child_run, (parent_id, parent_run), at_ms)
            ):
                seen.add((child_id, child_run))
                child_amounts, grandchildren = found
                amounts += child_amounts
                waiting += [(child_id, child_run, each) for each in grandchildren]
    return add_money(amounts)


def _list_runs(batch: ReplayBatch, child_id: str, at_ms: int) -> list[tuple[int, str]]:
    """Return the offset and the tenant of the latest runs of an id that had started by a time."""
    with batch.store.database.reading() as db:
        sql = "SELECT run, tenant FROM runs WHERE workflow_id = ? AND started_at_ms <= ? ORDER BY run DESC LIMIT ?"
        return db.all(sql, child_id, at_ms + CLOCK_SKEW_MS, RUNS_SEARCHED_MAX)


def _is_child(workflow: Workflow, parent: RunId) -> bool:
    link = workflow.header.parent_link
    return link is not None and (link.parent_id, link.parent_offset) == parent


def _find_child_stakes(batch: ReplayBatch, child_id: str, run: int, parent: RunId, at_ms: int) -> Stakes | None:
    """Return what was at stake in a run at a time, or None if it is not this parent's child."""
    stakes: list[Stakes] = []

    def visit(record: StoredRecord, event: LedgerEvent | None, workflow: Workflow | None) -> None:
        is_asked = isinstance(event, WorkflowEvent) and is_request(event)
        is_later = record.appended_at_ms > at_ms - CLOCK_SKEW_MS * is_asked
        if is_later and not stakes and workflow is not None and workflow.header.started_offset == run:
            stakes.append(list_stakes(workflow))

    workflow = _replay(batch, child_id, run, visit)
    if workflow is None or not _is_child(workflow, parent):
        return None
    return stakes[0] if stakes else list_stakes(workflow)


def _replay(batch: ReplayBatch, workflow_id: str, run: int, visit: Visitor) -> Workflow | None:
    """Replay a run, and return None if that will never be possible."""
    try:
        return batch.store.replay(workflow_id, run, visit, batch.source)
    except (RecordsExpiredError, RecordsLostError):
        return None
    except StoreError:  # Kafka or the database may be back for the next attempt
        raise
    except Exception:  # a bug that one workflow triggers must not stop the audit trail
        logger.exception("cannot replay workflow %r", workflow_id)
    return None
