"""Finds the failed calls on which other calls of the same turn may rely (see `conversation.given_up_calls`). No I/O."""

from __future__ import annotations

from collections.abc import Mapping, Sequence

from amends.integrations.agents.conversation.given_up_calls import can_be_undone, may_rely_on
from amends.integrations.agents.ending import CallRecord
from amends.integrations.agents.journal import Journal
from amends.producers.extension.model import decoded_contract
from amends.schemas.facts import StepEvent


def list_built_on(
    journal: Journal, of_sub_agents: Sequence[StepEvent], alternatives: Mapping[str, set[str]], *, is_stopped: bool
) -> list[str]:
    """Return the steps without a result on which a later call, or one of the same response, may rely.

    Args:
        of_sub_agents: The finished calls of the turn's sub-agents.
        alternatives: For each tool, the tools that replace it.
        is_stopped: The user has pressed Stop, which may have cut off one call of a response and spared another.
    """
    unreported = journal.unreported_steps()
    calls = [each for each in journal.calls() if each._step_id in journal.starts]
    built_on = set()
    for failed in (each for each in calls if each._step_id in unreported and each.error):
        call = journal.starts[failed._step_id]
        others = [each for each in of_sub_agents if each.timestamp_ms >= call.timestamp_ms]
        for other in (each for each in calls if each.succeeded and each.tool not in alternatives.get(failed.tool, ())):
            if other._began > failed._ended or (not is_stopped and _is_beside(other, failed)):
                others.append(journal.starts[other._step_id])
        if can_be_undone(call) and any(_is_next_step(each, call) and may_rely_on(each, call) for each in others):
            built_on.add(call.step_id)
    return sorted(built_on)


def _is_beside(call: CallRecord, failed: CallRecord) -> bool:
    """The calls of one response start in any order, and the model expects all of them to succeed."""
    if call._call_id.partition("#")[0] == failed._call_id.partition("#")[0]:  # one tool's code has made both
        return False
    return call._began > failed._began or (call._turn is not None and call._turn == failed._turn)


def _is_next_step(later: StepEvent, call: StepEvent) -> bool:
    """Within a turn, the processor itself judges another try of a call's tool, and the agent's own undo."""
    contract = decoded_contract(call.contract)
    own_undo = contract.undo.agent_tool if contract and contract.undo else ""
    return later.tool_name not in (call.tool_name, own_undo)
