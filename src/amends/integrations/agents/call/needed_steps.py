"""Saves the failed calls on which a turn may rely from being undone."""

from __future__ import annotations

from amends.integrations.agents.conversation.given_up_calls import build_heartbeat
from amends.integrations.agents.conversation.notes import Note
from amends.integrations.agents.state.context import RunContext
from amends.integrations.agents.state.needed_calls import list_made, list_needed
from amends.producers.extension import clock


def save_needed_calls(run: RunContext) -> None:
    """Keep the failed calls on which the answer or, in a chat, other calls may rely from being undone. Never waits.

    A sub-agent's call has usually been undone when that sub-agent ended, so the processor reports it instead.
    """
    calls = run.calls
    has_failure = calls.journal.has_failed_call() or not all(it.record.succeeded for it in run.children.made)
    if calls.handle is None or not has_failure:
        return
    own = list_made(calls.journal)
    # The model may have taken a result that merely reads like an error for a success.
    needed = [each.started for each in own if each.record._is_guess]
    if run.root.settings.is_chat:
        needed += list_needed(own + run.children.made, run.toolbox.alternatives())
    for call in needed:
        if call.step_id in calls.needed:
            continue
        calls.needed.add(call.step_id)
        if call.step_id in calls.journal.starts:
            run.names.save(Note(built_on=call.step_id))
        else:
            calls.handle.queue(build_heartbeat(call, call.step_id, clock.wall_ms()))
