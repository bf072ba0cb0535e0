"""Compare the lanes that tools need with the settings and, if one is configured, with the broker."""

from __future__ import annotations

from collections.abc import Sequence

from amends.common.errors import SettingsWrong
from amends.inspection.check.report import ToolReport
from amends.kafka.errors import KafkaFault
from amends.kafka.settings import KafkaSettings, load_settings
from amends.producers.extension.kafka import find_lane_problem
from amends.schemas._record import Record
from amends.tools.lanes import describe_missing_lane


class LaneReport(Record):
    """What is known about a lane. Its fields are keys of the JSON output."""

    name: str
    tools: tuple[str, ...]
    problem: str | None = None
    unchecked: str | None = None  # why it is not known whether a compensator serves it


def report_on_lanes(rows: Sequence[ToolReport]) -> list[LaneReport]:
    """Return a report for each lane that the tools need."""
    lanes = sorted({row.lane for row in rows if row.lane})
    needed = {lane: tuple(row.name for row in rows if row.lane == lane) for lane in lanes}
    try:
        kafka = load_settings(KafkaSettings, "kafka")
    except SettingsWrong as error:
        return [LaneReport(lane, tools, unchecked=str(error)) for lane, tools in needed.items()]
    unchecked = None if "bootstrap_servers" in kafka.model_fields_set else "no broker is configured"
    reports = []
    for lane, tools in needed.items():
        problem = None
        if unchecked is None:
            try:
                problem = find_lane_problem(kafka, lane, tools)
            except KafkaFault as error:  # the other lanes would only wait for the same failure
                unchecked = str(error)
        if unchecked and "lanes" in kafka.model_fields_set and lane not in kafka.lanes:
            problem = describe_missing_lane(lane, tools, kafka.lanes)
        reports.append(LaneReport(lane, tools, problem, None if problem else unchecked))
    return reports
