"""The exceptions of a protected agent."""

# ruff: noqa: N818 - the names describe the condition
from __future__ import annotations

from typing import Any

from amends.producers import Story
from amends.producers.extension.model import NotDone
from amends.schemas.commands import Phase
from amends.tools.errors import AmendsError, CallEffect, Fault, NotApproved, WorkflowTurned


class RolledBack(WorkflowTurned):
    """The run failed, or had been rolled back before it was resumed.

    Attributes:
        report: What happened to each call.
        result: The framework's result, if the run got that far. It may claim effects that have been undone.
    """

    __module__ = "amends.integrations.core.errors"  # the ledger records exception types by this path
    what_to_do = ""

    def __init__(
        self, message: str, *, report: Story | None = None, result: Any = None, workflow_id: str = "", phase: str = ""
    ) -> None:
        super().__init__(message, workflow_id=workflow_id, phase=phase)
        self.report = report or Story(message)
        self.result = result


def build_bare_report(error: WorkflowTurned) -> Story:
    """Return the report of a rollback whose status could not be looked up."""
    return Story(error.message, complete=error.phase != Phase.TURNED)


class NotProtected(AmendsError):
    """A tool call did not, or would not, pass through amends."""

    __module__ = "amends.integrations.core.errors"
    whose_fault = Fault.DEVELOPER


class EarlierTaskOpen(AmendsError):
    """A task was not started, because an earlier task of its thread is in the way.

    That task has not been rolled back within `report_within`, or it can be kept open and is answering another message.
    A task that has started also stops with this error, at a call that the rollback of an open task would revert.
    """

    effect = CallEffect.NOT_CALLED
    retry_safe = True
    what_to_do = "Send the request again later. If this persists, check the compensators with `amends doctor`."


class ApprovalOverdue(NotApproved):
    """A sub-agent that cannot be paused has waited too long for an operator's decision, so the whole task fails.

    `rejected` is true, because the outcome is final.
    """

    what_to_do = (
        "Give the tool to the outer agent, which can pause, or let the call wait longer with "
        "AMENDS_PRODUCER__APPROVAL_WITHIN_MS."
    )


class RepeatedWorkflowId(AmendsError):
    """The `workflow_id` function gave a new task the id of one that has succeeded."""

    whose_fault = Fault.DEVELOPER
    what_to_do = 'To answer a repeated request from the record on purpose, pass on_existing="resume".'


class NotRun(NotDone):
    """Recorded for a call that was interrupted, declined or given invalid arguments. It is not a failure."""

    __module__ = "amends.integrations"  # the ledger records exception types by this path


class Refused(NotDone):
    """Recorded for a call that had no effect, as its framework's convention or its contract's `refusal_text` shows."""

    __module__ = "amends.integrations"


class ToolError(Exception):
    """Recorded for a call whose result reports an error."""

    __module__ = "amends.integrations"


class ErrorText(ToolError):
    """Recorded for a call whose text result reports an error, such as "Error: busy". Its outcome is unknown."""

    __module__ = "amends.integrations"


class Interrupted(Exception):
    """Recorded for a call whose tool paused the run. It is not a failure, but its outcome is unknown."""

    __module__ = "amends"  # this gives `schemas.facts.INTERRUPTED`
