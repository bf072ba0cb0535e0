"""Reads the status of DBOS workflows, and keeps those that were rolled back from continuing.

DBOS can resume or rewind a failed workflow long after the processor has evicted it. The watcher therefore notes the
rollback in the workflow's DBOS attributes before it starts one, and as soon as it sees one that a parent or an operator
has started.
"""

from __future__ import annotations

import contextvars
import re
from collections.abc import Callable
from dataclasses import dataclass

import sqlalchemy
from dbos import DBOS, DBOSClient, WorkflowStatus
from dbos._dbos import _get_dbos_instance
from dbos._schemas.system_database import SystemSchema

from amends.integrations.durable import Activities, Callers, Execution, State
from amends.integrations.durable.history import joined_runs
from amends.integrations.durable.reruns import await_rollback
from amends.integrations.durable.shared_work import build_undone_error, join
from amends.schemas.rules.shared_work import OUTSIDE
from amends.tools.errors import WorkflowTurned

_SKEW_MS = 1_000  # between the clocks of the application and the database
# Its value is the workflow's id, because a fork inherits the attributes.
ROLLED_BACK = "amends_rolled_back"
_FAILURES = {
    "ERROR": "failed",
    "CANCELLED": "was cancelled or timed out",
    "MAX_RECOVERY_ATTEMPTS_EXCEEDED": "exceeded its recovery attempts",
}


