"""Decides which of two records of the same incident is current. No I/O.

The incidents topic is written at least once. A restarted processor repeats records, and a zombie can write an old
record after a newer one.

- For a workflow's incident, the record with the higher `folded_to` (the ledger offset processed) wins.
- Each partition has its own circuit breaker for a tool, and all of them report under one incident id. Their versions
  restart with each outage, so the records of one partition are ordered by the time that the breaker opened.
- On a tie, the closed record wins.
- The tombstone of an expired incident does not delete a record with a higher `folded_to` than the one that expired.
- An incident is open while any partition's latest record is open. Only `SHARED_KINDS` involve several partitions. Each
  of their records also has a copy (`partition_copy_key`), which may be read before or after other records.
"""

from __future__ import annotations

import re
from collections.abc import Iterable
from dataclasses import replace

from amends.schemas.attributes.calls import AMOUNT, CURRENCY
from amends.schemas.attributes.incidents import BREAKER_WAITING
from amends.schemas.commands import Incident, IncidentState
from amends.schemas.rules.incident_decisions import BREAKER_OPEN, SHARED_KINDS
from amends.schemas.rules.retention import FOLDED_TO_HEADER
from amends.schemas.text import escape_line

_LAST_VERSION = 2**31 - 1


def is_open(incident: Incident) -> bool:
    return incident.state is IncidentState.OPEN


def newer_incident_record(incident: Incident, before: Incident) -> Incident | None:
    """Return a partition's current record after `incident` follows `before`, or None if `incident` is stale."""
    is_undated = incident.kind == BREAKER_OPEN and not incident.opened_at_ms
    if is_undated and is_open(before) and (incident.closed_at_ms or 0) >= before.opened_at_ms:
        # A closed breaker no longer records when it opened. Its record ends whichever outage had started by then.
        incident = replace(incident, opened_at_ms=before.opened_at_ms, version=_LAST_VERSION)
    return incident if _order_key(incident) >= _order_key(before) else None


def is_stale_tombstone(headers: Iterable[tuple[str, bytes]], current: Incident | None) -> bool:
    """Return whether an incident has changed since the record that a tombstone with these headers was to delete."""
    expired = dict(headers).get(FOLDED_TO_HEADER) or b""
    return current is not None and expired.isdigit() and current.folded_to > int(expired)


def combine_partition_records(records: Iterable[Incident]) -> Incident:
    """Return an incident's overall status, given each partition's latest record (at least one)."""
    records = list(records)
    # Every partition answers an operator's retry of a breaker, but one that had no outage knows no time and no lane.
    current = max(records, key=lambda record: (is_open(record), record.opened_at_ms > 0, record.closed_at_ms or 0))
    counts = [count for record in records if is_open(record) and (count := _waiting(record)) is not None]
    if not counts:
        return current
    # A lower bound: a partition reports only once its own breaker has been open for a while.
    total = sum(counts)
    waiting = "1 workflow is" if total == 1 else f"{total} workflows are"
    summary = current.summary
    if current.kind == BREAKER_OPEN:
        summary = f"undos of {escape_line(current.tool_name)} keep failing: at least {waiting} waiting"
    # A record's amount is only its partition's share. Their sum would lack the partitions that have not reported.
    attributes = {name: value for name, value in current.attributes.items() if name not in (AMOUNT, CURRENCY)}
    return replace(current, summary=summary, attributes={**attributes, BREAKER_WAITING: str(total)})


def _waiting(record: Incident) -> int | None:
    """Return how many workflows of a partition wait for a tool or lane. Records of 0.2.0 say so in words."""
    if record.kind not in SHARED_KINDS:
        return None
    in_summary = re.search(r": (\d+) workflows of partition \d+ wait$", record.summary)
    count = record.attributes.get(BREAKER_WAITING, in_summary[1] if in_summary else "")
    return int(count) if count.isdecimal() else None


def _order_key(incident: Incident) -> tuple[int, int, bool]:
    when = incident.opened_at_ms if incident.kind == BREAKER_OPEN else incident.folded_to
    return when, incident.version, not is_open(incident)
