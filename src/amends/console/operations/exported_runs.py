"""Split the records of one workflow id into runs and judge each, in a ledger whose offsets may have changed. No I/O.

Events are grouped by the start offset that they name, which is still a valid name although it is no longer a position.
A run is then replayed with its offsets moved back. A mirror also changes append times and may repeat records, so that
replay cannot show which timeouts the processor accepted. A run counts as finished only if that makes no difference.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass, field, replace
from typing import NamedTuple, TypeGuard

from amends.console.views.exported_calls import (
    ANY_TOOL,
    SETTLED,
    ExportedCall,
    RunContext,
    describe_calls,
)
from amends.console.views.replay import DEFAULT_CONFIG, StoredRecord, WorkflowReplay, parse_event
from amends.kafka.consume.offset_evidence import is_step_of_salt
from amends.processors.aggregate.workflow import Workflow
from amends.processors.model.state.header import CLOSED_PHASES
from amends.processors.model.state.step import CallStatus
from amends.processors.state_machine.routing import closed_at_ms
from amends.processors.transitions import child_side
from amends.schemas._record import Record
from amends.schemas.attributes.jobs import AFTER_RUN
from amends.schemas.attributes.workflows import ON_EXISTING, SCOPE
from amends.schemas.commands import Phase
from amends.schemas.facts import (
    UNKNOWN_OFFSET,
    Decision,
    LedgerEvent,
    Party,
    Resolution,
    Snapshot,
    StepEvent,
    Timeout,
    TimeoutKind,
    UndoEvent,
    WorkflowEvent,
    WorkflowStatus,
)
from amends.schemas.keys import salt_of
from amends.schemas.rules.ownership import ACQUIRE, RESUME

RunName = tuple[str, int]
"""A workflow id, and the start offset that the run's events name."""

_Entry = tuple[StoredRecord, LedgerEvent | None]
_ENDS = (WorkflowStatus.SUCCEEDED, WorkflowStatus.FAILED)
_FAILURES = (WorkflowStatus.FAILED, WorkflowStatus.ROLLBACK_REQUESTED)


class ExportedRun(Record):
    """One workflow run.

    Attributes:
        workflow_offset: The start offset that its events name, or -1 if none does.
        reason: Why it is not known to be finished, or "" if it is. A child's success is still provisional.
        started_at_ms: By the agent's clock. 0 if its start is not in the ledger.
        children: The ids of its child workflows.
    """

    workflow_id: str
    workflow_offset: int
    reason: str
    reported_success: bool
    agent_id: str
    started_at_ms: int
    parent_workflow_id: str | None
    parent_workflow_offset: int
    children: list[str]
    calls: list[ExportedCall]

    @property
    def name(self) -> RunName:
        return self.workflow_id, self.workflow_offset


class Relatives(NamedTuple):
    """What some workflows of one tree have done that can concern the undos of the others.

    Attributes:
        tools: The tools that they have called, or `ANY_TOOL` if calls may be missing.
        has_closed_child: An operator has marked a child workflow as undone, or accepted it as a loss.
    """

    tools: frozenset[str] = frozenset()
    has_closed_child: bool = False


class JudgedRun(NamedTuple):
    """A run, whether its success is still in effect, and what its relatives must know of it."""

    run: ExportedRun
    is_success: bool
    as_relative: Relatives


@dataclass(slots=True)
class _Run:
    named: int
    entries: list[_Entry] = field(default_factory=list)


def judge_runs(
    workflow_id: str, records: Sequence[StoredRecord], relatives: Relatives | None = None
) -> list[JudgedRun]:
    """Return each run in the records of one workflow id, oldest first.

    Without `relatives`, the result shows which undos are settled, but not which of the others are safe to run.
    """
    return [_judge(workflow_id, run, relatives) for run in _split(records)]


def _split(records: Sequence[StoredRecord]) -> list[_Run]:
    runs: list[_Run] = []
    by_name: dict[int, _Run] = {}
    waiting: list[_Entry] = []  # since a STARTED; the next event that names a run shows whether it began one
    seen: set[tuple[bytes | None, bytes | None]] = set()

    def close_waiting(entries: list[_Entry]) -> None:
        are_later_starts = runs and all(_is_sign_of_life(event) for _, event in entries)
        if are_later_starts and not _has_ended(runs[-1].entries):
            runs[-1].entries += entries
        elif are_later_starts and _were_refused(entries, runs[-1]):
            return
        elif entries:
            runs.append(_Run(UNKNOWN_OFFSET, entries))

    for record in records:
        identity = dict(record.headers).get("ce_id"), record.value
        if identity in seen:
            continue
        seen.add(identity)
        entry = record, (event := parse_event(record))
        named = UNKNOWN_OFFSET if event is None else event.workflow_offset
        if event is not None and child_side.may_begin(event):
            if _has_ended(waiting):
                close_waiting(waiting)
                waiting = []
            waiting.append(entry)
        elif event is None or named == UNKNOWN_OFFSET:
            if runs and (not waiting or not _is_from_agent(event)):
                runs[-1].entries.append(entry)
            if waiting or not runs:
                waiting.append(entry)
        elif (run := by_name.get(named)) is None:
            first = _find_start(waiting, event)
            close_waiting(waiting[:first])
            runs.append(by_name.setdefault(named, _Run(named, [*waiting[first:], entry])))
            waiting = []
        else:
            if run is runs[-1] and waiting and _is_from_agent(event):
                merged = {each[0].offset: each for each in (*run.entries, *waiting)}
                run.entries = [merged[offset] for offset in sorted(merged)]
                waiting = []
            run.entries.append(entry)
    close_waiting(waiting)
    return runs


