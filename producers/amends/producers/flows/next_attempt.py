"""The flow that enters a job with `on_existing="retry"`, under the rule of `schemas.rules.jobs`. No I/O.

    WriteEvent(STARTED) -> AwaitProcessed -> (AwaitReport -> WriteEvent(STARTED) -> AwaitProcessed)...

A first attempt writes the same events as any other workflow. If the id is in use, the scope asks again until the
earlier run is undone, and then names that run in its STARTED. The repeats also keep an idle partition from extending
the lease of a dead agent. It does not wait for a reported outage, which may last for hours.

A live agent answers each refused STARTED with a heartbeat. A silent one may only be slow, so the newcomer does not fail
its run, and waits for the lease instead.
"""

from __future__ import annotations

from collections.abc import Generator
from typing import Any

from amends.producers.flows.intent import ScopeConfig
from amends.producers.model import error_messages
from amends.producers.model.effects import (
    Acknowledged,
    AwaitProcessed,
    AwaitReport,
    Effect,
    Instant,
    ReadClock,
    ReadHistory,
    ReadLastStatus,
    ReadStatus,
    StatusView,
    Write,
    WriteEvent,
)
from amends.producers.model.ledger import History
from amends.schemas._record import replace
from amends.schemas.commands import Phase, WorkflowEcho
from amends.schemas.facts import Party, StepEvent, WorkflowEvent
from amends.schemas.rules.jobs import AFTER_RUN, STALLED, UNDONE_IDS, Attempt, judge_attempt
from amends.schemas.rules.ownership import ANSWER_MS

LEASES_MAX = 3
"""How many leases an entry waits. By default, a dead agent is detected after one, and a call that it left after two."""

_WORTH_WAITING = (Attempt.RUNNING, Attempt.ROLLING_BACK)


def next_attempt_flow(config: ScopeConfig, started: WorkflowEvent, offset: int) -> Generator[Effect, Any, int]:
    """Continue after the scope's first STARTED, at `offset`. Return the offset of the one that begins its run.

    Raises:
        AlreadyRunning: The job's latest attempt stands in the way.
        LedgerUnavailable, LedgerUncertain: The job cannot begin yet.
    """
    began: Instant = yield ReadClock()
    until_ms = began.elapsed_ms + LEASES_MAX * config.lease_ms
    asked_offset = offset
    wait_ms = min(ANSWER_MS, config.lease_ms // 2)
    while True:
        status: StatusView | None = yield AwaitProcessed(offset, config.standing_within_ms)
        if status is None:
            raise error_messages.no_processor(config.workflow_id, config.standing_within_ms)
        if status.own or status.workflow_offset == offset:
            return offset

        attempt = judge_attempt(status)
        if attempt is Attempt.RUNNING and asked_offset < offset:
            history: History = yield ReadHistory(asked_offset, offset)
            if _has_agent_written(history, status.workflow_offset):
                raise error_messages.job_refused(config.workflow_id, attempt)
            if status.incidents_open:  # its agent is gone, but its policy or an approval prevents the rollback
                raise error_messages.job_refused(config.workflow_id, Attempt.NEEDS_OPERATOR)
        if attempt in _WORTH_WAITING:
            now: Instant = yield ReadClock()
            if now.elapsed_ms >= until_ms or STALLED in status.attributes:
                raise error_messages.job_not_undone(config.workflow_id, status, now.elapsed_ms - began.elapsed_ms)
            yield AwaitReport(offset, lambda seen: judge_attempt(seen) not in _WORTH_WAITING, wait_ms)
            wait_ms = config.lease_ms // 3

        latest: StatusView = yield ReadStatus()
        if latest.phase is Phase.SUCCEEDED and (yield from _is_provisional(latest, started)):
            raise error_messages.job_refused(config.workflow_id, Attempt.FINISHING)
        started = _build_next_start(config, started, latest)
        write: Write = yield WriteEvent(started)
        if not isinstance(write, Acknowledged):
            raise error_messages.not_started(config.workflow_id, write)
        asked_offset = offset
        offset = write.offset


def _build_next_start(config: ScopeConfig, refused: WorkflowEvent, status: StatusView) -> WorkflowEvent:
    """Return the STARTED that asks again or, if the earlier run is undone, follows it. Raise if neither would help."""
    attempt = judge_attempt(status)
    attributes = dict(refused.attributes)
    named_run = attributes.pop(AFTER_RUN, None)
    if attempt is Attempt.UNDONE:
        attributes[AFTER_RUN] = str(status.workflow_offset)
        if UNDONE_IDS in status.attributes:
            attributes[UNDONE_IDS] = status.attributes[UNDONE_IDS]
        was_ignored = attributes[AFTER_RUN] == named_run
        if config.is_beside_0_6 or was_ignored:
            raise error_messages.job_beside_older_release(config.workflow_id)
    elif attempt not in _WORTH_WAITING:
        raise error_messages.job_refused(config.workflow_id, attempt)
    return replace(refused, attributes=attributes)


def _is_provisional(success: StatusView, started: WorkflowEvent) -> Generator[Effect, Any, bool]:
    """Whether a child's success may yet be undone with an ancestor, other than the parent of the refused scope."""
    own_parent = (started.parent_workflow_id, started.parent_workflow_offset)
    id = success.parent_id
    run = success.parent_offset
    while id and (id, run) != own_parent:
        ancestor: WorkflowEcho | None = yield ReadLastStatus(id)
        if ancestor is None:  # it succeeded long ago
            return False
        if ancestor.phase is not Phase.SUCCEEDED or ancestor.workflow_offset != run:
            return True
        id = ancestor.parent_workflow_id
        run = ancestor.parent_workflow_offset
    return False


def _has_agent_written(history: History, run: int) -> bool:
    events = (event for _, event in history if isinstance(event, StepEvent | WorkflowEvent))
    return any(event.writer is Party.AGENT and event.workflow_offset == run for event in events)
