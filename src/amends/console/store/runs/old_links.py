"""Adds parent links to a database of release 0.3.0.

That release stored runs without links to their parents. After an upgrade, the parents would lack their children's
amounts, so the console goes through the stored runs once and adds the links.
"""

from __future__ import annotations

from amends.console.store.database import Database, Reader
from amends.console.store.events import parse_row
from amends.console.store.runs.footprints import RunReader
from amends.console.store.runs.parent_links import PARENT, format_parent_term
from amends.console.views.effects.footprint import RunId
from amends.console.views.replay import parse_event
from amends.processors.model.config import PartitionConfig
from amends.processors.transitions.child_side import parent_link_from
from amends.schemas.facts import WorkflowEvent, WorkflowStatus

AT_ONCE = 2_000
_PROGRESS = "links after"
"""The note that a migration leaves. It holds the `sort` of the last run that has been looked at."""


def link_old_runs(database: Database, config: PartitionConfig) -> None:
    """Link each stored run to its parent, once. If the console is stopped meanwhile, its next start continues."""
    while True:
        with database.reading() as db:
            if not (after := db.read_note(_PROGRESS)):
                return
            sql = "SELECT sort, workflow_id, run FROM runs WHERE sort > ? ORDER BY sort LIMIT ?"
            runs = db.all(sql, bytes.fromhex(after), AT_ONCE)
            parents = [(sort, _find_parent(db, config, (name, run))) for sort, name, run in runs]
        with database.writing() as db:
            terms = [(PARENT, format_parent_term(*parent), sort) for sort, parent in parents if parent]
            db.insert("terms", terms, "ON CONFLICT DO NOTHING")
            db.execute("UPDATE meta SET value = ? WHERE name = ?", runs[-1].sort.hex() if runs else "", _PROGRESS)


def _find_parent(db: Reader, config: PartitionConfig, run: RunId) -> RunId | None:
    """Read the parent from a run's start. Only a run that began otherwise, such as with a snapshot, is replayed."""
    rows = db.all("SELECT * FROM events WHERE workflow_id = ? AND offset = ? AND run = offset", *run)
    first = parse_event(parse_row(rows[0])) if rows else None
    if isinstance(first, WorkflowEvent) and first.status is WorkflowStatus.STARTED:
        link = parent_link_from(first)
        return None if link is None else (link.parent_id, link.parent_offset)
    footprint = RunReader(db, config).footprints([run]).get(run)
    return None if footprint is None else footprint.parent