def _were_refused(starts: list[_Entry], ended: _Run) -> bool:
    """Return whether these starts came while the ended run still held its id.

    Suppose that a job succeeds, and the queue delivers it again. The processor refuses the second start, but that
    leaves no event. A copy's append times are wrong, so this compares the agents' clocks. A wrong clock, or a grace
    period below the default, can therefore hide a run that had recorded nothing but its start.
    """
    ended_at_ms = max((event.timestamp_ms for _, event in ended.entries if _is_from_agent(event)), default=0)
    free_at_ms = ended_at_ms + DEFAULT_CONFIG.grace_ms
    return all(AFTER_RUN not in each.attributes and 0 < each.timestamp_ms < free_at_ms for _, each in starts if each)


def _is_from_agent(event: LedgerEvent | None) -> TypeGuard[LedgerEvent]:
    return isinstance(event, StepEvent | WorkflowEvent) and event.writer is Party.AGENT


def _is_sign_of_life(event: LedgerEvent | None) -> bool:
    return isinstance(event, WorkflowEvent) and event.status in (WorkflowStatus.STARTED, WorkflowStatus.HEARTBEAT)


def _has_ended(entries: list[_Entry]) -> bool:
    return any(isinstance(event, WorkflowEvent) and event.status in _ENDS for _, event in entries)


def _find_start(waiting: list[_Entry], event: LedgerEvent) -> int:
    """Return the index of the STARTED that began the run of `event`. An earlier one may have been rejected."""
    for index, (_, start) in enumerate(waiting):
        salt = salt_of(start.attributes.get(SCOPE, "")) if start is not None else ""
        if salt and isinstance(event, StepEvent) and is_step_of_salt(event, salt):
            return index
    return next((index for index, (_, start) in enumerate(waiting) if start and child_side.may_begin(start)), 0)


def _judge(workflow_id: str, run: _Run, relatives: Relatives | None) -> JudgedRun:
    events = [event for record, event in run.entries if event is not None and not record.ignored]
    first = run.entries[0][1]
    start = first if isinstance(first, WorkflowEvent) and child_side.may_begin(first) else None
    snapshot = _restore_snapshot(workflow_id, run)
    replayed = None if start is None or _is_later_start(start, events) else _replay(workflow_id, run)
    parent_link = None if (state := replayed or snapshot) is None else state.header.parent_link
    is_partial = replayed is None or any(event is None for _, event in run.entries)
    unverified = tuple(event for record, event in run.entries if event is not None and record.ignored)
    context = RunContext(replayed, None, snapshot, is_partial, unverified)
    if relatives is not None:
        is_closed = relatives.has_closed_child and parent_link is not None
        context = replace(
            context,
            rolled_back=None if replayed is None else _replay(workflow_id, run, then_roll_back=True),
            related_tools=relatives.tools | _list_reported_tools(events),
            doubt="an operator's decision on a parent workflow may have closed it" if is_closed else "",
        )
    calls = describe_calls(events, context)
    reports = [event for event in events if isinstance(event, WorkflowEvent)]
    children = list(dict.fromkeys(e.child_workflow_id or "" for e in reports if _announces_child(e)))
    if any(record.ignored for record, _ in run.entries):
        reason = "it has an operator decision whose signature cannot be verified here"
    elif replayed is None:
        reason = "its start is not in this ledger, so calls may be missing"
    else:
        reason = _explain_unfinished(replayed, events, calls, has_children=bool(children))
    exported = ExportedRun(
        workflow_id,
        run.named,
        reason,
        any(event.status is WorkflowStatus.SUCCEEDED for event in reports),
        next((event.agent_id for event in events if isinstance(event, StepEvent | WorkflowEvent)), ""),
        0 if start is None else start.timestamp_ms,
        None if parent_link is None else parent_link.parent_id,
        UNKNOWN_OFFSET if parent_link is None else parent_link.parent_offset,
        children,
        calls,
    )
    is_success = not reason and replayed is not None and replayed.header.phase is Phase.SUCCEEDED
    tools = {ANY_TOOL} if is_partial else {c.tool for c in calls if c.status != CallStatus.ABSENT}
    has_closed_child = bool(children) and _closes_other_step([*events, *unverified], calls)
    return JudgedRun(exported, is_success, Relatives(frozenset(tools), has_closed_child))


