"""Stores how far the audit entries reach, and how far the audit topic has been read.

The thread in `keeper.py` updates these notes as it works. It continues from them after a restart, and the reports use
them to say which times are complete.
"""

from __future__ import annotations

from msgspec import Struct, json
from msgspec.structs import replace

from amends.console.store.audit.coverage import Coverage, merge_spans
from amends.console.store.audit.entries import Span
from amends.console.store.database import Reader, Transaction
from amends.console.views.times import format_timestamp
from amends.schemas.text import format_count

_NAME = "audit"


class LedgerStart(Struct, frozen=True):
    """The start of a ledger partition, after the console had read it."""

    offset: int
    at_ms: int | None  # of its oldest record, if it had one
    seen_at_ms: int
    unplaced_to_ms: int = 0  # the last known event of a run that began before `offset`, whose undos cannot be replayed


class Notes(Struct):
    """One row of `meta`, which a rebuild deletes together with the entries."""

    ledger: dict[int, LedgerStart] | None = None  # None until every stored run has its results
    topic: str = ""  # identifies the topic that was read, and the keys that judged it
    next_offset: int = 0
    topic_from_ms: int = 0  # the topic had deleted its records before this time when they were wanted
    spans: tuple[Span, ...] = ()  # those that the topic's records vouch for
    published_to_ms: int = 0
    kept_from_ms: int = 0  # older entries have been deleted
    ignored: int = 0
    ignored_why: str = ""
    ignored_at_ms: int = 0
    problem: str = ""

    @property
    def source(self) -> str:
        """What has been read to its end: the audit topic, only the ledger if the topic is unusable, or nothing yet."""
        if self.published_to_ms:
            return "topic"
        return "ledger" if self.problem and self.ledger is not None else ""


def read_notes(db: Reader) -> Notes:
    return json.decode(db.read_note(_NAME) or "{}", type=Notes)


def write_notes(db: Transaction, notes: Notes) -> None:
    db.write_note(_NAME, json.encode(notes).decode())


def read_coverage(db: Reader, as_of_ms: int) -> Coverage:
    """Return the coverage of a database that has every event up to a time."""
    notes = read_notes(db)
    own = [] if notes.ledger is None else [(_find_start_ms(db, notes.ledger, notes.spans), as_of_ms)]
    spans = merge_spans([*notes.spans, *own], notes.kept_from_ms)
    warnings = [notes.problem] if notes.problem else []
    if notes.ignored:
        warnings.append(
            f"{format_count(notes.ignored, 'record')} of the audit topic had to be ignored. The latest, written at "
            f"{format_timestamp(notes.ignored_at_ms)[:19]} UTC, {notes.ignored_why}."
        )
    return Coverage(spans, tuple(warnings))


def _find_start_ms(db: Reader, ledger: dict[int, LedgerStart], spans: tuple[Span, ...]) -> int:
    """Return the time from which the ledger alone has given every entry."""
    cut = {partition: start for partition, start in ledger.items() if start.offset}
    if not cut:  # if the audit topic ends before the ledger begins, it is about an earlier ledger
        first_ms = min((start.at_ms for start in ledger.values() if start.at_ms), default=0)
        return first_ms if any(end_ms < first_ms for _, end_ms in spans) else 0
    return max(max(each.at_ms or each.seen_at_ms, each.unplaced_to_ms + 1) for each in note_unplaced(db, cut).values())


def note_unplaced(db: Reader, ledger: dict[int, LedgerStart]) -> dict[int, LedgerStart]:
    """Bring `unplaced_to_ms` up to date. Store the result regularly, because those runs are pruned in time."""
    sql = "SELECT max(updated_at_ms) FROM runs WHERE phase = 'NONE' AND part = ? AND run BETWEEN 0 AND ?"
    return {
        partition: replace(each, unplaced_to_ms=max(each.unplaced_to_ms, db.one(sql, partition, each.offset - 1) or 0))
        for partition, each in ledger.items()
    }
