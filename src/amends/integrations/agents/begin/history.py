"""Reads what earlier processes have done in the workflow that a run resumes."""

from __future__ import annotations

from collections.abc import Sequence

from amends.common.wording.notes import join_note
from amends.integrations.agents.conversation.decisions import Action
from amends.integrations.agents.conversation.differences import describe_standing
from amends.integrations.agents.conversation.notes import read_notes
from amends.integrations.agents.conversation.task_state import TaskEvents
from amends.integrations.agents.conversation.turns import name_pause
from amends.integrations.agents.errors import build_answered_error
from amends.integrations.agents.state.context import RunContext
from amends.schemas.facts import StepEvent


def read_history(run: RunContext) -> None:
    """Learn the calls of earlier processes, because their failures and successes count too. Blocks.

    Raises:
        Rejected: The run answers a pause that the task has left behind.
    """
    calls = run.calls
    runtime = run.settings.find_runtime()
    # Only a workflow that is recorded can be resumed.
    assert calls.handle is not None
    assert run.held is not None
    assert runtime is not None
    history = calls.handle.read_earlier_events()
    events = [event for _, event in history]
    run.held.load(history)
    action = run.decision.action
    if run.is_resuming:  # a run that begins again cannot recognise its responses, so their ids must match
        found = TaskEvents(history[0][0])
        own = calls.handle.config.instance
        # This run's own events are left out, because they would end the pause that it has found.
        found.add(tuple(each for each in history if getattr(each[1], "instance", "") != own))
        run.names.ids.load(events)
        calls.invalid.load(read_notes(events), is_new_message=action is Action.CONTINUE)
        run.names.message = found.next_turn
        run.found = found
        if action is Action.RESUME and name_pause(found.turn, run.reports.resumed_response) in found.answered:
            raise build_answered_error(run.workflow.id, "pause")
    calls.journal.load(events, run.names.find_turn)
    if action is Action.RESUME and run.found.pause_reason is None:
        _report_stopped_work(run, events)
    calls.index.load(events)
    if calls.index.returned_errors is not None:
        calls.index.returned_errors.load(events)
    held = {step.child for call in run.held.calls().values() for step in call.steps}
    run.children.inherit(events, held, runtime.ledger)


def _report_stopped_work(run: RunContext, events: Sequence[object]) -> None:
    """Tell the user and the model what a stopped run did. The stored conversation may lack that."""
    journal = run.calls.journal
    done = [call for call in journal.calls() if call._is_successful_write]
    if run.settings.is_chat:
        results = run.reports.results
        run.notice.done_before = [it for it in done if not (run.keeps_finished and results.has_call(it._call_id))]
        if run.keeps_finished and run.earlier is not None:
            ids = (call._step_id for call in run.notice.done_before)
            run.earlier.work.lost.add_own(filter(None, map(journal.starts.get, ids)))
    if (shown := run.reports.shown) is not None:
        made = {call._step_id for call in done}
        starts = {it.step_id: it for it in events if isinstance(it, StepEvent) and it.input_payload}
        lost = [it for id, it in starts.items() if id in made and not shown.has_call(it.call_id)]
        run.note = join_note([describe_standing(lost, run.toolbox)])
