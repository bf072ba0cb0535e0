"""What a request for an undo does next, from what it has read. No I/O."""

from __future__ import annotations

from collections.abc import Collection
from enum import Enum, auto
from typing import NamedTuple

from amends.producers.model.error_messages import ROLLBACK_PHASES
from amends.schemas.commands import Phase
from amends.schemas.rules.undo_requests import CHANGED, FINAL, UNCHECKED


class Action(Enum):
    CHECK = auto()  # Announce the undo, and have it checked.
    FOLLOW = auto()  # Wait for a rollback that has begun, because its writes would look like conflicts.
    BEGIN_AGAIN = auto()
    LET_JOB_WRITE = auto()  # Pause, and then begin again.
    CONFIRM = auto()


class Refusal(NamedTuple):
    name: str


class Checked(NamedTuple):
    """What the dry checks have found, and what has happened meanwhile.

    Attributes:
        findings: Their answers, other than `CLEAR`.
        has_other_tasks: A task has joined the work or changed its phase, as through a second click.
        has_other_calls: A call has been made, or has changed its state.
        has_open_job: A job runs. It may never stand still, so the calls that it has made meanwhile get no dry check.
        is_disturbed: Those calls could explain every finding.
        has_lost_checks: A second click has replaced the checks with others, which may miss a conflict.
    """

    findings: Collection[str] = ()
    has_other_tasks: bool = False
    has_other_calls: bool = False
    has_open_job: bool = False
    is_disturbed: bool = False
    has_lost_checks: bool = False


def decide_before_checks(phases: Collection[Phase], *, is_relied_on: bool) -> Action | Refusal:
    """Decide by the tasks' phases, and by whether the turn that asks has already built on their work."""
    if all(phase in ROLLBACK_PHASES for phase in phases):
        return Action.CONFIRM
    if Phase.TURNED in phases:
        return Action.FOLLOW
    return Refusal("later") if is_relied_on else Action.CHECK


def decide_after_checks(checked: Checked) -> Action | Refusal:
    """Decide by the findings, unless they are out of date. The most lasting one names the refusal."""
    if checked.has_other_tasks or checked.has_lost_checks:
        return Action.BEGIN_AGAIN
    if checked.has_other_calls and not checked.has_open_job:
        return Action.BEGIN_AGAIN
    if checked.is_disturbed:
        return Action.LET_JOB_WRITE
    for finding in (FINAL, CHANGED, "later", UNCHECKED):
        if finding in checked.findings:
            return Refusal(finding)
    return Action.CONFIRM
