"""Checks the guarantees for one workflow, using only the services' records and the ledger. No I/O.

The numbers are those of the guarantees. Guarantees 5 and 8 cannot be observed from outside, so they are checked through
their consequences: no effect remains that should be undone, and none is undone that should remain.
"""

from __future__ import annotations

import json
from collections.abc import Iterable, Sequence
from dataclasses import dataclass, field

from tests.chaos.external_services import Effect

from amends.schemas.attributes.undos import REPORTED_DONE
from amends.schemas.commands import Incident, Phase, StatusRecord
from amends.schemas.facts import (
    Decision,
    LedgerEvent,
    Party,
    Resolution,
    StepEvent,
    StepStatus,
    UndoEvent,
    UndoStatus,
    WorkflowEvent,
    WorkflowStatus,
)

MAY_NEED_OPERATOR = ("chaos.blind", "chaos.final")
"""The tools that may need an operator, because they are irreversible or cannot be queried."""
WITHOUT_PROBE = ("chaos.natural", "chaos.record")
"""Tools without a probe."""


@dataclass(frozen=True, slots=True)
class Case:
    """Everything known about one workflow. `events` holds its events in ledger order, with their offsets."""

    name: str
    effects: Sequence[Effect]
    events: Sequence[tuple[int, LedgerEvent]]
    status: StatusRecord | None
    incidents: Sequence[Incident]
    agent_report: str | None
    open_incidents: Sequence[Incident] = field(default=())
    parent: Case | None = None  # set for a child workflow


def check_guarantees(case: Case) -> list[str]:
    """Return the violations, each starting with its guarantee's number."""
    if case.status is None:
        return _check_without_status(case)
    violations = [
        *_check_undone_once(case),
        *_check_agent_report(case),
        *_check_incidents(case),
        *_check_undo_order(case),
        *_check_child(case),
    ]
    if case.status.phase is Phase.SUCCEEDED:
        violations += _check_success(case)
    return violations


def _check_without_status(case: Case) -> list[str]:
    if any(not is_asked_by_parent(event) for _, event in case.events):
        return ["6: the workflow has events, but no status record"]
    return ["1: the workflow has effects, but no events"] if case.effects else []


def is_asked_by_parent(event: object) -> bool:
    """Whether an event is a parent's request. A child that never started has no other events."""
    return isinstance(event, WorkflowEvent) and event.writer is Party.PARENT


def _check_undone_once(case: Case) -> Iterable[str]:
    assert case.status is not None
    excused = {incident.tool_name.removeprefix("chaos.") for incident in case.open_incidents}
    stuck = (incident for incident in case.open_incidents if incident.kind != "abandoned_call")
    excused |= _list_relied_on(case, {incident.tool_name.removeprefix("chaos.") for incident in stuck})
    for effect in case.effects:
        if len(effect.undone_serials) > 1:
            yield f"2: {effect.identity} was undone {len(effect.undone_serials)} times"
        may_remain = _may_keep_effects(case) and not _is_rolled_back(case, effect.kind)
        if effect.remains and not may_remain and effect.kind not in excused:
            yield f"1: {effect.identity} remains without an open incident (workflow: {case.status.phase})"


def _list_relied_on(case: Case, kinds: set[str]) -> set[str]:
    """Return these kinds of call, and those whose effects they have named, directly or through other calls."""
    found = set(kinds)
    for _, event in reversed(case.events):
        if isinstance(event, StepEvent) and event.input_payload and event.tool_name.removeprefix("chaos.") in found:
            found.add(json.loads(event.input_payload).get("built_on", "").rpartition("-")[0])
    return found


def _may_keep_effects(case: Case) -> bool:
    """Whether the workflow succeeded, or its success awaits a decision on an unknown call or failed undo."""
    assert case.status is not None
    waits = case.status.phase is Phase.FINISHING and bool(case.open_incidents)
    return waits or case.status.phase is Phase.SUCCEEDED


