"""The report that an agent gets after a rollback, built only from the processor's status record."""

from __future__ import annotations

from dataclasses import dataclass

from amends.producers.model.effects import StatusView
from amends.producers.model.error_messages import ROLLBACK_PHASES
from amends.schemas._record import replace
from amends.schemas.attributes.workflows import PAUSED, UNDONE_STEPS
from amends.schemas.commands import Phase, StatusRecord, ToldStep
from amends.schemas.rules.pauses import is_kept_open

ACCEPTED_LOSS = "not undone: the loss was accepted"
"""The `fate` of a step whose loss an operator has accepted. Agents have no other sign of it, so never change it."""

_UNREAD_CALLS = (
    "The agent's latest calls may still be in effect, because the following report is older than they are. "
    "The rollback covers them once the processor has read them.\n"
)


@dataclass(frozen=True, slots=True)
class Story:
    """A report of what a rollback did to a workflow's calls. `str(story)` is suitable for a prompt.

    Attributes:
        text: The whole report as text.
        steps: The affected calls, newest first. Each has `tool_name`, `call_id`, `fate` (a description of what
            happened), `residue` (what even a successful undo leaves behind) and `is_open` (true if it is not undone
            yet).
        savepoint: The savepoint that was reached, or "" for the start of the workflow. It is earlier than the requested
            one if that was void.
        epoch: The epoch in which the agent continues.
        complete: False if the rollback had not finished when the report was made. `steps` may then be empty. A
            rollback has also finished if what remains waits for an operator.
        is_undone: Whether everything was undone. Ask this before you tell a user that nothing remains.
        undone: Those of `steps` that took effect and were undone.
    """

    text: str
    steps: tuple[ToldStep, ...] = ()
    savepoint: str = ""
    epoch: int = 0
    complete: bool = True
    is_undone: bool = False
    undone: tuple[ToldStep, ...] = ()

    def __str__(self) -> str:
        return self.text

    @property
    def open(self) -> tuple[ToldStep, ...]:
        """The calls that have not been undone and are waiting for an operator."""
        return tuple(step for step in self.steps if step.is_open)


@dataclass(frozen=True, slots=True)
class WorkflowReport:
    """The state of a workflow, as `look_up` found it.

    Attributes:
        id: The workflow's id.
        phase: The workflow's phase.
        story: A report of the workflow's outcome and of what was undone.
        pause_reason: Why the workflow is paused, or None if it is not.
        is_kept_open: Whether that pause waits for a chat's next message.
    """

    id: str
    phase: Phase
    story: Story
    pause_reason: str | None = None
    is_kept_open: bool = False

    @property
    def rolled_back(self) -> bool:
        """Whether the workflow has been rolled back or is being rolled back, so that it cannot be resumed."""
        return self.phase in ROLLBACK_PHASES


def build_workflow_report(status: StatusRecord) -> WorkflowReport:
    return WorkflowReport(
        status.workflow_id,
        status.phase,
        build_workflow_story(status),
        status.attributes.get(PAUSED),
        is_kept_open(status.attributes),
    )


def build_workflow_story(status: StatusView | StatusRecord) -> Story:
    """Build the report of a whole workflow, in the processor's words."""
    is_over = is_rollback_over(status)
    is_undone = is_over and status.phase is Phase.COMPENSATED
    return Story(status.story, status.steps, status.savepoint, status.epoch, is_over, is_undone, _list_undone(status))


def _list_undone(status: StatusView | StatusRecord) -> tuple[ToldStep, ...]:
    marks = status.attributes.get(UNDONE_STEPS)
    if marks is None:  # the status records of releases up to 0.5.0 say so only in words
        return tuple(step for step in status.steps if step.fate.startswith("undone"))
    return tuple(step for step, mark in zip(status.steps, marks, strict=False) if mark == "1")


def is_rollback_over(status: StatusView | StatusRecord) -> bool:
    """Whether every step that is to be undone, if any, has been undone or waits for an operator."""
    return not status.open_undos and not (isinstance(status, StatusView) and (status.stopped or status.omits_calls))


def with_unread_calls(status: StatusView) -> StatusView:
    """Return a status that is older than one of the agent's calls, with any rollback shown as unfinished.

    An agent that has lost its lease makes calls until it hears of that, so its rollback may have closed without them.
    """
    is_whole = status.phase in ROLLBACK_PHASES and not status.stopped
    if status.omits_calls or (status.known and not is_whole):
        return status
    status = replace(status, story=f"{_UNREAD_CALLS}{status.story}".rstrip(), omits_calls=True)
    return replace(status, phase=Phase.TURNED, open_undos=max(1, status.open_undos)) if is_whole else status


def build_rollback_report(asked: str, *ends: StatusView) -> Story:
    """Build one report of the rollbacks that reached the savepoint `asked`, from the status after each."""
    steps = {step.step_id: step for end in ends for step in end.steps}
    were_undone = {step for end in ends for step in _list_undone(end)}
    status = replace(ends[-1], steps=tuple(steps.values()))
    target = f"savepoint {status.savepoint!r}" if status.savepoint else "the start of the workflow"
    lines = [f"The workflow was rolled back to {target} and continues from there."]
    if status.savepoint != asked:
        lines.append(
            f"The rollback went further back than the requested savepoint {asked!r}: either that was taken while a "
            "call was running or had an unknown outcome, or another party requested a larger rollback."
        )
    lines.extend(f"- {_line(step)}" for step in status.steps)
    if not status.steps:
        lines.append("Nothing was left to undo.")
    if still_open := sum(1 for step in status.steps if step.is_open):
        lines.append(
            f"Not undone: {still_open}. An operator will decide; do not assume that these effects are present or gone."
        )
    return Story(
        "\n".join(lines),
        status.steps,
        status.savepoint,
        status.epoch,
        is_undone=not still_open and all(step.fate != ACCEPTED_LOSS for step in status.steps),
        undone=tuple(step for step in status.steps if step in were_undone),
    )


def _line(step: ToldStep) -> str:
    left = f"; it leaves behind: {step.residue}" if step.residue else ""
    return f"{step.tool_name}: {step.fate}{left}"
