"""Reads a run's thread and asks `decisions` for its task. If amends does not answer, a new task goes ahead without."""

from __future__ import annotations

import logging
from collections.abc import Iterator
from contextlib import contextmanager
from functools import partial

from amends.integrations.agents.begin.arrival import adopt
from amends.integrations.agents.begin.other_tasks import may_have_earlier_tasks, meet_earlier_tasks
from amends.integrations.agents.conversation.decisions import Action, Arrival, Decision, decide
from amends.integrations.agents.conversation.notes import Note
from amends.integrations.agents.conversation.open_tasks import end_stopped_task
from amends.integrations.agents.conversation.thread_tasks import ThreadTasks
from amends.integrations.agents.errors import EarlierTaskOpen, RolledBack, build_answered_error
from amends.integrations.agents.state.context import RunContext
from amends.producers import Runtime
from amends.producers.extension import clock, configure
from amends.producers.extension.model import build_workflow_story
from amends.schemas.rules.jobs import judge_attempt
from amends.tools.errors import AmendsError, LedgerUnavailable

logger = logging.getLogger(__name__)


def may_run_ahead(run: RunContext) -> bool:
    """Return whether a run can begin without amends, since it has no earlier work to continue or decide on."""
    settings = run.settings
    is_named = run.request.workflow_id or isinstance(settings.workflow_id, str) or run.may_repeat_id
    is_job = is_named or settings.requires or "on_existing" in settings.of_workflow
    previous = run.decision.previous
    is_only_link = previous and run.id_form is None  # the next task could not find the previous one
    shown = run.reports.shown
    is_branch = previous and shown is not None and shown.call_ids is not None  # no later turn would know that
    may_end_pause = settings.keep_open is not None or run.reports.is_interrupted
    return run.is_new_task and not (is_job or is_only_link or is_branch or may_end_pause) and run.is_root


def choose_task(run: RunContext, runtime: Runtime, arrival: Arrival, *, is_optional: bool) -> None:
    """Give the run its task. If amends `is_optional` and does not answer, the workflow starts late. Blocks."""
    tasks = run.read_thread(runtime)
    tasks.is_brief = is_optional
    catching_up = None
    try:
        if is_optional:
            _require_answer(runtime, tasks, run.workflow.id)
        decision = _decide(run, arrival, tasks)
    except LedgerUnavailable as error:
        if not is_optional:
            raise
        logger.warning("a run goes on without amends until its first side effect: %s", error.message)
        decision = run.decision
        catching_up = partial(_catching_up, run, runtime, arrival, clock.wall_ms())
    paused_by = None
    if decision.action is Action.CONTINUE:
        paused_by = tasks.read_events(decision.name.id).owner
    adopt(run, decision, paused_by, is_ahead=catching_up is not None)
    configure(run.workflow, thread=run.find_thread_key(), around_late_start=catching_up)


def _require_answer(runtime: Runtime, tasks: ThreadTasks, id: str) -> None:
    """Raise `LedgerUnavailable` unless amends answers a lookup, and at once if it is known not to. Blocks."""
    starts = runtime.starts
    if starts.limits or starts.checks:
        starts.require(id)
    try:
        tasks.find(id)
    except LedgerUnavailable:
        starts.begin_checks(runtime.ledger)
        raise


def _decide(run: RunContext, arrival: Arrival, tasks: ThreadTasks) -> Decision:
    """Return a decision that lets the run go on, or raise its refusal. Blocks."""
    decision = decide(arrival, tasks)
    if decision.action is Action.END_FIRST:
        id = decision.name.id
        end_stopped_task(id, run.settings, keeps_finished=tasks.read_events(id).keeps_finished)
        tasks.refresh(id)
        decision = decide(arrival, tasks)
    id = decision.name.id
    subject = f"workflow {id!r}, an earlier try at this message,"
    if decision.action is Action.REFUSE_DUPLICATE:
        raise build_answered_error(id, "message")
    if decision.action in (Action.WAIT, Action.END_FIRST):
        raise EarlierTaskOpen(f"{subject} is still being rolled back.")
    if decision.action is Action.REFUSE_FOR_GOOD and (status := tasks.find(id)):
        report = build_workflow_story(status)
        text = f"{subject} {judge_attempt(status).value}. Nothing ran.\n{report}"
        raise RolledBack(text, report=report, workflow_id=id, phase=status.phase.value)
    return decision


@contextmanager
def _catching_up(run: RunContext, runtime: Runtime, arrival: Arrival, began_ms: int) -> Iterator[None]:
    """Make the checks of a start around the late start of a run that has gone ahead. Blocks."""
    assert run.earlier is not None
    run.earlier.ahead_since_ms = began_ms
    outdated = EarlierTaskOpen(
        f"workflow {run.workflow.id!r} began while amends was unavailable, so its model was not told what had become "
        "of an earlier task or try. Nothing was called."
    )
    outdated.what_to_do = "Send the request again."
    try:
        tasks = run.read_thread(runtime)
        if _decide(run, arrival, tasks).name != run.decision.name or tasks.find(run.workflow.id):
            raise outdated
        yield
        record_user(run)
        if may_have_earlier_tasks(run):
            meet_earlier_tasks(run)
        has_news = run.earlier.work.lost.news or run.notice.standing or run.notice.refused_later or run.is_edited
        if run.earlier.work.has_undone_work or run.earlier.work.has_paused or has_news:
            raise outdated
        run.note = ""
    except AmendsError as error:
        run.notice.refusal = None if error is outdated else error
        run.calls.stop(error)
        raise


def record_user(run: RunContext) -> None:
    """Record whose task a new one is, where several users may have a thread with the same id."""
    if run.access.bookmark and run.is_new_task:
        run.names.save(Note(bookmark=run.access.bookmark))
