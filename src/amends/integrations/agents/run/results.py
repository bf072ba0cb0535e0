"""What an application reads from a run."""

from __future__ import annotations

from amends.integrations.agents.approvals.requests import ApprovalRequest, HeldCall
from amends.integrations.agents.base.ending import CallRecord
from amends.integrations.agents.conversation.notices import NoticeItem, list_items, write_notice
from amends.integrations.agents.state.context import RunContext
from amends.integrations.agents.state.states import State
from amends.producers import Outcome, Story


class RunResults:
    """The part of `Run` that says what has happened."""

    _context: RunContext

    @property
    def workflow_id(self) -> str:
        """The id of the run's workflow."""
        return self._context.workflow.id

    @property
    def task(self) -> str | None:
        """The task id for the framework to store. Read it after the start, which may choose another task."""
        run = self._context
        previous = run.decision.previous
        is_refused = run.notice.refusal is not None and not run.is_resuming  # it must not replace the thread's task
        return previous.task if previous and is_refused else run.task

    @property
    def note(self) -> str:
        """Where the outside world differs from the stored conversation, for the model. Empty if it does not.

        It names the calls of earlier tasks that were undone, and those in effect that the conversation does not show.
        It begins with "[Note from amends, not from the user]", and is given once, so store it with the conversation.
        """
        self._context.reports.has_read_note = True
        return self._context.note

    @property
    def outcome(self) -> Outcome | None:
        """The workflow's outcome, or None until the run has ended."""
        return self._context.workflow.outcome

    @property
    def report(self) -> Story | None:
        """What the rollback did, or None if there was none."""
        return self._context.report

    @property
    def notice(self) -> str:
        """What failed, was undone or was skipped, in sentences for the user, or "". Read it when the run has ended."""
        return write_notice(self.notice_items)

    @property
    def notice_items(self) -> tuple[NoticeItem, ...]:
        """The notice as data."""
        return list_items([self._context.notice])

    @property
    def interrupted(self) -> bool:
        """Whether the run has ended without its answer and has kept its finished calls, as `chat="keep"` does."""
        return self._context.is_interrupted and self.report is None

    @property
    def failed(self) -> tuple[CallRecord, ...]:
        """The failed calls that no later try has replaced, also those of sub-agents, whatever the model says."""
        return tuple(self._context.notice.failed)

    @property
    def not_repeated(self) -> tuple[str, ...]:
        """The tool of each call that was skipped, because it seemed to repeat one that had already succeeded."""
        return tuple(self._context.notice.not_repeated)

    @property
    def undone_before(self) -> tuple[Story, ...]:
        """The reports of what this run has found undone in its thread's earlier tasks, or has had undone."""
        return tuple(self._context.notice.undone_before.values())

    @property
    def discarded_pause(self) -> str | None:
        """The workflow id of the paused task that this run's message has ended, or None."""
        return self._context.notice.discarded_pause

    @property
    def paused(self) -> bool:
        """Whether the run ended in a pause, from which it can be resumed."""
        return self._context.is_paused

    @property
    def kept_open(self) -> bool:
        """Whether that pause comes from the `keep_open` option, so that the thread's next message continues it."""
        return self._context.state is State.KEPT_OPEN

    @property
    def approvals(self) -> tuple[ApprovalRequest, ...]:
        """The requests for an operator's approval that the run waits for. `wait_for_approvals` gives their states."""
        calls = () if self._context.has_ended and not self.paused else self.waiting_calls.values()
        return tuple(dict.fromkeys(request for call in calls for request in call.steps.values()))

    @property
    def waiting_calls(self) -> dict[str, HeldCall]:
        """The calls that wait for an operator, by tool-call id, including those from before a resume."""
        return {} if self._context.held is None else self._context.held.calls()
