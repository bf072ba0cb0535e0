"""The calls of a run that wait for an operator's approval, and the application's answers when it resumes the run.

If a tool's contract has `approval=`, amends records the request and pauses the run at once, as the framework's own
interrupt. What follows depends on the answer with which the application resumes the run:

- After "approve", the call runs once if the operator has approved it. If the operator has rejected it, the model is
  told why, and it is no failure. If there is no decision, or the request or its approval has expired, the run pauses
  again. An expired request is renewed.
- After "reject", the call does not run, whatever the operator decided. The model is told, and the request is withdrawn.
- With other arguments, the call needs a new approval, and the old request is withdrawn.

A request from a wrapper tool pauses the run at that tool's call. Once the operator has decided, a resume runs the tool
again, and its finished calls are answered from the record. If the run then ends without making an approved call, it
fails. A tool that asks for a confirmation in its own code uses up the approval when it does, so the operator is asked
twice.

A LangGraph sub-agent that uses its parent's checkpointer pauses the outermost run in the same way, and continues from
its checkpoint. If you decline, it is rolled back. Any other sub-agent cannot pause, because a resume would do its work
again. Its call waits in place, as described below. If no operator decides in time, the whole task is rolled back and
the run raises `ApprovalOverdue`. Give a tool whose approval takes long to the outer agent. A child with its own
`protect` pauses its parent after that wait instead, with a warning that a resume starts the child again.

Where a run cannot pause, as in CrewAI or a graph without a checkpointer, the call waits in place for 60 seconds. The
run then raises `ApprovalPending`, a `NotApproved`, and its workflow is paused. Every call does so if you set how long
it waits, with `approval_within` or `AMENDS_PRODUCER__APPROVAL_WITHIN_MS`.
"""

from __future__ import annotations

from collections.abc import Callable
from contextlib import suppress

from amends.common.wording import questions
from amends.integrations.agents.approvals.held_calls import ApprovalPending, HeldCalls
from amends.integrations.agents.approvals.requests import HeldCall
from amends.integrations.agents.base.adapter import Answer, ToolCall
from amends.integrations.agents.conversation.call_ids import digest
from amends.integrations.agents.conversation.call_names import omit_marked, omit_secrets
from amends.integrations.agents.state.context import RunContext
from amends.tools.errors import AmendsError


def needs_approval(run: RunContext, call: ToolCall) -> bool:
    """See `Run.needs_approval`."""
    calls = run.calls
    with suppress(AmendsError):  # the call reports a contract that does not fit
        if calls.handle is not None and calls.is_enforced:
            return calls.handle.config.approval_ms(run.toolbox.find(call).entry.contract) is not None
    return False


def is_edited(run: RunContext, held: HeldCalls, id: str, call: ToolCall) -> bool:
    """Return whether a call that waited for an operator is resumed with other arguments."""
    before = held.find_resumed(id, call.id) if run.is_resuming else None
    if before is None:
        return False
    return before.digest not in ("", _digest_call(run, call), _digest_call(run, call, omit_marked))


def _digest_call(run: RunContext, call: ToolCall, omit: Callable[..., object] = omit_secrets) -> str:
    with suppress(AmendsError):  # the call reports a contract that does not fit
        return digest([call.name, omit(call, run.toolbox.find(call))])
    return ""


def check_waiting(run: RunContext, held: HeldCalls, id: str, call: ToolCall) -> Answer | None:
    """Return the answer to a call that has been declined. Raise `ApprovalPending` if it has been postponed."""
    # A wrapper or a delegating tool would run again, only to reach a request that is pending.
    is_undecided = call.can_pause and held.is_undecided(id, call.id or "")
    would_run_in_vain = is_undecided and not run.waits_in_place and not needs_approval(run, call)
    if would_run_in_vain:
        held.postpone(id)
    if run.calls.stopped is not None or held.admit(id, call):
        return None
    return Answer(note=questions.DECLINED.format(tool=call.name), is_error=True)


def hold(run: RunContext, id: str, call: ToolCall, pending: ApprovalPending) -> None:
    """Note that a call waits, unless the request is that of another workflow."""
    if run.held is not None and pending.workflow_id == run.workflow.id:
        run.held.hold(id, HeldCall(call.id or "", call.is_confirmed, pending._held, _digest_call(run, call)), call)
