"""Names the current run of a job, for the idempotency keys that an application chooses itself."""

from __future__ import annotations

from amends.producers.execution.tool_runner import ScopeRunner
from amends.tools.calling.dispatch import current_runner, is_testing, outside_workflow
from amends.tools.runner import mode

WITHOUT_ROLLBACK = "0"


def current_run_id() -> str:
    """Return a short text that differs for each attempt of a job, and stays the same when a workflow is resumed.

    A service remembers an idempotency key after a rollback, and would answer the job's retry with the payment that has
    been refunded. Add this text to such a key: `f"order-{order}-{current_run_id()}"`. Where nothing is rolled back,
    as in observe and off mode, it is always "0", so that the key still prevents a second payment.

    Raises:
        OutsideWorkflow: The code runs outside the workflow's block, in a thread without `bind`, or in a compensator.
    """
    runner = current_runner("current_run_id()", of_workflow=True)
    if runner is None and mode() == "enforce" and not is_testing():
        raise outside_workflow("current_run_id() was called outside a workflow, where there is no run to name.")
    if not isinstance(runner, ScopeRunner) or runner.scope.opening.observe:
        return WITHOUT_ROLLBACK
    return runner.scope.run_id