def _is_rolled_back(case: Case, kind: str) -> bool:
    """Whether a rollback to a savepoint includes the call of this kind. A workflow calls each kind at most once."""
    calls = [
        (event.epoch, offset)
        for offset, event in case.events
        if isinstance(event, StepEvent) and event.status is StepStatus.STARTED and event.tool_name == f"chaos.{kind}"
    ]
    return _is_in_rollback(case, calls)


def _is_in_rollback(case: Case, positions: Iterable[tuple[int, int]]) -> bool:
    """Whether a rollback to a savepoint includes one of these (epoch, offset) positions."""
    assert case.status is not None
    return any(
        epoch <= rollback.epoch and offset > rollback.offset
        for epoch, offset in positions
        for rollback in case.status.turns
    )


def _undone_by_parent(case: Case) -> bool:
    """Whether a full or partial rollback of the parent includes this child."""
    parent = case.parent
    if parent is None or parent.status is None:
        return False
    begun = [
        (event.epoch, offset)
        for offset, event in parent.events
        if isinstance(event, WorkflowEvent)
        and event.status is WorkflowStatus.CHILD_STARTED
        and event.child_workflow_id == case.name
    ]
    return bool(begun) and (not _may_keep_effects(parent) or _is_in_rollback(parent, begun))


def _check_child(case: Case) -> Iterable[str]:
    """Check that a child is rolled back with its parent, and a finished child before the parent's earlier effects."""
    assert case.status is not None
    if not _undone_by_parent(case):
        return
    assert case.parent is not None
    if case.status.phase is Phase.SUCCEEDED:
        yield f"1: the child is SUCCEEDED, although its parent {case.parent.name} rolled it back"
    if case.agent_report != "Succeeded" or case.incidents or case.parent.incidents:
        return
    for mine in case.effects:
        for earlier in case.parent.effects:
            if earlier.made_serial < mine.made_serial and _was_undone_before(earlier, mine):
                yield f"3: its parent's {earlier.identity} was undone before {mine.identity}, which was made after it"


def _was_undone_before(first: Effect, second: Effect) -> bool:
    if first.remains or second.remains:
        return not first.remains
    return first.undone_serials[0] < second.undone_serials[0]


def _check_success(case: Case) -> Iterable[str]:
    kept = [effect for effect in case.effects if not _is_rolled_back(case, effect.kind)]
    for effect in kept:
        if not effect.remains:
            yield f"4: {effect.identity} was undone, but the workflow succeeded"
    if case.agent_report is None or case.agent_report != "Succeeded":
        return
    kinds = [effect.kind for effect in kept]
    for kind in set(kinds):
        if kinds.count(kind) > 1:
            yield f"5: {kind} was done {kinds.count(kind)} times in a workflow that succeeded"


def _check_agent_report(case: Case) -> Iterable[str]:
    assert case.status is not None
    phase, agent_report = case.status.phase, case.agent_report or ""
    if agent_report == "Succeeded" and phase is not Phase.SUCCEEDED and not _undone_by_parent(case):
        yield f"7: a success was reported to the agent, but the workflow is {phase}"
    if agent_report.startswith("failed") and phase is Phase.SUCCEEDED:
        yield f"7: the agent failed ({agent_report}), but the workflow is {phase}"
    if "WorkflowTurned" in agent_report and phase is Phase.SUCCEEDED:
        yield f"7: a rollback was reported to the agent, but the workflow is {phase}"
    if "AlreadyRunning" in agent_report:
        yield "7: the agent got AlreadyRunning, but no other agent used its id"


