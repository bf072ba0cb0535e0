"""The flow that requests an operator's approval for a call and waits for it. No I/O.

    Admit -> WriteEvent(REQUESTED) -> AwaitApproval -> ReadClock -> ... STARTED, with a strict fence

- The call has no lease while it waits, because its attempt begins with STARTED, after the grant. The agent's own lease
  is renewed by heartbeats, or is set by `wf.leave_open`.
- The wait has a timeout. Repeating the call later, in any process, finds the same request.
- Only the processor validates a grant, when it applies STARTED: the epoch and arguments must match, and the grant must
  be unexpired and unused. If the processor does not accept it, the status still lists the grant and the call is not
  made.
"""

from __future__ import annotations

from collections.abc import Generator
from typing import Any

from amends.producers.flows.fencing import made_by_others
from amends.producers.model import error_messages
from amends.producers.model.effects import (
    Acknowledged,
    Admit,
    Admitted,
    AwaitApproval,
    Effect,
    NotMade,
    ReadOthers,
    StatusView,
    Withdraw,
    Write,
    WriteEvent,
)
from amends.producers.model.ledger import History
from amends.schemas.commands import ApprovalReport, Phase
from amends.schemas.facts import UNKNOWN_OFFSET, StepEvent
from amends.schemas.rules.approvals import ApprovalState


def await_approval(
    requested: StepEvent, asked: Admit, admitted: Admitted, status: StatusView, within_ms: int, subject: str
) -> Generator[Effect, Any, NotMade | None]:
    """Request approval, unless that was already done, and wait for the decision.

    Returns None if the call may proceed. If another process has used the approval, returns what is known about its
    call. In that case, and on any error, this attempt is withdrawn.

    Args:
        requested: The REQUESTED event to write.
        within_ms: How long to wait for the decision.

    Raises:
        NotApproved: The operator rejected the call or has not decided yet.
        WorkflowTurned: The epoch has ended.
        LedgerUnavailable, LedgerUncertain: The request was not acknowledged.
    """
    try:
        made = yield from _await_approval(requested, asked, admitted, status, within_ms, subject)
    except GeneratorExit:
        raise
    except BaseException:
        yield Withdraw(admitted)
        raise
    if made is not None:
        yield Withdraw(admitted)
    return made


def find_approval(requested: StepEvent, status: StatusView) -> ApprovalReport | None:
    """Return the approval that applies to this call: a rejection of any equal call, or else its own step's."""
    assert requested.approval is not None
    asked = requested.approval.argument_digest
    same = [published for published in status.approvals if published.argument_digest == asked]
    rejected = next((published for published in same if published.state == ApprovalState.REJECTED), None)
    mine = (t for t in same if t.step_id == requested.step_id and t.epoch == requested.epoch)
    return rejected or next(mine, None)


def is_about(published: ApprovalReport, step_id: str) -> bool:
    """Return whether an approval for equal arguments applies to this step. A rejection applies to every step."""
    return published.step_id == step_id or published.state == ApprovalState.REJECTED


def _await_approval(
    requested: StepEvent, asked: Admit, admitted: Admitted, status: StatusView, within_ms: int, subject: str
) -> Generator[Effect, Any, NotMade | None]:
    assert requested.approval is not None
    published = find_approval(requested, status)
    asked_at = UNKNOWN_OFFSET
    if published is None or (
        published.state != ApprovalState.REJECTED and _needs_new_request(published, requested.timestamp_ms)
    ):
        write: Write = yield WriteEvent(requested)
        if not isinstance(write, Acknowledged):
            raise error_messages.not_written(subject, write, "REQUESTED", "The tool was not called.")
        published = None
        asked_at = write.offset
    if published is None or published.state == ApprovalState.REQUESTED:
        digest = requested.approval.argument_digest
        found: StatusView | None = yield AwaitApproval(requested.step_id, digest, requested.epoch, within_ms)
        if found is not None and (found.epoch != requested.epoch or found.phase is not Phase.RUNNING):
            if found.epoch == requested.epoch and found.phase not in error_messages.ROLLBACK_PHASES:
                raise error_messages.finished(requested.workflow_id, found)
            raise error_messages.workflow_rolled_back(
                requested.workflow_id, found, f"{requested.tool_name} was not called."
            )
        published = None if found is None else find_approval(requested, found)
    if published is None or published.state == ApprovalState.REQUESTED:
        raise error_messages.not_approved_yet(subject, admitted.step_id, within_ms)
    if published.state == ApprovalState.REJECTED:
        raise error_messages.not_approved(subject, admitted.step_id, published)
    if published.state != ApprovalState.USED:
        return None
    history: History = yield ReadOthers(asked_at, surely=True)
    made = yield from made_by_others(asked, admitted, asked_at, requested.timestamp_ms, history)
    if made is None:
        raise error_messages.approval_not_accepted(subject, admitted.step_id, _invalid_reason(published))
    return made


def _needs_new_request(published: ApprovalReport, wall_ms: int) -> bool:
    """Return whether a new request is needed, because the grant has expired or another process has used it.

    If the grant is still in use, the processor's reply says so, and the other process's call precedes the new request.
    """
    return published.state == ApprovalState.USED or published.until_ms <= wall_ms


def check_accepted(started: StepEvent, fenced: StatusView) -> str:
    """Return why the processor did not accept a call's approval, or "" if it did.

    `fenced` must be a status as of the call's STARTED. It does not list a grant as available once the call has used it.
    """
    left = _remaining_approval(started, fenced)
    return "" if left is None else _invalid_reason(left)


def is_taken(started: StepEvent, fenced: StatusView) -> bool:
    """Return whether another process has used the call's approval."""
    left = _remaining_approval(started, fenced)
    return left is not None and left.state == ApprovalState.USED


def _remaining_approval(started: StepEvent, fenced: StatusView) -> ApprovalReport | None:
    if started.approval is None:
        return None
    left = next((published for published in fenced.approvals if published.step_id == started.step_id), None)
    is_ours = left is not None and left.state == ApprovalState.USED and left.by == started.attempt
    return None if is_ours else left


def _invalid_reason(published: ApprovalReport) -> str:
    return f"its approval is no longer valid: {published.reason or published.state}"
