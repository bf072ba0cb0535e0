"""The current state of incidents, indexed by cause. No I/O.

An outage is a period in which a cause has at least one open incident at every moment. It is computed from the times in
the records, so a notifier that was down can tell one long outage from two.

Incidents of the same kind, tool and lane have one cause, as on the console's overview. The notifier waits ten seconds
after the first (`AMENDS_NOTIFIER__GROUP_WAIT_MS`) and sends one page. The page says what happened, how many workflows
are affected and how much is at stake so far, and it links to the console and the runbook.

Later incidents with that cause send nothing; the console has the current numbers. The page is resolved when the last
incident closes, and a recurrence after that sends a new page. A pause sends no page, and neither does an incident that
closes during the wait.

A parent workflow sends no page while its child has an incident to decide. If the child has had none for 15 minutes and
the parent still waits, the parent's `child_waits` incident sends one. In Prometheus, that is `AmendsParentStalled`;
without a console, `AmendsIncidentOld` reports every parent that has waited for an hour.

Unreadable records that name no workflow send at most one page an hour, which does not escalate. Acknowledging their
incidents closes them.
"""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import dataclass, field, replace

from amends.console.notifier.page import Impact
from amends.console.views.causes import CHILD_DECISIONS, WAITING_PARENTS, Cause, find_awaited_child, find_cause
from amends.console.views.incident_versions import combine_partition_records, is_open, newer_incident_record
from amends.console.views.money import add_money
from amends.schemas.attributes.incidents import ACKNOWLEDGED_BY, BREAKER_WAITING, DECIDED_BY, UNCONFIRMED_BY
from amends.schemas.commands import Incident, IncidentState
from amends.schemas.rules.amounts import money_of
from amends.schemas.rules.operator_actions import is_unattributed_record

SPANS_MAX = 100
"""Later spans are dropped. They lie within an incident that is still open, whose own span will cover them."""


@dataclass(slots=True)
class Outage:
    """What has closed since a cause's page was started."""

    began_at_ms: int
    spans: list[tuple[int, int]] = field(default_factory=list)  # sorted and disjoint
    last_closed: Incident | None = None

    def add(self, opened_at_ms: int, closed_at_ms: int) -> None:
        if closed_at_ms < self.began_at_ms:
            return
        merged: list[tuple[int, int]] = []
        for start, end in sorted([*self.spans, (opened_at_ms, closed_at_ms)]):
            if merged and start <= merged[-1][1]:
                merged[-1] = (merged[-1][0], max(end, merged[-1][1]))
            else:
                merged.append((start, end))
        self.spans = merged[:SPANS_MAX]

    def reaches(self, since_ms: int, at_ms: int) -> bool:
        """Return whether closed incidents cover the whole time from `since_ms` to `at_ms`."""
        return at_ms <= since_ms or any(start <= since_ms and at_ms <= end for start, end in self.spans)


