"""The ledger records with which compensators and processors report on a lane. None of them changes a workflow."""

from __future__ import annotations

from typing import NamedTuple

from amends.schemas.attributes.lanes import (
    CHECKS,
    COMMAND_KEY,
    REPORT,
    REPORTED_LANE,
)
from amends.schemas.facts import Decision, Party, Resolution
from amends.schemas.keys import incident_id
from amends.schemas.rules.incident_decisions import UNDO_CHECK_FAILED
from amends.schemas.undo_checks import Report, Result, encode_json, parse_results

LANE_REPORT_PREFIX = b"\x00lane\x00"
"""Starts the ledger key of a compensator's report. The lane's name follows."""

# The values of `REPORT`.
BUSY = "busy"
"""The compensator is working, but has more commands than it can start."""
UNREADABLE = "unreadable"
"""The compensator has dead-lettered a record that is not a valid command."""
# The compensator has checked its undo credentials, with the results in the attribute `CHECKS`, or is stopping.
STOPPED = "stopped"


# The values of `CAUSE`.
NOT_PICKED_UP = "not_picked_up"
HANDLER_MISSING = "handler_missing"
NEVER_ARMED = -2
"""The `armed_offset` of both kinds of `Timeout`. It matches no timer, so no release applies them to the workflow."""

NO_HANDLER = "amends.tools.errors.NoHandler"
"""The `Failure.type` of an attempt for which the compensator had no handler or connection."""

_TEXT_MAX = 512


def lane_report_key(lane: str) -> bytes:
    """Return the ledger key of a compensator's report on a lane."""
    return LANE_REPORT_PREFIX + lane.encode()


def build_busy_report(lane: str, *, by: str, now_ms: int) -> Resolution:
    """Build the report that keeps a lane with a backlog from counting as unserved."""
    attributes = {REPORT: BUSY, REPORTED_LANE: lane}
    return Resolution("", Decision.UNKNOWN, Party.COMPENSATOR, by, timestamp_ms=now_ms, attributes=attributes)


def build_unreadable_report(lane: str, key: bytes | None, reason: str, *, by: str, now_ms: int) -> Resolution:
    """Build the report that opens a lane's `unreadable_command` incident."""
    named = (key or b"")[:_TEXT_MAX].decode(errors="replace")
    return Resolution(
        "",
        Decision.UNKNOWN,
        Party.COMPENSATOR,
        by,
        reason=reason[:_TEXT_MAX],
        timestamp_ms=now_ms,
        attributes={REPORT: UNREADABLE, REPORTED_LANE: lane, COMMAND_KEY: named},
    )


class CheckReport(NamedTuple):
    """A compensator's report on its undo credentials."""

    lane: str
    by: str
    report: Report


def check_incident_id(lane: str) -> str:
    return incident_id("", -1, UNDO_CHECK_FAILED, lane)


def build_check_report(lane: str, results: tuple[Result, ...] | None, *, by: str, now_ms: int) -> Resolution:
    """Build the report of a compensator's checks or, if `results` is None, the one that says that it stops."""
    attributes = {REPORT: STOPPED} if results is None else {REPORT: CHECKS, CHECKS: encode_json(results)}
    attributes[REPORTED_LANE] = lane
    return Resolution("", Decision.UNKNOWN, Party.COMPENSATOR, by, timestamp_ms=now_ms, attributes=attributes)


def parse_check_report(event: object, key: bytes | None, at_ms: int) -> CheckReport | None:
    """Return the report in a ledger event with this key and append time, or None if it is not a valid one."""
    if not isinstance(event, Resolution) or event.writer is not Party.COMPENSATOR:
        return None
    lane = event.attributes.get(REPORTED_LANE, "")
    kind = event.attributes.get(REPORT)
    if key != lane_report_key(lane) or kind not in (CHECKS, STOPPED):
        return None
    results = () if kind == STOPPED else parse_results(event.attributes.get(CHECKS, ""))
    return None if results is None else CheckReport(lane, event.by[:200], Report(at_ms, results, kind == STOPPED))
