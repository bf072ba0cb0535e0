"""Lets a tool make the job that it queues a child of the tool's workflow."""

from __future__ import annotations

from amends.producers.execution.scope import Scope
from amends.producers.execution.tool_runner import ScopeRunner
from amends.producers.flows.child_workflows import ParentReference, build_reference
from amends.producers.gating import gated_reference_flow
from amends.schemas._record import replace
from amends.schemas.contract import Effect
from amends.schemas.facts import UNKNOWN_OFFSET
from amends.tools.calling.dispatch import current_runner, is_testing, outside_workflow
from amends.tools.runner import RunningStep, find_step, mode

_RESEND_LEASE_MS = 30_000


def current_reference() -> str:
    """Return the text that a job needs as its `parent=` to be undone with the tool call that queues it.

    Call this inside the tool, and send the text with the job. The job is then undone with the tool's workflow or turn,
    and also if this call alone is undone because it was cut off. In observe and off mode, the text is empty.

    Raises:
        OutsideWorkflow: The code runs outside the workflow's block, or in a thread without `bind`.
        AmendsError: As for `workflow.reference`, but never inside a tool that declares an effect.
    """
    runner = current_runner("current_reference()", of_workflow=True)
    step = find_step()
    if isinstance(runner, ScopeRunner) and not runner.scope.opening.observe:
        return str(_refer_to(runner.scope, step))
    if runner is None and step is not None and step.workflow_offset != UNKNOWN_OFFSET:  # a compensator's re-send
        parent = ParentReference(step.workflow_id, step.workflow_offset, 0, _RESEND_LEASE_MS, step_id=step.step_id)
        return str(replace(parent, undo_for_ms=step._undo_for_ms, tenant=step._tenant))
    if runner is None and mode() == "enforce" and not is_testing():
        raise outside_workflow("current_reference() was called outside a workflow, where a job can have no parent.")
    return ""


def _refer_to(scope: Scope, step: RunningStep | None) -> ParentReference:
    """Inside a call with effects, this neither waits nor raises, because the tool may already have made its change."""
    status = scope.latest_status
    if status is None or step is None or not _has_effects(scope, step):
        return scope.run(gated_reference_flow(scope))
    scope.events.note_reference()
    reference = build_reference(scope.config, status, (), scope.events.deletion or scope.events.deletion_before)
    return replace(reference, step_id=step.step_id)


def _has_effects(scope: Scope, step: RunningStep) -> bool:
    """Return whether a step of this scope can be undone alone. The intercepted writes of any other tool would stay."""
    if step.workflow_id != scope.config.workflow_id:
        return False
    started = scope.heartbeats.running_steps().get(step.attempt)  # None after its timeout
    return started is None or started.side_effect_classification is not Effect.NONE
