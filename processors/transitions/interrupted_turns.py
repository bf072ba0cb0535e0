"""End a chat's turn without undoing its finished calls (`schemas.rules.interrupted_turns`)."""

from __future__ import annotations

from amends.processors.aggregate import cut_off_calls
from amends.processors.aggregate.workflow import Workflow
from amends.processors.model.state.base import NOWHERE
from amends.processors.model.state.step import ABSENT, NO_EFFECT, Step
from amends.processors.model.step_queries import call_status
from amends.schemas.attributes.calls import ABANDONED, REPLAYED
from amends.schemas.facts import WorkflowEvent, WorkflowStatus
from amends.schemas.rules.interrupted_turns import SETTLED


def mark(workflow: Workflow, interruption: str) -> None:
    """Note that a turn was interrupted, or has been continued. One without effects needs nobody's attention."""
    has_effects = any(step.effect is not NO_EFFECT and call_status(step) is not ABSENT for step in workflow.steps)
    is_open = has_effects and SETTLED not in (interruption, workflow.header.chat.interruption)
    workflow.update_chat(interruption=interruption if is_open else SETTLED)


def build_success(workflow: Workflow) -> WorkflowEvent:
    """Return the report of a turn whose agent is gone.

    It names no reply time, because what a probe finds after that would count as late, and would stay.
    """
    unanswered = [step for step in workflow.steps if _is_unanswered(workflow, step)]
    return WorkflowEvent(
        workflow.header.workflow_id,
        workflow.header.epoch,
        WorkflowStatus.SUCCEEDED,
        handled=tuple(step.step_id for step in unanswered if step.handling.optional),
        attributes={
            ABANDONED: " ".join(step.step_id for step in unanswered if not step.handling.optional),
            REPLAYED: "",
        },
    )


def _is_unanswered(workflow: Workflow, step: Step) -> bool:
    """Whether a call has no result. One that a probe has found absent would otherwise contradict the success."""
    if step.chat.is_cut_off and step.present:  # its probe cannot show that the whole tool has run
        return not cut_off_calls.has_returned(step)
    was_found_absent = any(attempt.absent for attempt in step.attempts)
    return step.outcome_offset == NOWHERE and (step.number in workflow.unsure or was_found_absent)
