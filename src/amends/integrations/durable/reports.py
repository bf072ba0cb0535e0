"""The events with which a watcher renews or ends a workflow.

They name no scope, so they count as the owner's although every activity takes the workflow over. They name the run and
the epoch, so that several watchers can write the same one.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import replace

from amends.integrations.durable.history import joined_runs, read_flow
from amends.integrations.durable.model import Execution, State, call_group, is_own_call
from amends.producers import Runtime
from amends.producers.extension import clock, drive, recording_runtime
from amends.producers.extension.model import (
    Acknowledged,
    CallResults,
    Effect,
    History,
    ReadHistory,
    ScopeConfig,
    StatusView,
    Tracking,
    filter_by_run,
    not_written,
    workflow_event,
)
from amends.schemas.attributes.calls import ABANDONED
from amends.schemas.commands import Phase, StatusRecord
from amends.schemas.facts import WorkflowEvent, WorkflowStatus

REASON_MAX = 300


def build_failure(config: ScopeConfig, status: StatusView, reason: str, wall_ms: int) -> WorkflowEvent:
    """Return the event that fails a workflow."""
    return workflow_event(config, status, WorkflowStatus.FAILED, wall_ms, reason=reason[:REASON_MAX])


def find_results(history: History, status: StatusView, received: Mapping[str, bool]) -> CallResults:
    """Return which calls a completed workflow relies on. `received` says which activities' results it got."""
    results = CallResults(Tracking.IF_REPORTED)
    results.remember(filter_by_run(history, status.workflow_offset))
    for call in results.results(status):
        got = received.get(call_group(call.call_id)) if is_own_call(call.call_id) else None
        if got:
            results.keep(call.step_id)
        elif got is not None and call.took_effect is not False:
            results.abandon(call.step_id)
    return results


class Reporter:
    """Writes the events of one workflow run. Every method blocks, and raises an `AmendsError` if Kafka is down."""

    def __init__(self, runtime: Runtime, config: ScopeConfig, status: StatusView) -> None:
        self._runtime = runtime
        self._config = config
        self._status = status

    @classmethod
    def from_status(cls, runtime: Runtime, last: StatusRecord) -> Reporter:
        """Return the reporter for the run that a status record describes."""
        status = StatusView(last.workflow_offset, last.epoch, last.phase, turns=last.turns)
        return cls(runtime, ScopeConfig(last.workflow_id, last.agent_id), status)

    def renew(self, lease_ms: int | None) -> int:
        """Renew the lease, and return the heartbeat's offset."""
        return self._write(replace(self._build(WorkflowStatus.HEARTBEAT), lease_ms=lease_ms))

    def retain(self) -> None:
        """Restart the grace period of a closed run, so that the processor still refuses its activities.

        The processor does that for a STARTED that names the run. It reads the name only if the parent id is not None,
        and `detached` keeps the empty id from counting as a parent.
        """
        event = self._build(WorkflowStatus.STARTED)
        self._write(replace(event, parent_workflow_id="", detached=True))

    def end(self, execution: Execution) -> None:
        """Report the outcome of an execution that has ended."""
        if execution.state is State.FAILED:
            self._write(build_failure(self._config, self._status, execution.reason, clock.wall_ms()))
        elif execution.state is State.COMPLETED:
            claim = self._build(WorkflowStatus.SUCCEEDED)
            if self._runtime.settings.mode == "enforce":
                history = drive(read_flow(self._status.workflow_offset, self.renew(None)), self._read)
                results = find_results(history, self._status, execution.received)
                claim = replace(claim, handled=results.handled(self._status))
                if abandoned := results.abandoned(self._status):
                    claim = replace(claim, attributes={ABANDONED: " ".join(abandoned)})
            self._write(claim)

    def _build(self, status: WorkflowStatus) -> WorkflowEvent:
        return workflow_event(self._config, self._status, status, clock.wall_ms())

    def _read(self, effect: Effect) -> History:
        assert isinstance(effect, ReadHistory)
        return self._runtime.ledger.history(self._config.workflow_id, effect.from_offset, effect.to_offset)

    def _write(self, event: WorkflowEvent) -> int:
        write = self._runtime.ledger.write(event)
        if not isinstance(write, Acknowledged):
            subject = f"report on workflow {event.workflow_id!r}"
            raise not_written(subject, write, event.status.name, "The workflow stays open.")
        return write.offset


def end_workflow(workflow_id: str, execution: Execution, runtime: Runtime | None = None) -> None:
    """Report an outcome that the engine has made final, without waiting for a watcher to ask. Blocks.

    Nothing happens if the workflow has recorded nothing or has already ended.

    Raises:
        LedgerUnavailable, LedgerUncertain: The outcome may not have been recorded. A watcher will report it.
    """
    if (chosen := recording_runtime(runtime)) is None:
        return
    if (index := joined_runs(chosen).get(workflow_id)) is not None:  # any rollback makes the report void
        status = StatusView(index.workflow_offset, 0, Phase.RUNNING)
        Reporter(chosen, ScopeConfig(workflow_id, chosen.settings.agent_id), status).end(execution)
    elif (last := chosen.ledger.last_status(workflow_id)) is not None and last.phase is Phase.RUNNING:
        Reporter.from_status(chosen, last).end(execution)
