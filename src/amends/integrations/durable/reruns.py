"""Keeps a workflow that an engine runs again from succeeding on effects that are undone, or are about to be."""

from __future__ import annotations

import time

from amends.integrations.durable.model import Execution, State
from amends.integrations.durable.reports import end_workflow
from amends.producers import Runtime
from amends.producers.extension.model import ROLLBACK_PHASES, is_rollback_over
from amends.schemas.commands import Phase, StatusRecord
from amends.tools.errors import still_waiting

ROLLBACK_WITHIN_S = 60
POLL_S = 0.5


def await_rollback(runtime: Runtime, failed_id: str) -> None:
    """Wait for the undos of a workflow that has failed in its engine, which could revert the calls of its rerun.

    Undos that wait for an operator are not waited for.

    Raises:
        LedgerUnavailable: The rollback is still in progress after `ROLLBACK_WITHIN_S`.
    """
    deadline = time.monotonic() + ROLLBACK_WITHIN_S
    status = runtime.ledger.last_status(failed_id)
    if status is not None and status.phase is Phase.RUNNING and not status.vacant_since_ms:
        end_workflow(failed_id, Execution(State.FAILED, "it failed, and the engine runs it again"), runtime)
    while status is not None and _is_in_progress(status):
        if time.monotonic() > deadline:
            raise still_waiting(f"workflow {failed_id!r}, an earlier run of this work, is still being rolled back.")
        time.sleep(POLL_S)
        status = runtime.ledger.last_status(failed_id)


def _is_in_progress(status: StatusRecord) -> bool:
    if status.phase in ROLLBACK_PHASES:
        return not is_rollback_over(status)
    return status.phase is Phase.RUNNING and not status.vacant_since_ms  # nothing is undone past a pivot
