"""The scope in which one attempt of an activity runs: how it joins its workflow and how it leaves."""

from __future__ import annotations

from collections.abc import Generator, Mapping
from typing import Any

from amends.integrations.durable.history import RunIndex, joined_runs
from amends.integrations.durable.model import Activity, call_id_prefix
from amends.integrations.durable.reports import build_failure
from amends.integrations.durable.runner import ActivityRunner, ObservingActivityRunner
from amends.integrations.propagation.sending import has_sent
from amends.producers import Runtime, workflow
from amends.producers.execution import clock
from amends.producers.execution.drivers import drive
from amends.producers.execution.scope import Scope
from amends.producers.execution.session import OBSERVING_WAITS_MS, Joining
from amends.producers.execution.tool_runner import BareRunner, CallExecution
from amends.producers.flows.gate import UNDECLARED_ACTIVITY
from amends.producers.flows.tool_call import observed_flow
from amends.producers.gating import Gate, find_gate
from amends.producers.model import error_messages
from amends.producers.model.effects import (
    AwaitPendingWrites,
    AwaitProcessed,
    Effect,
    QueueEvent,
    ReadHistory,
    StatusView,
)
from amends.producers.model.ledger import OLDEST, History
from amends.producers.model.outcome import Call
from amends.schemas.commands import Phase
from amends.schemas.contract import ALLOW, Contract
from amends.schemas.contract import Effect as EffectClass
from amends.schemas.rules.shared_work import SHARED
from amends.schemas.serialization.codec import encode
from amends.tools.contracts.catalog import ToolEntry
from amends.tools.errors import LedgerUnavailable, Rejected, WorkflowTurned

RECENT_MS = 60_000
"""The processor evicts no workflow that is younger than this, whatever its grace period."""

Flow = Generator[Effect, Any, None]


