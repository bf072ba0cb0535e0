"""Finds the failed calls on which other calls of the same turn may rely (see `conversation.given_up_calls`). No I/O."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import NamedTuple

from amends.integrations.agents.conversation.given_up_calls import can_be_undone, may_rely_on
from amends.integrations.agents.conversation.overdue_undos import list_values
from amends.integrations.agents.ending import CallRecord
from amends.integrations.agents.journal import Journal
from amends.producers.extension.model import decoded_contract
from amends.schemas.facts import StepEvent
from amends.schemas.payload.codec import decode_payload
from amends.schemas.rules.data_flow import id_fields, is_id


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


def list_needed(calls: Sequence[Made], alternatives: Mapping[str, set[str]]) -> list[StepEvent]:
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
    """Return whether another tool has named a call's resource or id, for which no further try has worked."""
    contract = decoded_contract(call.contract)
    own_undo = contract.undo.agent_tool if contract and contract.undo else ""
    tries = [each for each in later if each.tool_name == call.tool_name]
    others = [each for each in later if each.tool_name not in (call.tool_name, own_undo) and may_rely_on(each, call)]
    resources = set(call.touches).difference(*(each.touches for each in tries))
    ids = _list_ids([call]) - _list_ids(tries)
    return any(resources.intersection(each.touches) for each in others) or not ids.isdisjoint(_list_ids(others))


def _list_ids(calls: Sequence[StepEvent]) -> set[str]:
    """Return the arguments that may name an item, as 7 and "A-1" may. A city, a currency or a date does not."""
    ids = set[str]()
    for call in calls:
        words, _ = list_values(call)
        ids.update(word for word in words if is_id(word) or (word.isalnum() and not word.isalpha()))
        ids.update(str(each).casefold() for each in id_fields(decode_payload(call.input_payload or b"{}")).values())
    return ids
