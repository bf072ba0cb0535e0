"""Turn the compensators' reports on their undo credentials into one incident per lane.

The incident holds the failures, so it is all the state there is. It is published again with each report of a failure,
which lets an agent's gate find it among the last minutes of the incidents topic.

Compensators write these reports to partition 0.
"""

from __future__ import annotations

from dataclasses import replace

from amends.processors.output.summaries import what_to_do
from amends.processors.store.shared_incidents import SharedIncidents
from amends.schemas.attributes.lanes import FAILURES
from amends.schemas.commands import Incident, IncidentState
from amends.schemas.rules.incident_decisions import UNDO_CHECK_FAILED
from amends.schemas.rules.lane_reports import check_incident_id
from amends.schemas.text import escape_line
from amends.schemas.undo_checks import (
    FORGOTTEN_MS,
    Report,
    combine_reports,
    encode_json,
    keep_failures,
    list_names,
    parse_reports,
    with_report,
)

LINES_MAX = 10
LINE_MAX = 800


class FailedChecks:
    """The `undo_check_failed` incidents of one partition."""

    def __init__(self, partition: int, incidents: SharedIncidents) -> None:
        self._partition = partition
        self._incidents = incidents
        self._forget_at_ms: dict[str, int] = {}  # by lane

    def restored(self) -> None:
        for incident in self._incidents.open_of_kind(UNDO_CHECK_FAILED):
            reports = parse_reports(incident.attributes.get(FAILURES, "")).values()
            self._forget_at_ms[incident.lane] = max((each.at_ms for each in reports), default=0) + FORGOTTEN_MS

    def reported(self, lane: str, by: str, report: Report, offset: int) -> None:
        """Open, update or close the lane's incident."""
        incident = self._incidents.get(check_incident_id(lane))
        before = {} if incident is None else parse_reports(incident.attributes.get(FAILURES, ""))
        reports = with_report(before, by, report)
        failing = {name: keep_failures(each) for name, each in reports.items() if each.failures}
        if not failing:
            self._close(lane, f"the compensators of lane {lane} no longer report a failed check", report.at_ms)
        elif failing != before:
            self._forget_at_ms[lane] = max(each.at_ms for each in failing.values()) + FORGOTTEN_MS
            checks = [check for check in combine_reports(failing, report.at_ms) if check.status == "failed"]
            tools = list_names(tuple(sorted({tool for check in checks for tool in check.tools})))
            lines = [escape_line(f"The check fails for {check}")[:LINE_MAX] for check in checks[:LINES_MAX]]
            self._incidents.put(
                Incident(
                    incident_id=check_incident_id(lane),
                    kind=UNDO_CHECK_FAILED,
                    state=IncidentState.OPEN,
                    version=1,
                    summary=escape_line(f"the undo credentials of lane {lane} fail their check for {tools}")[:LINE_MAX],
                    detail="\n".join((*lines, f"To do: {what_to_do(UNDO_CHECK_FAILED)}")),
                    lane=lane,
                    partition=self._partition,
                    folded_to=offset,
                    opened_at_ms=report.at_ms if incident is None else incident.opened_at_ms,
                    attributes={FAILURES: encode_json(failing)},
                )
            )

    def forget(self, now_ms: int) -> None:
        """Close the incidents of lanes on which no compensator reports any more."""
        for lane in [lane for lane, at_ms in self._forget_at_ms.items() if at_ms <= now_ms]:
            self._close(lane, f"no compensator checks the undo credentials of lane {lane} any more", now_ms)

    def next_due_ms(self) -> int | None:
        return min(self._forget_at_ms.values()) if self._forget_at_ms else None

    def _close(self, lane: str, summary: str, at_ms: int) -> None:
        self._forget_at_ms.pop(lane, None)
        if (incident := self._incidents.get(check_incident_id(lane))) is not None:
            attributes = {name: value for name, value in incident.attributes.items() if name != FAILURES}
            self._incidents.close(replace(incident, attributes=attributes), summary, "the processor", at_ms)
