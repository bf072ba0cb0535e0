"""Deals with the other tasks of a run's thread, and tells its model and its user what has become of them."""

from __future__ import annotations

import logging

from amends.common.wording.notes import join_note
from amends.integrations.agents.errors import build_busy_error
from amends.integrations.agents.state.context import RunContext
from amends.tools.errors import LedgerUnavailable

logger = logging.getLogger(__name__)


def may_have_earlier_tasks(run: RunContext) -> bool:
    """Return whether `meet_earlier_tasks` could find anything."""
    has_thread = run.is_new_task and run.request.thread and not run.request.is_first
    is_enforced = run.calls.is_enforced  # observe mode must not change the prompt
    has_earlier_tries = run.decision.continues or run.decision.undone_tries
    return bool(has_thread or run.decision.previous or has_earlier_tries) and is_enforced


def meet_other_tasks(run: RunContext) -> None:
    """Wait for the rollback of the thread's stopped and dead tasks. Raise if a running one is in the way. Blocks."""
    assert run.earlier is not None
    found = run.earlier.settle()
    running = run.decision.running
    in_the_way = [*running, *found] if run.settings.refuses_overlap else running
    busy = run.earlier.find_unfinished(in_the_way)
    if busy is not None:
        raise build_busy_error(busy)
    if (returned_errors := run.calls.index.returned_errors) is not None:
        returned_errors.load(run.earlier.read_rechecked())


def meet_earlier_tasks(run: RunContext) -> None:
    """Deal with the thread's other tasks, and write the note about those that were undone. Blocks."""
    assert run.earlier is not None
    work = run.earlier.work
    notice = run.notice
    standing = ""
    previous_id = run.decision.previous.id if run.decision.previous else None
    if run.is_new_task:
        meet_other_tasks(run)
        undone = work.list_undone()
        for id in run.decision.undone_tries:
            undone.pop(id, None)  # this run does that work again
        notice.has_withdrawn_request = run.earlier.has_withdrawn_request
        notice.undone_before |= undone
        notice.starts |= work.read_starts(undone)
        if not run.decision.continues:  # a retry's answer covers them
            notice.kept = work.list_kept()
        notice.refused_later = work.refused_later
        for id in work.ended_pauses:
            notice.discarded_pause = id
            outcome = undone.get(id) or "Its finished calls are kept."
            logger.warning("a new message has ended the paused workflow %r without its waiting calls. %s", id, outcome)
        if run.reports.shown is not None:
            standing = run.find_standing(run.reports.shown, previous_id)
    try:
        run.note = join_note([*work.describe(run.toolbox), standing])
    except LedgerUnavailable as error:
        logger.warning("cannot tell whether workflow %r was rolled back: %s", previous_id, error.message)
