"""The decisions and messages of a workflow's pre-flight gate. No I/O."""

from __future__ import annotations

from collections.abc import Mapping

from amends.producers.model.ledger import History, filter_by_run
from amends.schemas.contract import Effect
from amends.schemas.facts import StepEvent, StepStatus, WorkflowEvent, WorkflowStatus
from amends.tools.errors import GateRejected

UNDECLARED_ACTIVITY = "#ran"
"""The end of the call id with which a durable engine's activity is recorded after it has run without a contract."""


def has_undeclared_activity(history: History, workflow_offset: int) -> bool:
    """Return whether a workflow has run an activity that had no contract and recorded no call."""
    return any(_is_undeclared_activity(event) for _, event in filter_by_run(history, workflow_offset))


def _is_undeclared_activity(event: object) -> bool:
    return (
        isinstance(event, StepEvent)
        and event.side_effect_classification == Effect.UNCLASSIFIED
        and (event.call_id or "").endswith(UNDECLARED_ACTIVITY)
    )


def has_effects(history: History, workflow_offset: int) -> bool:
    """Return whether a resumed workflow may have changed something, so that it is too late to reject it.

    An undeclared activity does not count, because it ran without the whole gate.
    """
    if not history or history[0][0] > workflow_offset:  # its first events have expired
        return True
    attempts: set[str] = set()
    for _, event in filter_by_run(history, workflow_offset):
        if isinstance(event, WorkflowEvent) and event.status is WorkflowStatus.CHILD_STARTED:
            return True
        if not isinstance(event, StepEvent) or _is_undeclared_activity(event):
            continue
        if event.status is StepStatus.STARTED and event.side_effect_classification != Effect.NONE:
            attempts.add(event.attempt)
        elif event.status in (StepStatus.FAILED, StepStatus.NOT_EXECUTED):
            attempts.discard(event.attempt)
    return bool(attempts)


def describe_failures(failures: Mapping[str, str]) -> str:
    """Return one line about the failed checks. It begins with all their names, because operators see only its start."""
    if len(failures) == 1:
        return "".join(f"the pre-flight check {name} failed: {reason}" for name, reason in failures.items())
    reasons = " ".join(f"[{name}] {reason.rstrip('.')}." for name, reason in failures.items())
    return f"the pre-flight checks {', '.join(failures)} failed: {reasons}"


def rejection_error(workflow_id: str, failures: Mapping[str, str]) -> GateRejected:
    """Return the error for the calls and the end of a rejected workflow."""
    message = f"workflow {workflow_id!r} was rejected, because {describe_failures(failures).rstrip('.')}."
    return GateRejected(message, workflow_id=workflow_id, failures=failures)
