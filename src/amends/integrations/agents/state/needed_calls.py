"""Finds the failed calls on which a turn's answer or its other calls may rely. No I/O.

`conversation.given_up_calls` has the rule, and applies it to later turns.
"""

from __future__ import annotations

import re
from collections.abc import Sequence
from typing import NamedTuple

from amends.integrations.agents.base.ending import Alternatives, CallRecord
from amends.integrations.agents.conversation.given_up_calls import can_be_undone, may_rely_on, replaces
from amends.integrations.agents.repeats.journal import Journal
from amends.producers.extension.model import decoded_contract
from amends.schemas.facts import StepEvent


class Made(NamedTuple):
    """A call that has succeeded, or whose model has gone on without its result."""

    record: CallRecord
    started: StepEvent
    turn: str | None  # the response that has asked for it, or for its sub-agent


def list_made(journal: Journal) -> list[Made]:
    """Return the calls of one run that have succeeded or were given up."""
    unreported = journal.unreported_steps()
    calls = (each for each in journal.calls() if each.succeeded or (each._step_id in unreported and each.error))
    return [Made(it, journal.starts[it._step_id], it._turn) for it in calls if it._step_id in journal.starts]


def may_be_undone(journal: Journal, call_id: str | None) -> bool:
    """Return whether a model's call has failed in a way that has it undone if it has taken effect."""
    made = (each for each in list_made(journal) if re.split("[#~]", each.record._call_id)[0] == call_id)
    return any(not each.record.succeeded and can_be_undone(each.started) for each in made)


def list_needed(calls: Sequence[Made], alternatives: Alternatives) -> list[StepEvent]:
    """Return the calls without a result on which a later call, or one of the same response, may rely.

    Args:
        calls: Those of a run and of its finished sub-agents.
        alternatives: For each tool, the tools that replace it.
    """
    needed = []
    for failed in (each for each in calls if not each.record.succeeded):
        replacing = alternatives.get(failed.record.tool, ())
        kept = (each for each in calls if each.record.succeeded and each.record.tool not in replacing)
        later = [each.started for each in kept if _may_follow(each, failed)]
        if can_be_undone(failed.started) and _is_needed(failed.started, later):
            needed.append(failed.started)
    return needed


def _may_follow(made: Made, failure: Made) -> bool:
    """Return whether a call began later, or in the same response, all of whose calls the model expects to succeed."""
    call = made.record
    failed = failure.record
    if made.started.workflow_id != failure.started.workflow_id:
        return call._began > failed._began or (made.turn is not None and made.turn == failure.turn)
    if call._call_id.partition("#")[0] == failed._call_id.partition("#")[0]:  # the failed call may have made it
        return call._began > failed._ended
    return call._began > failed._began or (call._turn is not None and call._turn == failed._turn)


def _is_needed(call: StepEvent, later: Sequence[StepEvent]) -> bool:
    """Return whether another tool may rely on a call, which no further try has replaced."""
    if any(replaces(each, call) for each in later):
        return False
    contract = decoded_contract(call.contract)
    own_undo = contract.undo.agent_tool if contract and contract.undo else ""
    return any(may_rely_on(each, call) for each in later if each.tool_name not in (call.tool_name, own_undo))
