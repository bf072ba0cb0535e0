"""Records in the audit trail how the processors have judged each signature.

An operator signs a decision. The console and a processor each check the signature, and their trust files can differ, as
after `amends keys init`. Only the processor decides what takes effect, and it reports every decision that it ignores in
an `unverified_decision` incident.

So a decision that such an incident lists is `rejected`, and one that a processor has passed without reporting it is
`applied`. Until one of these is known, which may be never, a decision whose signature the console does not accept stays
`unverified`.

Only such a correction raises a decision's version above `SETTLED`. With that version, `applied` therefore means that a
processor accepted a signature which the console did not, and `unverified` that a processor later contradicted this.
"""

from __future__ import annotations

import functools
from collections.abc import Sequence

from amends.console.store.audit.entries import SETTLED, DecisionEntry
from amends.console.store.audit.tables import correct_decision, list_decisions
from amends.console.store.audit.trail import Trail
from amends.console.store.database import Reader
from amends.console.store.store import Store
from amends.console.views.decision_outcomes import APPLIED, REJECTED, UNVERIFIED
from amends.schemas.attributes.decisions import OFFSET
from amends.schemas.attributes.incidents import IGNORED_RANGES
from amends.schemas.commands import Incident, IncidentState
from amends.schemas.rules.incident_decisions import UNVERIFIED_DECISION
from amends.schemas.rules.lookups import Skips, parse_skips
from amends.schemas.serialization.codec import decode_as

IGNORED_NOTE = "the processor ignored it, because its trust file does not accept the signature or there is none"
ACCEPTED_NOTE = "the processor accepted it, but the console's trust file does not accept the signature or there is none"
CONTRADICTED_NOTE = (
    "the console cannot tell whether it took effect: a processor seemed to accept it, but later reported it as "
    "ignored, as happens after a rebuild with another trust file"
)
CORRECTED_AT_ONCE = 1_000
REPORTED_WITHIN_MS = 2_000
LAG_KNOWN_WITHIN_MS = 60_000

Correction = tuple[int, int, str, str]
"""The partition and offset of a decision, and its outcome and note."""


def correct_verdicts(store: Store, trail: Trail, now_ms: int, ledger_retention_ms: int) -> bool:
    """Correct a batch of decisions in a store that has caught up, and return whether none is left."""
    with store.database.reading() as db:
        sql = "SELECT value FROM incidents WHERE workflow_id = '' AND kind = ?"
        incidents = [decode_as(Incident, value) for (value,) in db.all(sql, UNVERIFIED_DECISION)]
        found = _find_ignored(db, incidents)
        if store.keyring is not None:
            # An incident expires with the ledger, so its absence says nothing about an old decision.
            period = now_ms - ledger_retention_ms // 2, trail.as_of_ms - REPORTED_WITHIN_MS
            processed_ms = now_ms - LAG_KNOWN_WITHIN_MS if store.cluster.processors.lag == 0 else 0
            found += _find_accepted(db, incidents, period, processed_ms)
    if found:
        with trail.changing() as writing:
            for each in found[:CORRECTED_AT_ONCE]:
                correct_decision(writing, *each)
    return len(found) < CORRECTED_AT_ONCE


def list_refused_keys(db: Reader) -> set[str]:
    """Return the keys of the decisions whose signature the console, or a processor, has not accepted."""
    sql = "SELECT DISTINCT key_id FROM audit WHERE has_text AND (outcome IN (?, ?) OR version > ?)"
    return {key_id for (key_id,) in db.all(sql, REJECTED, UNVERIFIED, SETTLED)}


def _find_ignored(db: Reader, incidents: Sequence[Incident]) -> list[Correction]:
    condition = (
        "part = ? AND offset BETWEEN ? AND ? AND has_text AND outcome != ? "
        "AND NOT (outcome = ? AND version > ?) LIMIT ?"
    )
    parameters = REJECTED, UNVERIFIED, SETTLED, CORRECTED_AT_ONCE
    return [
        (entry.partition, entry.offset, *_judge_ignored(entry))
        for each in incidents
        for offsets in _list_ranges(each)
        for entry in list_decisions(db, condition, each.partition, *offsets, *parameters)
    ]


def _judge_ignored(entry: DecisionEntry) -> tuple[str, str]:
    """Return the new outcome and note of a decision that a processor has reported as ignored."""
    was_corrected = entry.version > SETTLED
    if was_corrected and entry.outcome == APPLIED:
        return UNVERIFIED, CONTRADICTED_NOTE
    if entry.outcome == UNVERIFIED:
        return REJECTED, entry.lasting_note
    return REJECTED, "; ".join(filter(None, (IGNORED_NOTE, entry.lasting_note)))


def _find_accepted(
    db: Reader, incidents: Sequence[Incident], period: tuple[int, int], processed_ms: int
) -> list[Correction]:
    """Return the unverified decisions of a period that a processor has passed, as it has all before `processed_ms`."""
    reports = [(incident, _list_ranges(incident)) for incident in incidents]
    find_position = functools.cache(functools.partial(_find_position, db))
    sql = (
        "SELECT part, offset, at_ms, incident_id FROM audit WHERE has_text AND outcome = ? AND version <= ? "
        "AND at_ms BETWEEN ? AND ?"
    )
    return [
        (partition, offset, APPLIED, ACCEPTED_NOTE)
        for partition, offset, at_ms, name in db.all(sql, UNVERIFIED, SETTLED, *period)
        if not any(
            each.partition == partition and _may_include(each, ranges, offset, at_ms) for each, ranges in reports
        )
        and (at_ms < processed_ms or offset <= max(find_position(partition), _find_own_position(db, name, partition)))
    ]


def _list_ranges(incident: Incident) -> Skips:
    """Return the offsets at which decisions are known to have been ignored. 0.3.0 stored only the latest."""
    latest = incident.attributes.get(OFFSET, "")
    return parse_skips(incident.attributes.get(IGNORED_RANGES, f"{latest}-{latest}"))


def _may_include(incident: Incident, ranges: Skips, offset: int, at_ms: int) -> bool:
    """Return whether an incident counts a decision, or may do so once it is updated."""
    if any(first <= offset <= last for first, last in ranges):
        return True
    if offset > incident.folded_to:
        return incident.state is IncidentState.OPEN
    return at_ms >= incident.opened_at_ms and not (ranges and ranges[0][0] < offset)


def _find_position(db: Reader, partition: int) -> int:
    """Return the last offset that a partition's processor is known to have passed."""
    of_statuses = (
        "SELECT max(s.folded_to) FROM statuses s JOIN runs r ON r.workflow_id = s.workflow_id WHERE r.part = ?"
    )
    found = db.one(of_statuses, partition), db.one("SELECT max(folded_to) FROM incidents WHERE part = ?", partition)
    return max((int(each) for each in found if each is not None), default=-1)


def _find_own_position(db: Reader, incident_id: str, partition: int) -> int:
    """Return the offset of a partition's record of an incident that all partitions share, such as a pause."""
    value = db.one("SELECT value FROM incident_parts WHERE id = ? AND part = ?", incident_id, partition)
    return -1 if value is None else decode_as(Incident, value).folded_to