class IncidentIndex:
    """The latest records of incidents. For the causes in `outages`, it also records what closes.

    A parent's incident counts as open for its cause only while its child has no incident to decide (see `causes`).

    Args:
        is_grouped: If False, each incident is a cause of its own.
    """

    def __init__(self, *, is_grouped: bool = True) -> None:
        self._is_grouped = is_grouped
        self._records: dict[str, dict[int, Incident]] = {}  # by incident id, then by ledger partition
        self._open: dict[Cause, dict[str, None]] = {}
        self._undecided: dict[str, dict[str, None]] = {}  # the open incidents of `CHILD_DECISIONS`, by workflow id
        self._parents: dict[str, dict[str, None]] = {}  # the open `child_waits` incidents, by the child's id
        self.outages: dict[Cause, Outage] = {}

    def __len__(self) -> int:
        return len(self._records)

    def find_cause(self, incident: Incident) -> Cause:
        cause = find_page_cause(incident)
        return cause if self._is_grouped else replace(cause, tool=incident.incident_id)

    def current(self, name: str) -> Incident | None:
        records = self._records.get(name)
        return combine_partition_records(records.values()) if records else None

    def on_partition(self, name: str, partition: int) -> Incident:
        return self._records[name][partition]

    def apply(self, incident: Incident) -> bool:
        """Apply a record. Return False if it is stale."""
        before = self._records.get(incident.incident_id, {}).get(incident.partition)
        current = incident if before is None else newer_incident_record(incident, before)
        if current is None:
            return False
        outage = self.outages.get(self.find_cause(current))
        if outage and before and is_open(before) and before.opened_at_ms < current.opened_at_ms:
            outage.add(before.opened_at_ms, current.opened_at_ms - 1)  # its closing record was compacted away
        self._put(current)
        return True

    def close(self, name: str) -> None:
        """Close an incident that has no closing record."""
        for record in list(self._records.get(name, {}).values()):
            self._put(replace(record, state=IncidentState.CLOSED))

    def forget(self, name: str) -> None:
        if (incident := self.current(name)) is not None:
            del self._records[name]
            self._index(incident, is_open=False)

    def has_open(self, cause: Cause) -> bool:
        return cause in self._open

    def open_incidents(self, cause: Cause) -> Iterator[Incident]:
        return (combine_partition_records(self._records[name].values()) for name in self._open.get(cause, ()))

    def continues(self, cause: Cause, since_ms: int) -> bool:
        """Return whether the outage that was in progress at `since_ms` still is."""
        outage = self.outages[cause]
        return any(outage.reaches(since_ms, record.opened_at_ms) for record in self._open_records(cause))

    def with_outage_end(self, incident: Incident) -> Incident:
        """Return a closed incident with the time and the closer of the last incident of its cause that closed."""
        outage = self.outages.get(self.find_cause(incident))
        if is_open(incident) or outage is None or (last := outage.last_closed) is None:
            return incident
        return replace(incident, closed_at_ms=last.closed_at_ms, closed_by=last.closed_by)

    def is_acknowledged(self, cause: Cause) -> bool:
        return any(map(shows_operator, self._open_records(cause)))

    def impact(self, cause: Cause) -> Impact | None:
        """Count a cause's open incidents. Return None if there are none."""
        incidents = list(self.open_incidents(cause))
        if not incidents:
            return None
        named = {(each.workflow_id, each.workflow_offset) for each in incidents if each.workflow_id}
        # An incident of a tool or lane names no workflow, but counts those that wait for it.
        records = list(self._open_records(cause))
        counts = (each.attributes.get(BREAKER_WAITING, "") for each in records if not each.workflow_id)
        workflows = len(named) + sum(int(count) for count in counts if count.isdecimal())
        amounts = add_money(money_of(each.attributes) for each in records)
        return Impact(min(incidents, key=age_order), len(incidents), workflows, amounts, self._is_grouped)

    def _open_records(self, cause: Cause) -> Iterator[Incident]:
        return (each for name in self._open.get(cause, ()) for each in self._records[name].values() if is_open(each))

    def _put(self, record: Incident) -> None:
        cause = self.find_cause(record)
        records = self._records.setdefault(record.incident_id, {})
        for other in records.values():
            if self.find_cause(other) != cause:  # the partitions of a breaker can name different lanes
                self._index(other, is_open=False)
        if not is_open(record):
            record = replace(record, detail="")  # it takes most of the memory, and a closed incident does not need it
            if outage := self.outages.get(cause):
                outage.add(record.opened_at_ms, record.closed_at_ms or record.opened_at_ms)
                if (record.closed_at_ms or 0) >= ((outage.last_closed and outage.last_closed.closed_at_ms) or 0):
                    outage.last_closed = record
        records[record.partition] = record
        self._index(record, is_open=any(map(is_open, records.values())))

    def _index(self, incident: Incident, *, is_open: bool) -> None:
        name = incident.incident_id
        workflow_id = incident.workflow_id
        if workflow_id and incident.kind in CHILD_DECISIONS:
            _set_member(self._undecided, workflow_id, name, is_member=is_open)
            for parent in self._parents.get(workflow_id, ()):
                _set_member(self._open, WAITING_PARENTS, parent, is_member=workflow_id not in self._undecided)
        if child := find_awaited_child(incident):
            _set_member(self._parents, child, name, is_member=is_open)
        _set_member(self._open, self.find_cause(incident), name, is_member=is_open and child not in self._undecided)


def _set_member[Key](groups: dict[Key, dict[str, None]], key: Key, name: str, *, is_member: bool) -> None:
    """Add a name to a group or remove it. No group is left empty."""
    if is_member:
        groups.setdefault(key, {})[name] = None
    elif (names := groups.get(key)) is not None:
        names.pop(name, None)
        if not names:
            del groups[key]


def find_page_cause(incident: Incident) -> Cause:
    """Return an incident's cause. Records of no workflow are split by hour, so that an old one silences no other."""
    cause = find_cause(incident)
    hour = incident.opened_at_ms // 3_600_000
    return replace(cause, tool=f"(hour {hour})") if is_unattributed_record(incident) else cause


def age_order(incident: Incident) -> tuple[int, str]:
    """Order incidents by age, in the same way in every notifier."""
    return incident.opened_at_ms, incident.incident_id


def shows_operator(record: Incident) -> bool:
    """Return whether a record shows that an operator has acknowledged or decided the incident."""
    return any(record.attributes.get(name) for name in (ACKNOWLEDGED_BY, UNCONFIRMED_BY, DECIDED_BY))
