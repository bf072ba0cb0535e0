"""Finds the failed calls on which other calls of the same turn may rely (see `conversation.given_up_calls`). No I/O."""

from __future__ import annotations

from collections.abc import Mapping, Sequence

from amends.integrations.agents.conversation.given_up_calls import can_be_undone, may_rely_on
from amends.integrations.agents.conversation.overdue_undos import list_values
from amends.integrations.agents.ending import CallRecord
from amends.integrations.agents.journal import Journal
from amends.producers.extension.model import decoded_contract
from amends.schemas.facts import StepEvent
from amends.schemas.payload.codec import decode_payload
from amends.schemas.rules.data_flow import id_fields, is_id


def list_needed(journal: Journal, of_sub_agents: Sequence[StepEvent], alternatives: Mapping[str, set[str]]) -> set[str]:
    """Return the steps without a result on which a later call, or one of the same response, may rely.

    Args:
        of_sub_agents: The finished calls of the turn's sub-agents.
        alternatives: For each tool, the tools that replace it.
    """
    unreported = journal.unreported_steps()
    calls = [each for each in journal.calls() if each._step_id in journal.starts]
    needed = set()
    for failed in (each for each in calls if each._step_id in unreported and each.error):
        call = journal.starts[failed._step_id]
        kept = (each for each in calls if each.succeeded and each.tool not in alternatives.get(failed.tool, ()))
        later = [journal.starts[each._step_id] for each in kept if _may_follow(each, failed)]
        later += [each for each in of_sub_agents if each.timestamp_ms >= call.timestamp_ms]
        if can_be_undone(call) and _is_needed(call, later):
            needed.add(call.step_id)
    return needed


def _may_follow(call: CallRecord, failed: CallRecord) -> bool:
    """Return whether a call began later, or in the same response, all of whose calls the model expects to succeed."""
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
