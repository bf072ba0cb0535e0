"""Adds search terms to the runs that a release before 1.0 has stored.

After the upgrade, the console goes through those runs once, in the background, and reads their events again. A run
whose events have expired gets the terms that its rows allow.
"""

from __future__ import annotations

from contextlib import suppress

from amends.console.store.events import EventRow, parse_row
from amends.console.store.runs.archive import Archive, PrefetchedSource, RecordsLostError
from amends.console.store.runs.search_terms import add_search_terms
from amends.console.store.runs.summaries import SELECT_ARCHIVED, ArchivedRun
from amends.console.store.runs.tracker import RunTracker
from amends.console.store.store import Store
from amends.console.views.replay import parse_event

AT_ONCE = 200
_PROGRESS = "search terms after"
"""The note that a migration leaves. It holds the `sort` of the last run that has its terms."""
_ADD = "INSERT INTO terms SELECT CAST(? AS TEXT), CAST(? AS TEXT), sort FROM runs WHERE sort = ? ON CONFLICT DO NOTHING"


def index_old_runs(store: Store) -> bool:
    """Index one batch, and return whether there was any. Raises PayloadsUnavailableError while Kafka is away."""
    if not (after := store.read_note(_PROGRESS)):
        return False
    with store.database.reading() as db:
        sql = "SELECT sort, workflow_id, run FROM runs WHERE sort > ? ORDER BY sort LIMIT ?"
        runs = db.all(sql, bytes.fromhex(after), AT_ONCE)
        sql = f"{SELECT_ARCHIVED} WHERE workflow_id = ? AND run = ?"
        archived = {sort: ArchivedRun(*row) for sort, *run in runs for row in db.all(sql, *run)}
    archive = Archive(store.ledger and PrefetchedSource(store.ledger, archived.values()))
    found = []
    for sort, workflow_id, run in runs:
        with store.database.reading() as db:
            terms = db.all("SELECT kind, value FROM terms WHERE sort = ? AND +kind NOT IN ('id', 'record')", sort)
            sql = "SELECT * FROM events WHERE workflow_id = ? AND run = ? ORDER BY offset"
            rows: list[EventRow] = db.all(sql, workflow_id, run)
        with suppress(RecordsLostError):
            rows += archive.fetch([archived[sort]] if sort in archived else [])
        tracker = RunTracker(0, run, is_stored=True)
        for record in map(parse_row, rows):
            tracker.note(record.offset, record.appended_at_ms, None, None if record.ignored else parse_event(record))
        found += [(*term, sort) for term in add_search_terms([("id", workflow_id), *terms, *tracker.terms])]
    with store.database.writing() as db:
        db.many(_ADD, found)
        last = runs[-1].sort.hex() if runs else ""
        db.execute("UPDATE meta SET value = ? WHERE name = ? AND value = ?", last, _PROGRESS, after)
    store.changes += 1
    return True
