"""Builds the report of `amends workflows show`: timeline, steps, open items and next actions. No I/O.

The report is for display only. The processor's status record is authoritative. If the two disagree, the timeline was
read a few events earlier or later than the status record.
"""

from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import dataclass, replace

from amends.console.views.decision_outcomes import IGNORED, UNCONFIRMED
from amends.console.views.event_text import describe_ledger_event
from amends.console.views.read_model import CLOSED_PHASES
from amends.console.views.replay import replay_entries
from amends.console.views.run_detail import StepValues
from amends.console.views.steps import LedgerEntry, StepRow, build_step_rows
from amends.console.views.times import format_timestamp
from amends.console.views.waits import Obstacles, describe_step_wait, describe_workflow_wait, find_obstacles
from amends.processors.aggregate.workflow import Workflow
from amends.processors.output.summaries import find_awaited_step
from amends.schemas._record import Record
from amends.schemas.attributes.children import CHILD_STARTED_OFFSET
from amends.schemas.attributes.jobs import CHOICE, REWRITTEN
from amends.schemas.attributes.undo_requests import UNDO_REQUEST
from amends.schemas.attributes.workflows import OUTLASTED, PAUSE_KIND, PAUSED, PAUSED_UNTIL
from amends.schemas.commands import Incident, IncidentState, StatusRecord
from amends.schemas.facts import (
    UNKNOWN_OFFSET,
    LedgerEvent,
    Resolution,
    StepEvent,
    StepStatus,
    WorkflowEvent,
    WorkflowStatus,
)
from amends.schemas.rules.parent_child import int_attribute
from amends.schemas.rules.pauses import PauseKind
from amends.schemas.text import shell_command

UNREADABLE = "unreadable record"


class TimelineEntry(Record):
    """One line of the timeline."""

    offset: int
    at_ms: int
    who: str
    what: str
    times: int = 1  # consecutive repeats; the last is shown, because that is the timeout proposal that took effect


class ChildRow(Record):
    """A child of the workflow."""

    workflow_id: str
    started_offset: int  # the offset of its CHILD_STARTED event
    closed_as: str = ""  # the phase that the child reported in reply to a rollback request


@dataclass(frozen=True, slots=True)
class WorkflowReport:
    """Everything that `amends workflows show` prints. The field names are `--json` keys."""

    workflow_id: str
    workflow_offset: int
    echo: StatusRecord | None
    moments: tuple[TimelineEntry, ...]
    steps: tuple[StepRow, ...]
    open: tuple[str, ...]
    to_do: tuple[str, ...]
    heartbeats: int = 0
    parent: str = ""
    children: tuple[ChildRow, ...] = ()


def paused_until(status: StatusRecord) -> str:
    """Return when the workflow's pause expires, or "" if it is not paused."""
    until_ms = status.attributes.get(PAUSED_UNTIL, "")
    return format_timestamp(int(until_ms)) if until_ms.isdecimal() else ""


def resume_advice(workflow_id: str) -> str:
    """Return the advice for a workflow that is paused, or whose agent failed after the pivot."""
    undo = shell_command("amends workflows undo", workflow_id, "--reason", "TEXT")
    return f'resume it in an agent with workflow(ID, on_existing="resume_only"), or roll it back with: {undo}'