class Attempt:
    """One attempt of an activity. Call `look_back`, enter `open()`, and drive `join_flow` and later `leave_flow`.

    Args:
        is_undeclared: The activity may have effects that no recorded call precedes, so the gate must run before it.
    """

    def __init__(
        self, activity: Activity, entry: ToolEntry, runtime: Runtime, options: Mapping[str, Any], *, is_undeclared: bool
    ) -> None:
        self._is_undeclared = is_undeclared
        self.runner: ActivityRunner | ObservingActivityRunner | BareRunner = BareRunner()
        self._activity, self._entry, self._runtime = activity, entry, runtime
        self._options: dict[str, Any] = {**options, "runtime": runtime}
        self._is_enforced = runtime.settings.mode == "enforce"
        self._joined = joined_runs(runtime)
        self._parent = ""
        self._status: StatusView | None = None

    @property
    def scope(self) -> Scope:
        """The scope, once the workflow has been entered."""
        return self._workflow._session.scope

    def must_look_back(self) -> bool:
        """Return whether `look_back` has anything to do."""
        activity = self._activity
        is_new_here = self._is_enforced and self._joined.get(activity.workflow_id) is None
        return is_new_here and bool(activity.parents or self._may_be_evicted())

    def _may_be_evicted(self) -> bool:
        return clock.wall_ms() - self._activity.began_ms > RECENT_MS

    def look_back(self) -> None:
        """Check that the workflow has not ended and been evicted, and announce it to its parents if it is new. Blocks.

        Raises:
            WorkflowTurned: The workflow or one of its parents has been rolled back.
        """
        activity = self._activity
        if self._may_be_evicted() and self._recall(activity.workflow_id):
            return
        for parent_id in self._find_parents_to_enter():
            known = self._joined.get(parent_id) is not None or self._recall(parent_id)
            opened = self._build_workflow(parent_id, "" if known else self._parent, None)
            with opened:
                scope = opened._session.scope
                drive(self._require_first_run(scope, revived=False), scope.perform)
                try:
                    self._parent = str(drive(scope.build_reference_flow(), scope.perform))
                except Rejected:  # the parent has succeeded, so the child that outlives it stands alone
                    self._parent = ""

    def _find_parents_to_enter(self) -> tuple[str, ...]:
        """Return the parents, up to the innermost shared workflow that has begun. It can outlive its own parent."""
        activity = self._activity
        for at, id in reversed(list(enumerate((*activity.parents, activity.workflow_id)))):
            if id in activity.shared and (self._joined.get(id) is not None or self._recall(id)):
                return activity.parents[at:]
        return activity.parents

    def _recall(self, workflow_id: str) -> bool:
        """Remember the run that the status topic has for a workflow, and return whether there is one."""
        last = self._runtime.ledger.last_status(workflow_id)
        if last is None or last.phase is Phase.NONE:
            return False
        if last.phase in error_messages.TURNED_PHASES:
            status = StatusView(last.workflow_offset, last.epoch, last.phase, last.story)
            raise error_messages.workflow_rolled_back(workflow_id, status, "the activity was not run.")
        self._joined.add(workflow_id, last.workflow_offset)
        return True

    def open(self) -> workflow:
        """Return the workflow to enter. Leaving it reports nothing."""
        self._workflow = self._build_workflow(self._activity.workflow_id, self._parent, self._options["gate"])
        return self._workflow

    def _build_workflow(self, workflow_id: str, parent: str, gate: Gate | None) -> workflow:
        options = {**self._options, "parent": parent, "gate": gate}
        opened = workflow(workflow_id, on_existing="resume", undo_abandoned=True, **options)
        # A gate reads from the history whether the workflow has already had an effect.
        is_shared = workflow_id in self._activity.shared and not self._runtime.is_upgrading
        attributes = ((SHARED, "true"),) if is_shared else ()
        opened._session.joining = Joining(call_id_prefix(self._activity.id), gate is None, attributes)
        return opened

    def join_flow(self) -> Flow:
        """Choose the runner, and load the activity's earlier attempts."""
        scope, activity = self.scope, self._activity
        if not self._is_enforced:  # without a status, the events could not name their run
            offset = scope.started_offset
            self._status = None if offset is None else (yield AwaitProcessed(offset, OBSERVING_WAITS_MS))
            if self._status is not None:
                self._joined.add(activity.workflow_id, self._status.workflow_offset)
                self.runner = ObservingActivityRunner(scope)
            return
        self._status = scope.standing
        index = yield from self._require_first_run(scope, revived=activity.revived and self._may_be_evicted())
        self.runner = runner = ActivityRunner(scope, activity, self._entry, index)
        if clock.wall_ms() >= activity.first_until_ms:
            yield from runner.load_flow(activity.id)
        if self._is_undeclared and (gate := find_gate(scope)) is not None:
            yield from gate.await_preliminary_pass()

    def _require_first_run(self, scope: Scope, *, revived: bool) -> Generator[Effect, Any, RunIndex]:
        """Fail a run that began only because the processor had evicted an earlier run of the same workflow."""
        workflow_id, status = scope.terms.workflow_id, scope.standing
        assert status is not None
        first_offset = status.workflow_offset
        if revived and self._joined.get(workflow_id) is None and first_offset > 0:
            earlier: History = yield ReadHistory(OLDEST, first_offset - 1)
            first_offset = earlier[0][0] if earlier else first_offset
        index = self._joined.add(workflow_id, first_offset)
        if index.workflow_offset != status.workflow_offset:
            yield QueueEvent(build_failure(scope.terms, status, "it had already ended", clock.wall_ms()))
            raise WorkflowTurned(
                f"workflow {workflow_id!r} has already ended and may have been rolled back; the activity was not run.",
                workflow_id=workflow_id,
            )
        return index

    def record_unclassified(self) -> None:
        """Record that the activity has run, unless its calls are recorded. Never waits, even during a rollback."""
        if isinstance(self.runner, BareRunner) or self.runner.has_calls or self._status is None:
            return
        if has_sent(self.scope):  # the child workflows of its requests and tasks record them
            return
        contract = Contract(self._entry.tool.name, EffectClass.UNCLASSIFIED, duplicates=ALLOW)
        call = Call(contract, encode(contract), {}, self._activity.id + UNDECLARED_ACTIVITY, None)
        status = StatusView(self._status.workflow_offset, self._status.epoch, Phase.RUNNING)
        CallExecution(self.scope, call, None).run(observed_flow(call, self.scope.terms, status), lambda _: None)

    def leave_flow(self) -> Flow:
        """Wait until the ledger has every outcome. The engine must not get a result that the ledger knows nothing of.

        Raises:
            LedgerUnavailable: Some events could not be written in time.
        """
        if self._is_enforced:
            self.scope.handle_errors()  # the attempt has returned, so it has caught them
        if self._is_enforced and not (yield AwaitPendingWrites()):
            error = LedgerUnavailable(
                f"{self._activity.name} in workflow {self._activity.workflow_id!r} has run, but its outcome could not "
                f"be written to the ledger within {self.scope.terms.owed_within_ms} ms."
            )
            error.what_to_do = "Retry the activity when Kafka is reachable; its recorded calls are not made twice."
            raise error
