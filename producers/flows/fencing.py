"""The checks between writing a call's STARTED and running the tool. No I/O.

- Strict fence: STARTED asks the processor for a status record, and the call waits for one as of that offset or later.
  That status reflects everything that ended the epoch earlier in the ledger: failures, rollback requests and accepted
  timeouts.
- Other writers: if another process also runs the workflow, its events before this STARTED are read. If both make the
  same call, the one with the earlier STARTED proceeds.
- Final check: the latest status must show the same epoch and, in a job, the same owner. Less than half a lease may have
  passed since just before STARTED was sent. The status lags, so a call without a strict fence can slip through. If its
  epoch has ended, it is then marked for compensation and undone.
"""

from __future__ import annotations

from collections.abc import Generator
from typing import Any

from amends.producers.model import error_messages
from amends.producers.model.effects import (
    Admission,
    Admit,
    AdmitAgain,
    Admitted,
    AwaitProcessed,
    Effect,
    Instant,
    LoadHistory,
    NotMade,
    QueueEvent,
    ReadClock,
    ReadOthers,
    ReadStatus,
    StatusView,
)
from amends.producers.model.ledger import History
from amends.producers.model.outcome import not_executed
from amends.schemas.commands import Phase
from amends.schemas.contract import STRICT, Contract, Idempotency
from amends.schemas.contract import Effect as EffectClass
from amends.schemas.facts import StepEvent
from amends.tools.errors import LedgerUnavailable

OTHERS = "another process started the same call first"
UNREAD = "the ledger could not be read to check whether another process is making the same call"


def is_strict(contract: Contract, *, approved: bool) -> bool:
    """Return whether a call must wait for the processor. Irreversible and approved calls always do."""
    return contract.fence == STRICT or approved or contract.effect is EffectClass.IRREVERSIBLE


def may_collide(asked: Admit, wall_ms: int) -> bool:
    """Return whether it would do harm if another process made the same call. Often the service deduplicates the two."""
    terms = asked.contract.call
    if asked.repeatable:
        return False
    if asked.tool_call_id is not None or asked.contract.captures:  # our before-image may show the other's effect
        return True
    if terms.idempotency is Idempotency.KEY:
        age_ms = wall_ms - asked.status.started_at_ms  # no key is older; it counts double, because clocks differ
        return terms.key_reusable_ms is not None and 2 * age_ms >= terms.key_reusable_ms
    return terms.idempotency is Idempotency.NEITHER


def check_other_writers(
    started: StepEvent, asked: Admit, admitted: Admitted, offset: int, since: Instant, *, surely: bool = False
) -> Generator[Effect, Any, NotMade | None]:
    """Return what is known about the same call if another process started it first, or None if this one may proceed.

    The ledger is not read if no other process is known.

    Args:
        offset: The offset of this call's STARTED.
        since: A time before that STARTED was written.
        surely: Read the ledger regardless, because the processor has reported another process.
    """
    try:
        history = yield ReadOthers(offset, since.elapsed_ms, surely)
        if not history:
            return None
        found = yield from made_by_others(asked, admitted, offset, started.timestamp_ms, history)
    except LedgerUnavailable:
        yield QueueEvent(not_executed(started, UNREAD, started.timestamp_ms))
        raise
    if found is not None:
        now: Instant = yield ReadClock()
        yield QueueEvent(not_executed(started, OTHERS, now.wall_ms))
    return found


def made_by_others(
    asked: Admit, admitted: Admitted, offset: int, wall_ms: int, history: History
) -> Generator[Effect, Any, NotMade | None]:
    """Return what other processes' events before `offset` say about a call, or None if it should still be made."""
    if not history:
        return None
    yield LoadHistory(history)
    found: Admission = yield AdmitAgain(asked, admitted, offset, wall_ms)
    return None if isinstance(found, Admitted) else found


def await_processor(
    started: StepEvent, asked: Instant, lease_ms: int, offset: int, subject: str
) -> Generator[Effect, Any, StatusView]:
    """Wait until the processor has applied the STARTED at `offset`, and return the status as of then or later.

    Raises:
        LedgerUnavailable: No such status arrived within half a lease.
    """
    now: Instant = yield ReadClock()
    within_ms = max(0, lease_ms // 2 - (now.elapsed_ms - asked.elapsed_ms))
    status: StatusView | None = yield AwaitProcessed(offset, within_ms)
    if status is None:
        yield QueueEvent(not_executed(started, "no processor confirmed its STARTED event in time", now.wall_ms))
        raise error_messages.intent_not_processed(subject, lease_ms // 2)
    return status


def fenced(
    started: StepEvent, asked: Instant, lease_ms: int, workflow_id: str, subject: str, *, is_job: bool
) -> Generator[Effect, Any]:
    """Make the final check of the epoch, the owner and the lease, immediately before the tool runs.

    Raises:
        WorkflowTurned: The epoch has ended.
        Rejected: The workflow has reported success.
        AlreadyRunning: Another worker has taken the job over.
        LedgerUnavailable: Half a lease has passed.
    """
    status: StatusView | None = yield ReadStatus()
    now: Instant = yield ReadClock()
    took_ms = now.elapsed_ms - asked.elapsed_ms
    may_continue = status is None or (status.epoch == started.epoch and status.phase is Phase.RUNNING)
    if status is not None and not may_continue:
        yield QueueEvent(not_executed(started, f"the workflow is {status.phase}, epoch {status.epoch}", now.wall_ms))
        if status.epoch == started.epoch and status.phase not in error_messages.ROLLBACK_PHASES:
            raise error_messages.finished(workflow_id, status)
        raise error_messages.workflow_rolled_back(workflow_id, status, f"{started.tool_name} was not called.")
    if is_job and status is not None and status.is_foreign:
        yield QueueEvent(not_executed(started, "another worker has taken the job over", now.wall_ms))
        raise error_messages.has_live_owner(workflow_id, has_run=True)
    # The other half is for the request to arrive. A later one could land after a probe has found nothing.
    if took_ms * 2 >= lease_ms:
        yield QueueEvent(not_executed(started, f"{took_ms} ms of a lease of {lease_ms} ms had passed", now.wall_ms))
        raise error_messages.lease_half_elapsed(subject, took_ms, lease_ms)