def _check_incidents(case: Case) -> Iterable[str]:
    """Check that no incident concerns a service that amends could have queried.

    Nothing is resent after a reported success, so an unknown call without a probe does need an operator then.
    """
    for incident in case.incidents:
        if incident.kind == "child_waits":
            continue  # the child's own incidents are checked separately
        is_excused = incident.tool_name in WITHOUT_PROBE and incident.kind == "unknown" and _reported_success(case)
        is_excused |= incident.kind == "abandoned_call" and _stays_unknown_to_agent(case, incident.tool_name)
        if incident.tool_name not in MAY_NEED_OPERATOR and not is_excused:
            yield f"6: unnecessary incident: {incident.kind}: {incident.summary}"


def _stays_unknown_to_agent(case: Case, tool: str) -> bool:
    """Whether the agent has reported success after a call's error, although that call has taken effect."""
    calls = (f for _, f in case.events if isinstance(f, StepEvent) and f.tool_name == tool and f.writer is Party.AGENT)
    statuses = {each.status for each in calls}
    is_unknown = StepStatus.UNKNOWN in statuses and StepStatus.SUCCEEDED not in statuses
    kind = tool.removeprefix("chaos.")
    stays = any(each.kind == kind for each in case.effects) and not _is_rolled_back(case, kind)
    return is_unknown and stays and _reported_success(case)


def _check_undo_order(case: Case) -> Iterable[str]:
    """Check that effects are undone in reverse order, as far as the ledger showed them when the undo started.

    A call that was resent to learn its outcome keeps its original position.
    """
    made = sorted(case.effects, key=lambda effect: effect.made_serial)
    for index, first in enumerate(made):
        if first.remains:
            continue
        began = _undo_began(case, first.kind)
        for later in made[index + 1 :]:
            waits = later.remains or later.undone_serials[0] > first.undone_serials[0]
            if _called_at(case, later.kind) < _called_at(case, first.kind):
                continue
            if waits and _was_outstanding(case, later.kind, began):
                yield f"3: {first.identity} was undone before {later.identity}, which was made after it"


def _called_at(case: Case, kind: str) -> int:
    """Return the offset of the first STARTED of this kind of call."""
    tool, began = f"chaos.{kind}", StepStatus.STARTED
    calls = (o for o, f in case.events if isinstance(f, StepEvent) and f.tool_name == tool and f.status is began)
    return min(calls, default=-1)


def _reported_success(case: Case) -> bool:
    return any(isinstance(f, WorkflowEvent) and f.status is WorkflowStatus.SUCCEEDED for _, f in case.events)


def _undo_began(case: Case, kind: str) -> int:
    """Return the offset at which the successful undo started. A STARTED after UNDONE has lost the ownership check."""
    undos = [(o, f) for o, f in case.events if isinstance(f, UndoEvent) and f.tool_name == f"chaos.{kind}"]
    end = min((o for o, f in undos if f.status is UndoStatus.UNDONE or REPORTED_DONE in f.attributes), default=None)
    starts = [o for o, f in undos if f.status is UndoStatus.STARTED and (end is None or o < end)]
    return max(starts, default=-1)


def _was_outstanding(case: Case, kind: str, before: int) -> bool:
    """Whether, before an offset, this kind of call had started and still needed an automatic undo."""
    tool = f"chaos.{kind}"
    if any(incident.tool_name == tool for incident in case.incidents):
        return False
    steps = {event.step_id for _, event in case.events if isinstance(event, StepEvent) and event.tool_name == tool}
    known = [event for offset, event in case.events if offset < before]
    started = any(isinstance(f, StepEvent) and f.step_id in steps and f.status is StepStatus.STARTED for f in known)
    absent = any(isinstance(f, Resolution) and f.step_id in steps and f.decision is Decision.ABSENT for f in known)
    ended = any(
        isinstance(f, UndoEvent) and f.step_id in steps and f.status in (UndoStatus.UNDONE, UndoStatus.NOTHING_TO_UNDO)
        for f in known
    )
    failed = any(isinstance(f, StepEvent) and f.step_id in steps and f.status in _NOTHING for f in known)
    return started and not absent and not ended and not failed


_NOTHING = (StepStatus.FAILED, StepStatus.NOT_EXECUTED)
