"""The end of a run: whether its task succeeds, fails or stays open, and what the caller receives.

An exception rolls the workflow back, and then propagates with the report as a note. `RolledBack` has the `workflow_id`,
the rollback's `report` and the framework's `result`. After any run, `agent.last_run` has its `workflow_id`, `outcome`,
`report` and whether it is `paused`. If runs overlap, use `on_end=`, which is called with each of them.

An interrupt or a pending approval pauses the workflow. Operators see the pause in `amends workflows list`, and amends
logs a warning if it outlasts an undo window.

A tool that pauses the run from its own code may have acted before it did. On a rollback, that call is probed or left to
an operator, unless its contract has `interrupts_before_acting=True`. If the run succeeds, no incident opens. The
framework runs the tool again from its start, so an effect before the interrupt then stays twice, unless the tool has an
idempotency key.

If the framework rejects a resume before anything has run, for example because an answer is missing, its exception
propagates and the task stays paused.

An expired pause is rolled back. Resuming it then raises `RolledBack`, because the checkpoint still describes bookings
that are gone. The same applies to any other run that was rolled back.
"""

from __future__ import annotations

import asyncio
import hashlib
import logging
from collections import Counter

from amends.integrations.agents.adapter import Verdict
from amends.integrations.agents.conversation.notes import save_notes
from amends.integrations.agents.conversation.turns import ask_rule, may_keep_after
from amends.integrations.agents.ending import Ending, find_missing, find_unrecovered, why_failed
from amends.integrations.agents.errors import NotProtected, RolledBack, build_bare_report
from amends.integrations.agents.identity import task_workflow_id
from amends.integrations.agents.run.approvals import RunApprovals
from amends.integrations.agents.run.start import REPEATED_ID
from amends.integrations.agents.subagents.credits import find_credits
from amends.integrations.agents.subagents.reporting import report_changes
from amends.producers import Story, Succeeded
from amends.producers.extension import why_cannot_pause
from amends.producers.extension.model import TURNED_PHASES
from amends.schemas.commands import Phase
from amends.schemas.contract import Effect
from amends.schemas.keys import CREDIT_PREFIX
from amends.tools.definition.durations import DefaultDuration, duration_ms
from amends.tools.errors import AlreadyRunning, WorkflowTurned

logger = logging.getLogger(__name__)

# The sub-agent's calls would be undone when its pause expires, long after the run has been reported as a success.
_PAUSED_SUB_AGENT = "the run ended while a sub-agent was still paused"
# Less than the 15 minutes for which `Ledger.recent_statuses` finds a task.
_UNSAVED_PAUSE = "10m"


