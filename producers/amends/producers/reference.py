"""Lets a tool make the job that it queues a child of the tool's workflow."""

from __future__ import annotations

from amends.producers.execution.drivers import drive
from amends.producers.execution.tool_runner import ScopeRunner
from amends.producers.flows.child_workflows import ParentReference
from amends.producers.gating import gated_reference_flow
from amends.schemas._record import replace
from amends.schemas.contract import Contract, Effect
from amends.schemas.facts import UNKNOWN_OFFSET
from amends.schemas.serialization.codec import decode_as
from amends.tools.calling.dispatch import current_runner, is_testing, outside_workflow
from amends.tools.runner import find_step, mode

_RESEND_LEASE_MS = 30_000


def current_reference() -> str:
    """Return the text that a job needs as its `parent=` to be undone with the tool call that queues it.

    Call this inside the tool, and send the text with the job. The job is then undone with the tool's workflow or turn,
    and also if this call alone is undone because it was cut off. In observe and off mode, the text is empty.

    Raises:
        OutsideWorkflow: The code runs outside the workflow's block, or in a thread without `bind`.
        WorkflowTurned: The workflow is being rolled back.
    """
    runner = current_runner("current_reference()", of_workflow=True)
    step = find_step()
    if isinstance(runner, ScopeRunner) and not runner.scope.opening.observe:
        scope = runner.scope
        reference = drive(gated_reference_flow(scope), scope.perform)
        if step is None or step.workflow_id != reference.workflow_id:
            return str(reference)
        started = scope.heartbeats.running_steps().get(step.attempt)
        has_no_undo = (
            started is not None and decode_as(Contract, started.contract).effect is Effect.NONE
        )  # so its intercepted writes stay
        return str(reference if has_no_undo else replace(reference, step_id=step.step_id))
    if runner is None and step is not None and step.workflow_offset != UNKNOWN_OFFSET:  # a compensator's re-send
        return str(ParentReference(step.workflow_id, step.workflow_offset, 0, _RESEND_LEASE_MS, step_id=step.step_id))
    if runner is None and mode() == "enforce" and not is_testing():
        raise outside_workflow("current_reference() was called outside a workflow, where a job can have no parent.")
    return ""