def build_workflow_report(
    workflow_id: str,
    status: StatusRecord | None,
    entries: Sequence[LedgerEntry],
    incidents: Sequence[Incident],
    find_warnings: Callable[[Workflow], Mapping[str, str]] = lambda workflow: {},
) -> WorkflowReport:
    """Build the report for the latest run of a workflow.

    Args:
        status: The workflow's latest status record, if there is one.
        entries: All ledger records with the workflow's key, in order.
        incidents: All incidents. Those of other workflows are ignored; those of tools and lanes explain a wait.
        find_warnings: Returns why the run's closed undos need a check, by step id.
    """
    begin = status.workflow_offset if status is not None and status.workflow_offset >= 0 else _newest_start(entries)
    mine = [item for item in entries if _belongs(item, begin)]
    run = replay_entries(workflow_id, begin, entries, status)
    effective = [item for item in mine if run.outcomes.get(item.offset) not in (IGNORED, UNCONFIRMED)]
    warnings = {} if run.workflow is None else find_warnings(run.workflow)
    steps = build_step_rows(effective, run.workflow, needs_check=warnings)
    checks = [f"Check {s.tool} ({s.step_id[:8]}). {warnings[s.step_id]}." for s in steps if s.step_id in warnings]
    obstacles = find_obstacles((i.kind, i.tool_name, i.lane) for i in incidents if i.state is IncidentState.OPEN)
    tools = _names(steps)
    shown = [item for item in mine if not is_heartbeat(item.event)]
    moments = _without_repeats([_moment(item, tools) for item in shown])
    to_decide = [
        incident
        for incident in incidents
        if incident.workflow_id == workflow_id
        and incident.state is IncidentState.OPEN
        and incident.workflow_offset in (begin, UNKNOWN_OFFSET)
    ]
    return WorkflowReport(
        workflow_id,
        begin,
        status,
        moments,
        tuple(steps),
        tuple(_open(run.workflow, steps, to_decide)),
        (*_to_do(status, to_decide), *_waits(status, run.workflow, effective, to_decide, obstacles), *checks),
        len(mine) - len(shown),
        _parent(mine),
        _children(mine),
    )


def _parent(entries: Sequence[LedgerEntry]) -> str:
    starts = (
        i.event for i in entries if isinstance(i.event, WorkflowEvent) and i.event.status is WorkflowStatus.STARTED
    )
    return next((event.parent_workflow_id or "" for event in starts), "")


def _children(entries: Sequence[LedgerEntry]) -> tuple[ChildRow, ...]:
    found: dict[int, ChildRow] = {}
    for item in entries:
        if not isinstance(item.event, WorkflowEvent) or item.event.child_workflow_id is None or item.event.detached:
            continue
        if item.event.status is WorkflowStatus.CHILD_STARTED:
            found[item.offset] = ChildRow(item.event.child_workflow_id, item.offset)
        elif item.event.status is WorkflowStatus.CHILD_CLOSED:
            at = int_attribute(item.event, CHILD_STARTED_OFFSET)
            if at in found:
                found[at] = replace(found[at], closed_as=item.event.closed_as or "")
    return tuple(found.values())


def _names(steps: Sequence[StepRow]) -> dict[str, str]:
    """Name each step by its tool, with its short id where the workflow called the tool in several steps."""
    called = Counter(step.tool for step in steps)
    return {s.step_id: f"{s.tool} ({s.step_id[:8]})" if called[s.tool] > 1 else s.tool for s in steps}


def _newest_start(entries: Sequence[LedgerEntry]) -> int:
    starts = [
        item.offset
        for item in entries
        if isinstance(item.event, WorkflowEvent)
        and item.event.status is WorkflowStatus.STARTED
        and item.event.workflow_offset == UNKNOWN_OFFSET
    ]
    named = {item.event.workflow_offset for item in entries if item.event is not None}
    return max(named.intersection(starts) or starts, default=UNKNOWN_OFFSET)  # no event names a retry or a resume


def _belongs(item: LedgerEntry, begin: int) -> bool:
    named = UNKNOWN_OFFSET if item.event is None else item.event.workflow_offset
    return named == begin or (named == UNKNOWN_OFFSET and item.offset >= begin)


def is_heartbeat(event: LedgerEvent | None) -> bool:
    """Return whether an event has no news for a timeline. An outcome that is written again counts too."""
    if isinstance(event, WorkflowEvent) and event.status is WorkflowStatus.HEARTBEAT:
        return event.attributes.keys().isdisjoint((PAUSED, UNDO_REQUEST, CHOICE))
    return isinstance(event, StepEvent) and (event.status is StepStatus.HEARTBEAT or REWRITTEN in event.attributes)


def _moment(item: LedgerEntry, tools: dict[str, str]) -> TimelineEntry:
    who, what = ("", UNREADABLE) if item.event is None else describe_ledger_event(item.event, tools)
    return TimelineEntry(item.offset, item.appended_at_ms, who, what)