class RunEnd(RunApprovals):
    """The part of a `Run` that ends its workflow."""

    def end(self, error: BaseException | None = None) -> None:
        """End the run, with the exception that the framework raised, if any. The caller re-raises that exception.

        Raises:
            RolledBack: The run has failed by its rule, or was rolled back by another party.
            AmendsError: The error that stopped the run, or `NotProtected`.
        """
        if self._has_ended or self._calls is None:
            return
        cause: BaseException | str | None = self._find_cause(error)
        try:
            if self._needs_verdict(cause):
                try:
                    if self._stopped_children and self._has_unsettled():  # the next task would not find them
                        self._settle_running_tasks()
                    if cause is None:
                        self._drop_unmade_calls()
                        self._calls.resolve()
                    cause = self._decide(cause)
                except Exception as own:  # from the ledger or the user's rule
                    cause = own
            if self._is_failure(cause):
                self.report = self._workflow.fail(cause or "", within=self._settings.report_within)
        except BaseException as interruption:
            cause = interruption
        leaving = cause if isinstance(cause, BaseException) else None
        try:
            self._workflow.__exit__(type(leaving) if leaving else None, leaving, None)
            if self._was_kept_too_late():
                cause = self._lose_kept_task(cause, self._look_up())
        except WorkflowTurned as turned:
            cause = self._turned(turned, self._look_up())
        except AlreadyRunning as taken:
            cause = taken
        finally:
            self._notify()
        if credits := self._conclude(cause, error):
            self._credit_parent(credits)

    async def end_async(self, error: BaseException | None = None) -> None:
        """Async version of `end`."""
        if self._has_ended or self._calls is None:
            return
        cause: BaseException | str | None = self._find_cause(error)
        try:
            if self._needs_verdict(cause):
                try:
                    if self._stopped_children and self._has_unsettled():
                        await asyncio.to_thread(self._settle_running_tasks)
                    if cause is None:
                        await self._drop_unmade_calls_async()
                        await self._calls.resolve_async()
                    cause = self._decide(cause)
                except Exception as own:  # from the ledger or the user's rule
                    cause = own
            if self._is_failure(cause):
                self.report = await self._workflow.fail_async(cause or "", within=self._settings.report_within)
        except BaseException as interruption:
            cause = interruption
        leaving = cause if isinstance(cause, BaseException) else None
        try:
            await self._workflow.__aexit__(type(leaving) if leaving else None, leaving, None)
            if self._was_kept_too_late():
                cause = self._lose_kept_task(cause, await asyncio.to_thread(self._look_up))
        except WorkflowTurned as turned:
            cause = self._turned(turned, await asyncio.to_thread(self._look_up))
        except AlreadyRunning as taken:
            cause = taken
        finally:
            self._notify()
        if credits := self._conclude(cause, error):
            await asyncio.to_thread(self._credit_parent, credits)

    def _conclude(self, cause: BaseException | str | None, error: BaseException | None) -> list[str]:
        """Raise what the caller must get. After a success, return the tools whose calls count for the parent."""
        self._raise_for(cause, error)
        if cause is not None:
            return []
        self._hand_over_calls()
        return self._find_credits()

    def _hand_over_calls(self) -> None:
        """Let the task's other agents recognise repeats of the calls of a sub-agent that has succeeded."""
        if self._is_judged():
            calls = self._open()
            report_changes(calls.journal.changes, calls.handle, calls.ancestors, has_succeeded=True)
        if self._outer is None or self._outer._has_ended or not self._is_judged():
            return
        own, parent = self._open().repeats, self._outer._open()
        if self._is_child:
            parent.repeats.compare_child(own)
        if self.is_sub_agent:
            own.hand_over()
        save_notes(parent.handle, parent.repeats.take_unsaved)

    def _find_credits(self) -> list[str]:
        """Return the tools of a sub-agent's calls that count for its parent."""
        outer, outermost, toolbox = self._outer, self._settings.outermost, self._toolbox
        if outer is None or outermost is None or outer._has_ended or not self._is_judged():
            return []
        calls, parent_calls = self._open().journal.calls(), outer._open().journal.calls()
        has_rule = outermost.succeeded is not None or outermost.keep_open is not None
        return find_credits(calls, parent_calls, toolbox.required(), toolbox.alternatives(), has_rule=has_rule)

    def _credit_parent(self, tools: list[str]) -> None:
        assert self._outer is not None
        child = hashlib.sha256(self.workflow_id.encode()).hexdigest()[:16]
        turn = None if self._outer_call is None else self._outer_call.call.turn
        with self._outer.active():
            for number, tool in enumerate(tools):
                self._outer._open().credit(tool, f"{CREDIT_PREFIX}{child}/{number}", turn)

    def _find_cause(self, error: BaseException | None) -> BaseException | None:
        """Return the exception that ends the workflow, and pause the workflow if the run can be resumed."""
        self._has_ended = True
        if self._earlier is not None and not self._stopped_children:  # those are settled before the verdict
            self._earlier.close()
        if error is not None and self._adapter.judge_error(error) is Verdict.CONTROL:
            self._pause_reason, error = self._pause_reason or "interrupt", None
        elif error is not None and self._is_rejected_resume(error):
            error.add_note(f"amends: nothing has run, so workflow {self.workflow_id!r} is still paused.")
            self._pause_reason, error = "its last resume was rejected", None
        if error is not None and not isinstance(error, Exception):
            cause: BaseException | None = error
        else:
            cause = self.stopped or error or self._find_bypass() or self._find_unreported_pause()
        cause = self._fail_if_overdue(cause)
        awaits_operator = self._awaits_operator(cause)
        would_pause = awaits_operator or (cause is None and self._pause_reason is not None)
        if would_pause and (why := self._why_cannot_pause()):
            cause, awaits_operator = ValueError(f"{why}. The run has failed instead of pausing."), False
        if not (awaits_operator and self._hold_in_parent()):
            self._stop_parent(cause)
        if awaits_operator:
            self._pause_reason = "waiting for an operator's approval"
        elif isinstance(cause, Exception):
            self._pause_reason = None
        if self._has_repeated_id and cause is not None:
            self._workflow.leave_open(self._settings.pause)  # the earlier task's success must not be contradicted
            return cause
        is_stopped = not (cause is None or isinstance(cause, Exception))
        if (is_stopped or self._pause_reason is not None) and self._runtime is not None:
            self._runtime.run_outside_collection(self._save_for_resume)
        if is_stopped and self._outer is not None and self._is_child and self._open().is_enforced:
            self._outer._stopped_children[self.workflow_id] = self._outer_call.call.id if self._outer_call else None
        if self._pause_reason is not None:
            self.paused = True
            if self._outer is not None and self.is_sub_agent:
                self._outer._paused_sub_agents[self.workflow_id] = self.task
            self._abandon_unreported()
            self._workflow.pause(self._pause_reason, lasting=self._settings.pause)
        return cause

    def _why_cannot_pause(self) -> str:
        lasting = self._settings.pause  # the default is shortened instead
        return "" if isinstance(lasting, DefaultDuration) else why_cannot_pause(self._workflow, duration_ms(lasting))

    def _is_rejected_resume(self, error: BaseException) -> bool:
        """Return whether the framework has raised before it did anything, and so still waits at its interrupt."""
        is_untouched = self._was_interrupted and self._adapter.reports_progress and not self._has_progressed
        return is_untouched and isinstance(error, Exception) and self.stopped is None and not self._is_cancelled

    def _find_bypass(self) -> NotProtected | None:
        names = {name or id for id, name in self._seen.items() if id not in self._passed}
        names.update(Counter(self._seen_names) - Counter(self._passed_names))
        if not names:
            return None
        error = NotProtected(
            f"{self._adapter.name} ran {', '.join(sorted(names))} without calling the hook of amends, so these calls "
            "may not be recorded and cannot be undone. Check that no other hook or middleware replaces it."
        )
        if self._open().is_enforced:
            return error
        logger.warning("%s", error)
        return None

    def _is_judged(self) -> bool:
        return not self.paused and not self._has_repeated_id and self._open().is_enforced

    def _is_failure(self, cause: BaseException | str | None) -> bool:
        return isinstance(cause, str | Exception) and self._is_judged()

    def _needs_verdict(self, cause: object) -> bool:
        return self._is_judged() and (cause is None or self._may_keep_open(cause))

    def _may_keep_open(self, cause: object) -> bool:
        """Return whether the `keep_open` rule is asked about this ending."""
        handle = self._open().handle
        status = None if handle is None else handle.status
        if self._settings.keep_open is None or self._is_cancelled or self._options.get("parent"):
            return False
        is_own = status is None or (status.phase is Phase.RUNNING and not status.parent_id and not status.superseded)
        return is_own and isinstance(cause, BaseException | None) and may_keep_after(cause)

    def _decide(self, cause: BaseException | str | None) -> BaseException | str | None:
        """Keep the task open or judge it. Return the exception that the run ends with, or why it has failed."""
        error = cause if isinstance(cause, Exception) else None
        ending, rule = self._build_ending(error), self._settings.keep_open
        if rule is not None and self._may_keep_open(error):
            reason, broken = ask_rule(rule, ending)
            error = error if broken is None else broken
            if reason and (obstacle := self._find_obstacle()):
                logger.warning("workflow %r cannot be kept open, so it ends now: %s", self.workflow_id, obstacle)
                self._not_kept = f" It could not be kept open: {obstacle}."
            elif reason:
                self._save_for_resume()
                self._abandon_unreported()
                self._keep_open(reason, None if error is None else self._shorten_pause())
                return error
        return self._judge(ending) if error is None else error

    def _shorten_pause(self) -> str | None:
        """Return a shorter pause for a task that has raised, if a late rollback could meet a task that missed it."""
        if not self._remedy_for_unsaved or duration_ms(self._settings.pause) <= duration_ms(_UNSAVED_PAUSE):
            return None
        self._pause_note = (
            f" No stored message names it, so its pause lasts only {_UNSAVED_PAUSE}. For the whole pause, "
            f"{self._remedy_for_unsaved}."
        )
        return _UNSAVED_PAUSE

    def _find_obstacle(self) -> str:
        """Return why no later message could find this task, or ""."""
        if self._why_not_continuable:
            return self._why_not_continuable
        if self._paused_sub_agents:
            return "a sub-agent is still paused, and a new message would not resume it"
        if not self._thread or not self.task:
            return "the run has no thread, so no message could continue it"
        if task_workflow_id(self._settings.workflow_id, self._thread, self.task, "") != self.workflow_id:
            return "its id does not follow from its thread and its task, so no message could find it"
        return self._why_cannot_pause()

    def _was_kept_too_late(self) -> bool:
        return self.kept_open and self._workflow.status() in TURNED_PHASES

    def _lose_kept_task(self, cause: BaseException | str | None, report: Story | None) -> BaseException | str:
        self.paused = self.kept_open = False
        self.report = report or Story("The rollback has not finished.", complete=False)
        return "it was rolled back while the agent was running" if cause is None else cause

    def _build_ending(self, error: Exception | None) -> Ending:
        toolbox, settings, calls = self._toolbox, self._settings, self._open().journal.calls()
        is_clean = all(call.succeeded for call in calls)
        unrecovered = () if is_clean else find_unrecovered(calls, toolbox.optional(), toolbox.alternatives())
        missing = tuple(find_missing(calls, toolbox.required())) if settings.requires else ()
        has_reader = error is None and self._result is not None and (settings.keep_open or settings.succeeded)
        text = self._adapter.final_text(self._result) if has_reader else ""
        return Ending(
            self._result, calls, unrecovered, self._explain_giving_up() if error is None else "", error, text, missing
        )

    def _explain_giving_up(self) -> str:
        """Return why the run is unfinished. A sub-agent that has only read answers its caller all the same."""
        if self._paused_sub_agents:
            return self._gave_up or _PAUSED_SUB_AGENT
        if not self._gave_up or not self.is_sub_agent or self._has_children or self._is_resumed():
            return self._gave_up
        is_required = self._outer_call is not None and self._toolbox.find(self._outer_call.call).is_required
        has_effects = any(call._effect is not Effect.NONE for call in self._open().journal.calls())
        return self._gave_up if is_required or has_effects else ""

    def _judge(self, ending: Ending) -> str | None:
        """Apply the end-of-run rule, and return why the run has failed."""
        rule = self._settings.succeeded
        verdict = None if rule is None else rule(ending)
        if rule is not None and not isinstance(verdict, bool):
            raise TypeError(f"the `succeeded` rule must return True or False, not a {type(verdict).__name__}")
        if why := why_failed(ending, ending.missing, verdict):
            return why
        self._abandon_unreported()
        return None

    def _abandon_unreported(self) -> None:
        for step_id in sorted(self._open().journal.unreported_steps()):
            self._workflow.abandon(step_id)

    def _turned(self, error: WorkflowTurned, report: Story | None) -> str:
        self.report = report or build_bare_report(error)
        return "its success was not accepted"

    def _notify(self) -> None:
        if self._earlier is not None:
            self._earlier.close()
        if self._earlier is not None and isinstance(self.outcome, Succeeded):
            self._earlier.forget()
            for child in sorted(self._unlisted_children):
                logger.warning(
                    "workflow %r has succeeded without continuing its unfinished child %r. That child is rolled back "
                    "when its lease or pause expires, which can revert later work on the same records.",
                    self.workflow_id,
                    child,
                )
        if self._settings.on_end is not None:
            try:
                self._settings.on_end(self)
            except Exception:  # it must not hide the outcome
                logger.exception("on_end raised an exception for workflow %r", self.workflow_id)

    def _raise_for(self, cause: BaseException | str | None, error: BaseException | None) -> None:
        """Raise what the caller must get, unless that is the framework's own `error`."""
        report = self.report
        is_turned = isinstance(cause, WorkflowTurned) and cause.workflow_id == self.workflow_id
        if report is not None and (isinstance(cause, str) or is_turned):
            if self._settings.raises or error is not None:
                why = cause if isinstance(cause, str) else "it was rolled back while the agent was running"
                raise RolledBack(
                    f"workflow {self.workflow_id!r} failed: {why}.{self._not_kept}\n{report}",
                    report=report,
                    result=self._result,
                    workflow_id=self.workflow_id,
                    phase=self._workflow.status().value,
                )
        elif isinstance(cause, BaseException):
            if self._may_repeat_id and isinstance(cause, AlreadyRunning) and not cause.step:
                cause.add_note(f"amends: {REPEATED_ID.format(self.workflow_id, 'is not resumed')}")
            if report is not None:
                cause.add_note(f"amends: workflow {self.workflow_id!r} failed.{self._not_kept} {report}")
            if self.kept_open:
                cause.add_note(
                    f"amends: workflow {self.workflow_id!r} is still open, and nothing was undone. The thread's next "
                    f"message continues it. If its pause expires first, it is rolled back.{self._pause_note}"
                )
            if cause is not error:
                raise cause