@dataclass(frozen=True)
class Workflows:
    """The workflows in one system database. Every method blocks on that database."""

    prefix: str
    database: type[DBOS] | DBOSClient
    activities: Activities

    def find_execution(self, workflow_id: str) -> Execution | None:
        """Return the state of the DBOS workflow behind an amends workflow, or None if DBOS does not know it."""
        dbos_id = workflow_id.removeprefix(self.prefix)
        status = self._find(dbos_id)
        if status and status.status in _FAILURES and not _is_rolled_back(status) and self.activities.is_enforced:
            self.note_rollback(workflow_id)
            status = self._find(dbos_id)  # a resume after this read is certain to see the note
        if status is None:
            return None
        if status.status == "SUCCESS":
            steps = self.database.list_workflow_steps(dbos_id)
            received = {str(step["function_id"]): step["error"] is None for step in steps}
            return Execution(State.COMPLETED, received=received)
        if status.status in _FAILURES:
            return Execution(State.FAILED, f"the DBOS workflow {_FAILURES[status.status]}")
        return Execution(State.RUNNING)

    def note_rollback(self, workflow_id: str) -> None:
        """Note in DBOS that an amends workflow is rolled back."""
        dbos_id = workflow_id.removeprefix(self.prefix)
        if self.activities.is_enforced and (status := self._find(dbos_id)) and not _is_rolled_back(status):
            attributes = {**(status.attributes or {}), ROLLED_BACK: dbos_id}
            _outside_workflow(self.database.update_workflow_attributes, dbos_id, attributes)

    def find_callers(self, workflow_id: str) -> Callers:
        """Return the workflows that have started a workflow, tried to, or received its result."""
        dbos_id = workflow_id.removeprefix(self.prefix)
        if (status := self._find(dbos_id)) is None:
            return Callers(unlisted="DBOS no longer knows the workflow, so its callers cannot be listed")
        parent = self.prefix + status.parent_workflow_id if status.parent_workflow_id else ""
        return Callers(parent, tuple(self.prefix + id for id in self._list_callers(dbos_id)))

    def _list_callers(self, dbos_id: str) -> list[str]:
        """Search the steps of all workflows, for which DBOS has neither a public method nor an index."""
        owner = self.database if isinstance(self.database, DBOSClient) else _get_dbos_instance()
        steps = SystemSchema.operation_outputs.c
        query = sqlalchemy.select(steps.workflow_uuid).where(steps.child_workflow_id == dbos_id).distinct()
        with owner._sys_db.engine.connect() as connection:
            return list(connection.execute(query).scalars())

    def join(self, dbos_id: str, caller_id: str | None) -> None:
        """Record that a workflow, or code outside any, relies on the result of a workflow.

        Raises:
            WorkflowTurned: The effects behind that result have been undone.
        """
        runtime = self.activities.enforcing_runtime
        if runtime is None or (caller_id and _is_default_id(dbos_id, caller_id)):
            return
        if (status := self._find(dbos_id)) is None or status.status in _FAILURES:
            return
        if _is_rolled_back(status):
            raise build_undone_error(self.prefix + dbos_id, "has been rolled back")
        if status.parent_workflow_id not in (None, caller_id):
            join(runtime, self.prefix + dbos_id, self.prefix + caller_id if caller_id else OUTSIDE)

    def join_unawaited(self, dbos_id: str) -> None:
        """Join the workflows that a workflow has started without waiting for them, since they may have existed."""
        if self.activities.is_enforced:
            steps = _outside_workflow(self.database.list_workflow_steps, dbos_id, load_output=False)
            awaited = {step["child_workflow_id"] for step in steps if step["function_name"] == "DBOS.getResult"}
            for child_id in {step["child_workflow_id"] for step in steps} - awaited:
                if child_id:
                    self.join(child_id, dbos_id)

    def await_originals(self, lineage: list[WorkflowStatus]) -> None:
        """Before a workflow's first step, wait for the rollback of a failed one that it or a parent is a fork of."""
        runtime = self.activities.enforcing_runtime
        if runtime is None or not lineage or joined_runs(runtime).get(self.prefix + lineage[-1].workflow_id):
            return
        for original_id in (self.prefix + each.forked_from for each in lineage if each.forked_from):
            if (execution := _outside_workflow(self.find_execution, original_id)) and execution.state is State.FAILED:
                await_rollback(runtime, original_id)

    def admit(self, dbos_id: str) -> list[WorkflowStatus]:
        """Return a workflow and the parents whose failure would undo it, outermost first. Only enforce mode reads them.

        Raises:
            WorkflowTurned: The workflow would continue on effects that have been undone, or may be.
        """
        lineage = self._find_lineage(dbos_id) if self.activities.is_enforced else []
        for status in lineage:
            if _is_rolled_back(status):
                problem = "was rolled back, so it cannot continue"
            elif status.forked_from and self._has_doubtful_steps(status, status.forked_from):
                problem = f"was forked with steps of {status.forked_from!r}, which has not succeeded. Fork from step 1"
            else:
                continue
            message = f"DBOS workflow {status.workflow_id!r} {problem}."
            raise WorkflowTurned(message, workflow_id=self.prefix + status.workflow_id)
        return lineage

    def _find_lineage(self, dbos_id: str) -> list[WorkflowStatus]:
        lineage: list[WorkflowStatus] = []
        next_id: str | None = dbos_id
        while next_id and all(next_id != each.workflow_id for each in lineage) and (status := self._find(next_id)):
            lineage.insert(0, status)
            next_id = self._choose_parent(status)
        while len(lineage) > 1 and lineage[0].status == "SUCCESS":
            del lineage[0]
        return lineage

    def _choose_parent(self, status: WorkflowStatus) -> str | None:
        """Return a workflow's parent or, if that is rolled back, another caller that still needs the workflow."""
        first = status.parent_workflow_id
        if first and is_shared(status) and self._has_failed(first):
            return next((id for id in self._list_callers(status.workflow_id) if not self._has_failed(id)), first)
        return first

    def _has_failed(self, dbos_id: str) -> bool:
        status = self._find(dbos_id)
        return status is not None and (status.status in _FAILURES or _is_rolled_back(status))

    def _has_doubtful_steps(self, fork: WorkflowStatus, original_id: str) -> bool:
        """Return whether a fork has copied steps whose effects are not certain to remain."""
        original = self._find_lineage(original_id)
        if original and all(each.status == "SUCCESS" and not _is_rolled_back(each) for each in original):
            return False
        # A copied step keeps its times. Neither test is enough: the original may be deleted, or only a moment old.
        completed_ms = self._first_completion_ms(fork.workflow_id)
        if completed_ms is None:
            return False
        is_older = completed_ms < (fork.created_at or 0) - _SKEW_MS
        return is_older or completed_ms == self._first_completion_ms(original_id)

    def _first_completion_ms(self, dbos_id: str) -> int | None:
        steps = _outside_workflow(self.database.list_workflow_steps, dbos_id, load_output=False, limit=1)
        return steps[0]["completed_at_epoch_ms"] if steps else None

    def _find(self, dbos_id: str) -> WorkflowStatus | None:
        found = _outside_workflow(
            self.database.list_workflows, workflow_ids=[dbos_id], load_input=False, load_output=False
        )
        return found[0] if found else None


def _outside_workflow[**P, T](query: Callable[P, T], *args: P.args, **kwargs: P.kwargs) -> T:
    """Run a query that DBOS would otherwise record as a step of the current workflow."""
    return contextvars.Context().run(query, *args, **kwargs)


def is_shared(status: WorkflowStatus) -> bool:
    """Return whether a workflow is a child that another caller gets by choosing the same id or deduplication id."""
    parent_id = status.parent_workflow_id
    return bool(parent_id and (status.deduplication_id or not _is_default_id(status.workflow_id, parent_id)))


def _is_default_id(child_id: str, parent_id: str) -> bool:
    return re.fullmatch(re.escape(parent_id) + r"-\d+", child_id) is not None


def _is_rolled_back(status: WorkflowStatus) -> bool:
    return (status.attributes or {}).get(ROLLED_BACK) == status.workflow_id
