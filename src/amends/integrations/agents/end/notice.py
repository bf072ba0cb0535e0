"""Completes the notice of a run that has ended, from its calls and its thread's earlier tasks."""

from __future__ import annotations

import re

from amends.integrations.agents.base.ending import (
    Alternatives,
    CallRecord,
    find_all_failed,
    find_refused,
    find_unexplained,
    find_unrecovered,
)
from amends.integrations.agents.conversation.earlier_tasks import EarlierTasks
from amends.integrations.agents.conversation.notices import Notice
from amends.integrations.agents.end.verdict import Cause
from amends.integrations.agents.errors import EarlierTaskOpen
from amends.integrations.agents.repeats.journal import Journal
from amends.integrations.agents.state.context import RunContext
from amends.integrations.agents.state.invalid_calls import InvalidCalls
from amends.producers import Story, Unconfirmed
from amends.producers.extension.model import StatusView
from amends.tools.errors import AlreadyRunning, LedgerUnavailable

_PLAIN_NAME = re.compile(r"[\w-]+")


def complete_notice(run: RunContext, cause: Cause, *, is_duplicate: bool) -> None:
    """Add all that the end shows. A turn that `is_duplicate` has ended as answered, although it has a cause."""
    notice = run.notice
    journal = run.calls.journal
    status = run.calls.status
    calls = [call for call in journal.calls() if not call.from_earlier_turn]
    notice.starts |= journal.starts
    notice.labels |= run.toolbox.list_labels()
    if status is not None and run.keeps_finished:
        for call in calls:  # a turn that has lost its lease may have got the result of a call that is undone
            call.succeeded &= call._step_id not in status.abandoned
    writes = [call for call in calls if call._is_successful_write]
    if cause is None or run.is_interrupted:
        notice.note_successes({call.tool for call in writes})
    if cause is None:
        notice.done += writes
        if not run.is_interrupted:
            notice.note_answer()
    else:
        notice.succeeded.clear()
    if not all(call.succeeded for call in calls):
        _add_failures(notice, calls, run.toolbox.alternatives(), status)
    _add_unmade_calls(notice, journal, run.calls.invalid)
    notice.may_be_undone |= _may_lose_work(run, cause)
    if run.earlier is not None:
        _add_earlier_work(run, run.earlier)
    if isinstance(cause, AlreadyRunning):
        notice.refusal = cause
    elif run.is_interrupted and run.report is None:
        notice.is_cut_off = run.reports.is_cancelled or not isinstance(cause, Exception | str | None)
        _add_interruption(notice, writes, cause)
    elif cause is not None and not (run.is_paused or is_duplicate):
        recorded = [call for call in writes if call._step_id in journal.starts]
        notice.note_rollback(run.report or Story("The run has stopped.", complete=False), recorded)


def _add_failures(
    notice: Notice, calls: list[CallRecord], alternatives: Alternatives, status: StatusView | None
) -> None:
    notice.failed += find_unrecovered(calls, (), alternatives)
    notice.failed += [call for call in find_unexplained(calls) if call not in notice.failed]
    notice.refused += find_refused(calls, alternatives)
    notice.all_failed += find_all_failed(calls)
    if status is not None:
        notice.undone_alone |= {it.step_id for it in status.steps if it.step_id in status.abandoned and not it.is_open}


def _add_unmade_calls(notice: Notice, journal: Journal, invalid: InvalidCalls) -> None:
    if invalid.tool and invalid.tool not in journal.not_run:
        name = invalid.tool if _PLAIN_NAME.fullmatch(invalid.tool) else "A step"  # a model may have made it up
        notice.failed.append(CallRecord(name, False, False, f"it {invalid.describe()}"))
    notice.failed += journal.not_run.values()
    notice.all_failed += journal.all_not_run.values()
    notice.not_repeated += journal.not_repeated
    notice.reworded += journal.reworded.values()


def _add_earlier_work(run: RunContext, earlier: EarlierTasks) -> None:
    notice = run.notice
    lost = earlier.work.lost
    in_receipt = earlier.put_off if notice.receipt else ()
    notice.unsure = [it.started for it in lost.calls if not (it.has_succeeded or it.task_id in in_receipt)]
    notice.doubted = [each.started for each in lost.list_incomplete() if each.is_news]
    is_covered = run.decision.continues and not (run.is_interrupted or run.report is not None)
    if not (is_covered or notice.receipt):  # a cut-off call may have been finished since the start
        notice.kept += earlier.work.list_kept()
    notice.continues = run.continued.text
    if notice.undone_before:  # a call may have waited for the end of those rollbacks
        reports = earlier.work.list_undone()
        notice.undone_before = {id: reports.get(id, report) for id, report in notice.undone_before.items()}


def _add_interruption(notice: Notice, writes: list[CallRecord], cause: Cause) -> None:
    notice.done_before = [it for it in notice.done + writes if it._is_successful_write and it._step_id]
    notice.done_before.sort(key=lambda call: call._began)
    is_harmless = isinstance(cause, EarlierTaskOpen) or all(it.took_effect is False for it in notice.failed)
    if isinstance(cause, EarlierTaskOpen | LedgerUnavailable) and is_harmless and not notice.done_before:
        notice.refusal = cause


def _may_lose_work(run: RunContext, cause: Cause) -> bool:
    """Return whether the run has effects, and its success or pause is not in the ledger."""
    handle = run.calls.handle
    outcome = run.workflow.outcome
    if handle is None or not handle.may_need_undo():
        return False
    if isinstance(outcome, Unconfirmed):
        return cause is None and not outcome.in_ledger
    return run.is_paused and handle.has_pending_writes()
