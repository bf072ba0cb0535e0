"""Looks up the outcome of any workflow by its id, without starting or resuming it."""

from __future__ import annotations

import asyncio

from amends.producers.execution.condition import SharedCondition
from amends.producers.execution.runtime import Runtime
from amends.producers.execution.session import check_id, recording_runtime
from amends.producers.model.ledger import ChecksOffsets, Ledger
from amends.producers.model.rollback_report import WorkflowReport, build_workflow_report, is_rollback_over
from amends.schemas.commands import StatusRecord
from amends.tools.definition.durations import Duration, duration_ms
from amends.tools.errors import wrong_ledger


def look_up(id: str, *, within: Duration | None = None, runtime: Runtime | None = None) -> WorkflowReport | None:
    """Return the state of the latest run of a workflow, from any process. The workflow is not affected.

    The result is None if no processor has reported on the workflow, and in `off` mode. It can also be None for a
    workflow that succeeded longer ago than the processor's `grace_ms` (one hour by default). A rolled-back workflow is
    found for 30 days, as long as it is among the last 10,000 of its partition.
    A lookup asks the processor, and scans one partition of the status topic if it does not answer or does not know the
    workflow.
    The report lacks any calls that the processor has not read yet.

    Args:
        id: The workflow's id.
        within: How long to wait for a rollback that is in progress. By default, the lookup does not wait.
        runtime: The settings and ledger to use. Defaults to `default_runtime()`.

    Raises:
        LedgerUnavailable: The status topic cannot be read, or the ledger is a copy with other offsets.
    """
    check_id(id)
    chosen = recording_runtime(runtime)
    if chosen is None:
        return None
    ledger = chosen.ledger
    status = ledger.last_status(id) if within is None else _after_rollback(ledger, id, duration_ms(within))
    if status is None and isinstance(ledger, ChecksOffsets) and (problem := ledger.find_offset_problem(id)):
        raise wrong_ledger(f"workflow {id!r}: its status may be missing, because {problem}.")
    return None if status is None else build_workflow_report(status)


async def look_up_async(
    id: str, *, within: Duration | None = None, runtime: Runtime | None = None
) -> WorkflowReport | None:
    """Async version of `look_up`."""
    return await asyncio.to_thread(look_up, id, within=within, runtime=runtime)


def _after_rollback(ledger: Ledger, id: str, within_ms: int) -> StatusRecord | None:
    """Return the latest status, once any rollback has finished or `within_ms` has passed."""
    seen: list[StatusRecord] = []
    changed = SharedCondition()

    def observe(status: StatusRecord) -> None:
        seen.append(status)
        changed.announce()

    def latest() -> StatusRecord:
        return max(reversed(seen), key=lambda status: status.folded_to)

    unfollow = ledger.follow(id, observe)
    try:
        stored = ledger.last_status(id)
        if stored is None:
            return None
        seen.append(stored)
        changed.wait(lambda: is_rollback_over(latest()) or None, within_ms)
        return latest()
    finally:
        unfollow()
