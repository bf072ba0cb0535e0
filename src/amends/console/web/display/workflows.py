"""Decides which steps, events, incidents and children of a workflow a page opens at, and sums up the folded ones."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable, Sequence

from amends.console.store.rows import CaseAmounts, CaseMember, IncidentRow, TimelineEvent, WorkflowDetail
from amends.console.views.causes import WAITING_PARENTS
from amends.console.views.run_detail import StepDetail
from amends.console.web.display import words
from amends.console.web.display.folding import FOCUS_MAX, Run, fold_rows
from amends.schemas.commands import IncidentState, Phase

LATEST_EVENTS = 8


def fold_steps(
    workflow: WorkflowDetail, steps: Sequence[StepDetail], show: str, wanted: str = ""
) -> list[Run[StepDetail]]:
    """Open at the step `wanted` and the steps that need attention most, or else at the first and the last ones."""
    undecided = {row.incident.step_id for row in workflow.incidents if row.incident.state is IncidentState.OPEN}

    def rank(step: StepDetail) -> tuple[bool, ...]:
        is_busy = step.status in ("open", "unknown") or step.undo_state == "open" or bool(step.next_retry_at_ms)
        warnings = bool(step.later_update), step.undo_state == "loss", bool(step.recount)
        return step.step_id == wanted, step.step_id in undecided, is_busy, *warnings

    urgent = sorted((step for step in steps if any(rank(step))), key=rank, reverse=True)[:FOCUS_MAX]
    urgent = urgent or [step for step in reversed(workflow.steps) if step.outstanding][:1]  # the next to be undone
    focus = [step.number for step in urgent or (*steps[:2], *steps[-2:])]
    neighbours = (focus[0] - 1, focus[0] + 1) if urgent else ()
    return fold_rows("steps", [(step.number, step) for step in steps], (*focus, *neighbours), show)


def fold_events(workflow: WorkflowDetail, show: str, wanted: str = "") -> list[Run[TimelineEvent]]:
    """Open at the first event, the latest events, and the latest events of the step `wanted`."""
    rows = list(enumerate(workflow.timeline, workflow.events_omitted + 1))
    of_step = [row for row in rows if wanted and row[1].step_id == wanted]
    return fold_rows("events", rows, (n for n, _ in (*rows[:1], *of_step[-FOCUS_MAX:], *rows[-LATEST_EVENTS:])), show)


def fold_members(members: Sequence[CaseMember], show: str) -> list[Run[CaseMember]]:
    """Open at the first workflow and the descendants that need attention most, or else at the first ones."""
    rows = list(enumerate(members))

    def rank(row: tuple[int, CaseMember]) -> tuple[bool, ...]:
        member = row[1]
        is_unsettled = member.phase not in (Phase.SUCCEEDED, Phase.COMPENSATED)
        return member.incidents_open > 0, is_unsettled

    urgent = sorted((row for row in rows[1:] if any(rank(row))), key=rank, reverse=True) or rows[1:]
    return fold_rows("children", rows, (0, *(number for number, _ in urgent[:FOCUS_MAX])), show)


def fold_incidents(rows: Sequence[IncidentRow], show: str) -> list[Run[IncidentRow]]:
    return fold_rows("incidents", list(enumerate(rows)), range(FOCUS_MAX), show)


def list_amount_states(amounts: CaseAmounts) -> list[tuple[str, str]]:
    """Return the name and the label of each part of a total that is not empty."""
    return [(state, label) for state, (label, _) in words.CASE_CALLS.items() if getattr(amounts, state)]


def count_step_states(steps: Iterable[StepDetail]) -> list[tuple[words.Label, int]]:
    """Return how many steps are in each state, which is that of the undo if there is one."""
    return Counter(words.label_undo(step) or words.label(words.CALLS, step.status) for step in steps).most_common()


def count_member_states(members: Iterable[CaseMember]) -> list[tuple[words.Label, int]]:
    return Counter(map(words.label_member, members)).most_common()


def list_incidents(workflow: WorkflowDetail) -> list[IncidentRow]:
    """Return the incidents to decide in a run and its descendants, then the run's approval requests and closed ones."""
    listed = {row.incident.incident_id for row in workflow.case.incidents}
    others = [row for row in workflow.incidents if row.incident.incident_id not in listed]
    others = [row for row in others if row.cause != WAITING_PARENTS or not workflow.case.incidents]
    return [*workflow.case.incidents, *sorted(others, key=lambda row: row.incident.state is not IncidentState.OPEN)]


def list_waits(workflow: WorkflowDetail) -> list[str]:
    """Return what a run waits for, with each text once."""
    return [text if count == 1 else f"{text} ({count:,} calls)" for text, count in Counter(workflow.waits_for).items()]
