"""Names the current run of a job, for the idempotency keys that an application chooses itself."""

from __future__ import annotations

from amends.producers.execution.tool_runner import ScopeRunner
from amends.tools.calling.dispatch import current_runner
from amends.tools.errors import OutsideWorkflow
from amends.tools.runner import find_step, mode

WITHOUT_ROLLBACK = "0"


def current_run_id() -> str:
    """Return a short text that differs for each attempt of a job, and stays the same when a workflow is resumed.

    A service remembers an idempotency key after a rollback, and would answer the job's retry with the payment that has
    been refunded. Add this text to such a key: `f"order-{order}-{current_run_id()}"`. Where nothing is rolled back,
    as in observe and off mode or outside a workflow, it is always "0", so that the key still prevents a second payment.

    Raises:
        OutsideWorkflow: A compensator is running the code, and cannot know the id. Pass the key to the tool as an
            argument instead of making it there.
    """
    runner = current_runner("current_run_id()", of_workflow=True)
    if runner is None and find_step() is not None and mode() == "enforce":
        raise OutsideWorkflow("current_run_id() is not known in a compensator. Make the key an argument of the tool.")
    if not isinstance(runner, ScopeRunner) or runner.scope.opening.observe:
        return WITHOUT_ROLLBACK
    return runner.scope.run_id
