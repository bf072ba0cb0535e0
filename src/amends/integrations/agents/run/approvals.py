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

import asyncio
import logging
from collections.abc import Collection
from contextlib import suppress
from dataclasses import replace

from amends.integrations.agents.adapter import Answer, ToolCall
from amends.integrations.agents.approvals.held_calls import ApprovalPending, build_pending
from amends.integrations.agents.approvals.interrupts import parse_answer
from amends.integrations.agents.approvals.requests import ApprovalRequest, HeldCall
from amends.integrations.agents.conversation.call_ids import digest
from amends.integrations.agents.conversation.call_names import omit_secrets
from amends.integrations.agents.errors import ApprovalOverdue
from amends.integrations.agents.run.start import RunStart
from amends.tools.errors import AmendsError, NotApproved

logger = logging.getLogger(__name__)


class RunApprovals(RunStart):
    """The part of a `Run` that concerns a contract's `approval=`."""

    _is_checkpointed = False

    @property
    def approvals(self) -> tuple[ApprovalRequest, ...]:
        """The requests for an operator's approval that the run waits for. `wait_for_approvals` gives their states."""
        calls = () if self._has_ended and not self.paused else self.waiting_calls.values()
        return tuple(dict.fromkeys(request for call in calls for request in call.steps.values()))

    @property
    def waiting_calls(self) -> dict[str, HeldCall]:
        """The calls that wait for an operator, by tool-call id, including those from before a resume."""
        return {} if self._held is None else self._held.calls()

    @property
    def waits_in_place(self) -> bool:
        """Whether an undecided call stops this run even if the adapter could pause it."""
        return self._open().must_wait or self._is_in_tool

    def note_checkpoints(self) -> None:
        """Report, after the start, that resuming this run's parent continues this run from where it stopped.

        Only then does a child pause its parent for an operator. Any other child would do its work a second time.
        """
        outer, call = self._outer, self._outer_call
        if outer is None or call is None or not self._is_child or outer._would_restart:
            return
        if isinstance(outer._adapter, type(self._adapter)):
            self._is_checkpointed = True
            self._open().parent_pauses = not call.may_wait

    def needs_approval(self, call: ToolCall) -> bool:
        """Return whether the contract of a call's own tool asks for an operator's approval."""
        calls = self._open()
        if calls.handle is None or not calls.is_enforced:
            return False
        with suppress(AmendsError):  # the call reports a contract that does not fit
            return calls.handle.config.approval_ms(self._toolbox.find(call).entry.contract) is not None
        return False

    def decline(self, *ids: str) -> None:
        """Decline those of the calls with these tool-call ids that wait for an operator. Blocks.

        A call's request is withdrawn, even if it has been granted, and a sub-agent that made it is rolled back. If the
        call is made again, the model is told that it was declined.

        Raises:
            AmendsError: The run must stop. See `stopped`.
        """
        try:
            for id in ids:
                if self._held is not None:
                    self._held.decline(id)
        except AmendsError as error:
            self._open().stop(error)
            raise

    async def decline_async(self, *ids: str) -> None:
        """Async version of `decline`."""
        if not self.waiting_calls.keys().isdisjoint(ids):
            await asyncio.to_thread(self.decline, *ids)

    def find_left_out(self, kept: Collection[str] = ()) -> set[str]:
        """Return the ids of the waiting calls that the run goes on without, given those that it still has.

        A run that begins again instead of resuming leaves nothing out, because its model may yet repeat a call.
        """
        return self.waiting_calls.keys() - set(kept) if self._resuming else set()

    def take_answer(self, id: str, answer: object) -> None:
        """Apply the application's answer to a call's interrupt, before the framework makes the call again. Blocks.

        True, "yes" or "approve" leaves the call to the operator's decision, and False, "no" or "reject" declines it.
        After None or any other answer, the call pauses the run again.
        """
        if self._held is None or self._is_in_tool or id not in self.waiting_calls:
            return
        continues = parse_answer(answer)
        if continues is False:
            self.decline(id)
        elif continues is None:
            self._held.postpone(id)
            if answer is not None:
                logger.warning(
                    'workflow %r stays paused, because the answer to an approval is neither "approve" nor "reject"',
                    self.workflow_id,
                )

    def _digest_call(self, call: ToolCall) -> str:
        with suppress(AmendsError):  # the call reports a contract that does not fit
            return digest([call.name, omit_secrets(call, self._toolbox.find(call))])
        return ""

    def _is_edited(self, id: str, call: ToolCall) -> bool:
        """Return whether a call that waited for an operator is resumed with other arguments."""
        before = self._held.find_resumed(id, call.id) if self._held is not None and self._resuming else None
        return before is not None and before.digest not in ("", self._digest_call(call))

    def _withdraw_edited(self, id: str) -> None:
        """Withdraw the requests that a call made with its old arguments. Blocks."""
        assert self._held is not None
        try:
            self._held.decline(id, is_replaced=True)
        except AmendsError as error:
            self._open().stop(error)

    def _check_waiting(self, id: str, call: ToolCall) -> Answer | None:
        """Return the answer to a call that has been declined. Raise `ApprovalPending` if it has been postponed."""
        if self._held is not None and self._is_too_early(id, call):
            self._held.postpone(id)
        if self._held is None or self.stopped is not None or self._held.admit(id, call):
            return None
        return Answer(note=f"{call.name} was not run, because the user declined it.", is_error=True)

    def _is_too_early(self, id: str, call: ToolCall) -> bool:
        """Return whether a wrapper or a delegating tool would run again, only to reach a request that is pending."""
        if self._held is None or not call.can_pause or self.waits_in_place:
            return False
        return self._held.is_undecided(id, call.id or "") and not self.needs_approval(call)

    def _drop_unmade_calls(self) -> None:
        """Decline the calls that the run has gone on without. An unused approval fails the run. Blocks."""
        if self._held is None:
            return
        if unused := self._held.find_unused_grants({call._step_id for call in self._open().journal.calls()}):
            reason = f"an operator approved {' and '.join(each.tool for each in unused)}, but the call was never made"
            logger.warning("workflow %r: %s", self.workflow_id, reason)
            self._gave_up = self._gave_up or reason
        self.decline(*self.waiting_calls)

    async def _drop_unmade_calls_async(self) -> None:
        if self._held is not None and (self._held.has_earlier_requests or self.waiting_calls):
            await asyncio.to_thread(self._drop_unmade_calls)

    def _fail_if_overdue(self, cause: BaseException | None) -> BaseException | None:
        """Return `cause`, or the error that fails the whole task if a child that cannot pause still has a request."""
        if self._would_restart and self._held is not None and self._held.fresh and self._awaits_operator(cause):
            tools = " and ".join(dict.fromkeys(request.tool for request in self._held.fresh.values()))
            if not self.is_sub_agent:  # a child with its own `protect` pauses, as it has since 0.3.0
                logger.warning(
                    "workflow %r waits for the approval of %s. A resume starts its agent again, so calls without a "
                    "contract or with other arguments run a second time.",
                    self.workflow_id,
                    tools,
                )
                return cause
            return ApprovalOverdue(
                f"no operator approved {tools} in time, so that call was not made. The sub-agent of workflow "
                f"{self.workflow_id!r} cannot pause, because a resume would start it again.",
                rejected=True,
            )
        return cause

    def _limit_pausing(self, call: ToolCall) -> ToolCall:
        """Keep a child from pausing by itself, because the tool that runs it would take the pause for an answer."""
        return replace(call, can_pause=False) if call.can_pause and self._is_in_tool else call

    @property
    def _is_in_tool(self) -> bool:
        return self._is_child and self._outer_call is not None

    @property
    def _would_restart(self) -> bool:
        return self._is_in_tool and not self._is_checkpointed

    def _hold(self, id: str, call: ToolCall, pending: ApprovalPending) -> None:
        if self._held is not None and pending.workflow_id == self.workflow_id:
            self._held.hold(
                id, HeldCall(call.id or "", call.is_confirmed, pending._held, self._digest_call(call)), call
            )

    def _find_unreported_pause(self) -> ApprovalPending | None:
        """Return the error for a run that would end although a call waits, as when middleware swallows an interrupt."""
        if self._held is None or self._pause_reason is not None or not (held := self._held.fresh):
            return None
        return build_pending(self.workflow_id, held, has_waited=False)

    def _awaits_operator(self, cause: BaseException | None) -> bool:
        if cause is None:
            return self._held is not None and bool(self._held.fresh)
        return isinstance(cause, NotApproved) and not cause.rejected

    def _hold_in_parent(self) -> bool:
        """Let the parent wait for a child's requests too. Return False if there is no parent or no request."""
        outer, call = self._outer, self._outer_call
        if outer is None or outer._held is None or not self._is_child or self._held is None or not self._held.fresh:
            return False
        steps = {step._replace(child=self.workflow_id): request for step, request in self._held.fresh.items()}
        if call is None:  # the child is a node of its parent's graph
            outer._held.hold(self.workflow_id, HeldCall("", False, steps))
        else:
            call.hold(steps, has_waited=call.may_wait)
        return True