def _is_later_start(start: WorkflowEvent, events: Sequence[LedgerEvent]) -> bool:
    """Return whether a STARTED resumed, or was rejected by, a run whose own start is not in this ledger."""
    steps = [event for event in events if isinstance(event, StepEvent)]
    salt = salt_of(start.attributes.get(SCOPE, ""))
    if steps:  # their ids are salted by the scope that began the run
        return bool(salt) and not any(is_step_of_salt(step, each) for step in steps for each in (salt, ""))
    is_silent = sum(map(_is_from_agent, events)) == 1
    may_resume = start.attributes.get(ON_EXISTING) in (RESUME, ACQUIRE)
    for event in events:
        if isinstance(event, UndoEvent):
            return True
        if isinstance(event, Timeout) and is_silent and event.armed_offset > event.workflow_offset >= 0:
            return True
        is_heartbeat = isinstance(event, WorkflowEvent) and event.status is WorkflowStatus.HEARTBEAT
        if is_heartbeat and may_resume and event.timestamp_ms == start.timestamp_ms:
            return True  # only an agent that has resumed a run renews the lease with the timestamp of its STARTED
    return False


def _list_reported_tools(events: Sequence[LedgerEvent]) -> set[str]:
    """Return the tools of the calls in related workflows that a run's own events list."""
    return {call.tool_name for event in events if isinstance(event, WorkflowEvent) for call in event.relative_calls}


def _closes_other_step(events: Sequence[LedgerEvent], calls: Sequence[ExportedCall]) -> bool:
    """Return whether an operator has closed a step that is not a call, and so stands for a child workflow."""
    own = {None, *(call.step_id for call in calls)}
    closing = (Decision.MARK_UNDONE, Decision.ACCEPT_LOSS)
    return any(isinstance(e, Resolution) and e.decision in closing and e.step_id not in own for e in events)


def _announces_child(event: WorkflowEvent) -> bool:
    return event.status is WorkflowStatus.CHILD_STARTED and not event.detached


def _restore_snapshot(workflow_id: str, run: _Run) -> Workflow | None:
    replay = WorkflowReplay(workflow_id)
    replay.restore(run.named, [record for record, event in run.entries if isinstance(event, Snapshot)])
    return replay.find_run(run.named)


def _replay(workflow_id: str, run: _Run, *, then_roll_back: bool = False) -> Workflow | None:
    """Replay a run from its STARTED. Return None if its events do not form one run."""
    found_at = run.entries[0][0].offset
    started = found_at if run.named == UNKNOWN_OFFSET else run.named
    replay = WorkflowReplay(workflow_id, starts={started})
    for record, event in run.entries:
        if not record.ignored:
            replay.apply(record._replace(offset=record.offset - found_at + started), event)
    if then_roll_back and (state := replay.find_run(started)) is not None:
        last = run.entries[-1][0]
        status = WorkflowStatus.ROLLBACK_REQUESTED
        request = WorkflowEvent(workflow_id, state.header.epoch, status, workflow_offset=started, writer=Party.PERSON)
        replay.apply(StoredRecord(last.offset - found_at + started + 1, last.appended_at_ms, last.key, None), request)
    runs = replay.runs()
    return runs[0] if len(runs) == 1 and runs[0].header.started_offset == started else None


def _explain_unfinished(
    state: Workflow, events: list[LedgerEvent], calls: list[ExportedCall], *, has_children: bool
) -> str:
    """Return why a run is not known to be finished, or "" if it is."""
    header = state.header
    if header.replay.unread:
        return "it has unreadable records, so calls may be missing"
    expiries = [n for n, event in enumerate(events) if _is_expiry(event, header.epoch)]
    if header.phase in CLOSED_PHASES and closed_at_ms(state) is not None:
        if header.phase is Phase.SUCCEEDED and expiries:
            return "its agent reported success, but its lease or deadline may have expired first"
        return ""
    if expiries and not has_children and all(call.undo in SETTLED for call in calls):
        is_agent_gone = not any(map(_is_from_agent, events[expiries[-1] :]))
        if is_agent_gone and (not calls or any(isinstance(event, UndoEvent) for event in events)):
            return ""  # the replay rejected the timeout, but the rollback that followed it has left nothing
    if header.phase in CLOSED_PHASES:
        return "it has closed, but an incident is open, an outcome is not known, or a request may still land"
    if header.phase is Phase.TURNED:
        return "it was being rolled back"
    if expiries:
        return "its lease or deadline may have expired, so it may have been rolling back"
    if header.phase is Phase.FINISHING:
        return "its agent reported success, which was not confirmed"
    if any(isinstance(event, WorkflowEvent) and event.status in _FAILURES for event in events):
        return "it was still open after a failure or a rollback to a savepoint"
    return "it was running" if header.pause is None else f"it was {header.pause.text}"


def _is_expiry(event: LedgerEvent, epoch: int) -> bool:
    kinds = TimeoutKind.HEARTBEAT, TimeoutKind.DEADLINE
    return isinstance(event, Timeout) and event.kind in kinds and event.epoch >= epoch