def _without_repeats(moments: Iterable[TimelineEntry]) -> tuple[TimelineEntry, ...]:
    found: list[TimelineEntry] = []
    for moment in moments:
        if found and (found[-1].who, found[-1].what) == (moment.who, moment.what):
            found[-1] = replace(moment, times=found[-1].times + 1)
        else:
            found.append(moment)
    return tuple(found)


# --- open items and next actions --------------------------------------------------------------------------------------


def _open(workflow: Workflow | None, steps: Sequence[StepRow], incidents: Sequence[Incident]) -> list[str]:
    asked = {incident.step_id: incident.incident_id[:8] for incident in incidents}
    lines = []
    for step in steps:
        text = _describe_open(step, _is_outstanding(step, workflow))
        if text:
            waits = f"; incident {asked[step.step_id]}" if step.step_id in asked else ""
            lines.append(f"{step.tool} ({step.step_id[:8]}): {text}{waits}")
    return lines


def _describe_open(step: StepRow, is_outstanding: bool) -> str:
    if step.undo_open:
        return "its undo is in progress"
    if step.status == "open":
        return "the call is in progress"
    if step.status == "unknown" and not step.undo_closed:
        return "outcome unknown"
    if is_outstanding:
        return "not undone yet" + (f" ({step.undo})" if step.undo else "")
    return ""


def _is_outstanding(row: StepRow, workflow: Workflow | None) -> bool:
    step = None if workflow is None else workflow.find(row.step_id)
    return workflow is not None and step is not None and step.number in workflow.outstanding


def _to_do(status: StatusRecord | None, incidents: Sequence[Incident]) -> list[str]:
    if incidents:
        return [
            f"resolve incident {i.incident_id[:8]}: {i.summary}. See: amends incidents show {i.incident_id[:8]}"
            for i in incidents
        ]
    if status is None:
        return ["it has no status, as is usual an hour after its end. Otherwise check that a processor is running"]
    if status.vacant_since_ms and status.phase not in CLOSED_PHASES:
        since = format_timestamp(status.vacant_since_ms)
        return [f"it has been waiting for an agent since {since} UTC: {resume_advice(status.workflow_id)}"]
    return []


def _pause(status: StatusRecord) -> list[str]:
    if PAUSED not in status.attributes:
        return []
    is_job = status.attributes.get(PAUSE_KIND) == PauseKind.RETRY
    advice = "its queue's next retry does that" if is_job else resume_advice(status.workflow_id)
    lines = [f"it is paused, and fails unless it is resumed by {paused_until(status)} UTC: {advice}"]
    if tools := status.attributes.get(OUTLASTED):
        lines.append(f"warning: the pause outlasts the undo window of {tools}")
    return lines


def _waits(
    status: StatusRecord | None,
    workflow: Workflow | None,
    entries: Sequence[LedgerEntry],
    to_decide: Sequence[Incident],
    obstacles: Obstacles,
) -> list[str]:
    """Describe what the workflow waits for, apart from an operator's decision on its own incidents."""
    if status is None or status.phase in CLOSED_PHASES:
        return []
    if workflow is None:
        return [*_pause(status), "its events cannot be replayed, so its open steps and what they wait for are unknown"]
    asked = {incident.step_id for incident in to_decide}
    values: defaultdict[str | None, StepValues] = defaultdict(StepValues)
    for item in entries:
        if isinstance(item.event, Resolution):
            values[item.event.step_id].add(item.event, item.appended_at_ms)
    lines = []
    for step in workflow.steps:
        wait = describe_step_wait(workflow, step, obstacles, values[step.step_id].probe_error)
        if wait and step.child is not None:
            lines.append(f"waiting for {wait}. See: {shell_command('amends workflows show', step.child.workflow_id)}")
        elif wait and step.step_id not in asked and find_awaited_step(workflow, step) is None:
            lines.append(f"{step.tool_name} ({step.step_id[:8]}): waiting for {wait}")
    if to_decide or status.vacant_since_ms:
        return lines
    wait = describe_workflow_wait(workflow)
    lines += _pause(status) or ([f"waiting for {wait}"] if wait else [])
    return lines or ["waiting for the processor's next step; check that one is running"]
