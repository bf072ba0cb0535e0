"""The flows with which an agent decides how its workflow ends. No I/O.

resolve  AwaitStatus -> AwaitPendingWrites -> (WriteEvent(HEARTBEAT) -> AwaitReport -> ReadHistory -> LoadHistory)
         The processor probes the unknown calls, and the agent learns the result of every call.
fail     AwaitStatus -> AwaitPendingWrites -> WriteEvent(FAILED) -> AwaitReport
"""

from __future__ import annotations

from collections.abc import Generator
from typing import Any

from amends.producers.flows.intent import ScopeConfig, workflow_event
from amends.producers.flows.lifecycle import SUPERSEDED, EndFlow, Outcome, with_reply_time
from amends.producers.flows.savepoints import require_running
from amends.producers.model import error_messages
from amends.producers.model.call_results import CallResult
from amends.producers.model.effects import (
    Acknowledged,
    AwaitPendingWrites,
    AwaitReport,
    AwaitStatus,
    Effect,
    Instant,
    ListResults,
    ListUnknown,
    LoadHistory,
    QueueEvent,
    ReadClock,
    ReadHistory,
    ReadStatus,
    StatusView,
    Write,
    WriteEvent,
)
from amends.producers.model.rollback_report import Story, build_workflow_story, is_rollback_over
from amends.schemas._record import replace
from amends.schemas.attributes.calls import AT_ONCE, RESOLVE
from amends.schemas.commands import Phase
from amends.schemas.facts import Failure, Resolution, StepEvent, Timeout, WorkflowStatus
from amends.schemas.keys import is_attempt_of
from amends.schemas.rules.abandoned_calls import Finding, steps_in

ResolveFlow = Generator[Effect, Any, tuple[CallResult, ...]]
FailFlow = Generator[Effect, Any, Story]


def resolve_flow(config: ScopeConfig, within_ms: int, *, at_once: bool = False) -> ResolveFlow:
    """Have the unknown outcomes probed, wait up to `within_ms` for that, and return the result of every call.

    Args:
        at_once: Wait only for one probe before the visibility delay, which can show an effect but not its absence.

    Raises:
        LedgerUnavailable, LedgerUncertain: The request could not be written, or the answers could not be read.
        WorkflowTurned: The workflow is being rolled back.
    """
    status = yield from require_running(config, or_has_finished=True)
    unknown: dict[str, int] = yield ListUnknown(status)
    if not unknown or not within_ms or status.phase is not Phase.RUNNING:
        results: tuple[CallResult, ...] = yield ListResults(status)
        return results
    now: Instant = yield ReadClock()
    event = workflow_event(config, status, WorkflowStatus.HEARTBEAT, now.wall_ms, instance=config.instance)
    attributes = {RESOLVE: " ".join(unknown), **({AT_ONCE: "true"} if at_once else {})}
    write: Write = yield WriteEvent(replace(event, attributes=attributes))
    if not isinstance(write, Acknowledged):
        subject = f"request for the outcomes of workflow {config.workflow_id!r}"
        raise error_messages.not_written(subject, write, "HEARTBEAT", "The outcomes are still unknown.")

    def is_resolved(seen: StatusView) -> bool:
        return unknown.keys().isdisjoint(steps_in(seen.attributes, AT_ONCE if at_once else Finding.PENDING))

    yield AwaitReport(write.offset, is_resolved, within_ms)
    status = yield from require_running(config, or_has_finished=True)
    asked = tuple(unknown) if status.folded_to >= write.offset else ()  # older findings may concern older attempts
    found = (*steps_in(status.attributes, Finding.PRESENT), *steps_in(status.attributes, Finding.ABSENT))
    if not set(asked).isdisjoint(found):  # a repeat of such a call can now be answered, or made again
        history = yield ReadHistory(min(unknown.values()), status.folded_to)
        yield LoadHistory(tuple(entry for entry in history if _is_finding(entry[1], asked, config.instance)))
    probed: tuple[CallResult, ...] = yield ListResults(status, asked)
    return probed


def _is_finding(event: object, asked: tuple[str, ...], instance: str) -> bool:
    """Return whether an event can show what a call did. An earlier owner that was frozen reports its own outcome."""
    if isinstance(event, StepEvent):
        return event.step_id in asked and not is_attempt_of(event.attempt, instance)
    return isinstance(event, Resolution | Timeout)


def probe_flow(config: ScopeConfig, step_id: str, within_ms: int, *, at_once: bool) -> Generator[Effect, Any]:
    """Run `resolve_flow` for one step, whether or not the scope keeps a list of its calls."""
    flow = resolve_flow(config, within_ms, at_once=at_once)
    answer = None
    while not isinstance(effect := flow.send(answer), ListResults):
        answer = {step_id: effect.status.workflow_offset} if isinstance(effect, ListUnknown) else (yield effect)


def fail_and_wait_flow(config: ScopeConfig, error: Failure | None, reason: str, within_ms: int) -> FailFlow:
    """Report a failure, wait up to `within_ms` for the rollback, and return a report of how far it has got."""
    status: StatusView | None = yield AwaitStatus()
    if status is None:
        return Story("No processor confirmed the start of the workflow, so nothing was called.", is_undone=True)
    offset = status.folded_to
    if status.phase not in error_messages.ROLLBACK_PHASES or status.stopped:
        now: Instant = yield ReadClock()
        event = workflow_event(
            config, status, WorkflowStatus.FAILED, now.wall_ms, error, instance=config.instance, reason=reason
        )
        event = with_reply_time(event, within_ms)
        write: Write | None = (yield WriteEvent(event)) if (yield AwaitPendingWrites()) else None
        if not isinstance(write, Acknowledged):
            yield QueueEvent(event)
            return Story("The failure could not be recorded yet, so nothing has been undone so far.", complete=False)
        if status.superseded:
            return Story(f"Nothing was undone: {SUPERSEDED}.", complete=False)
        offset = write.offset
    yield AwaitReport(offset, is_rollback_over, within_ms)
    end: StatusView = yield ReadStatus()
    if end.folded_to < offset:
        return Story("The failure is recorded, but no processor has confirmed a rollback yet.", complete=False)
    return build_workflow_story(end)


def postponed_fail_flow() -> FailFlow:
    """Return the report of a failure that is recorded only at the end of the `with` block."""
    yield from ()
    return Story("Nothing is undone yet, because the job's transaction is still open.", complete=False)


def ending_as(outcome: Outcome, flow: Generator[Effect, Any, object]) -> EndFlow:
    """Run a flow at the end of a `with` block, and return `outcome` whatever it returns."""
    yield from flow
    return outcome
