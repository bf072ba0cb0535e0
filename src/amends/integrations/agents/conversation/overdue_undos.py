"""Decides whether a chat's call may go ahead while an earlier turn's undo or probe has not finished. No I/O.

A refund waits for its service to come back, and the user changes her address. If both tools declare `resources` and
those differ, her call goes ahead at once. Otherwise it waits until the refund is overdue. From then on it waits only if
it visibly depends on a call that is yet to be undone, or if that undo could revert it.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from typing import Any

from amends.integrations.agents.conversation.task_calls import MAKER_RESULT
from amends.producers.extension.model import ROLLBACK_PHASES, decoded_contract, list_words
from amends.schemas.attributes.calls import ABANDONED, LABEL
from amends.schemas.attributes.chats import ROLLED_BACK_AT
from amends.schemas.commands import StatusRecord
from amends.schemas.contract import Contract, Effect, find_reads
from amends.schemas.facts import StepEvent, StepStatus
from amends.schemas.payload.codec import decode_payload, decoded_form
from amends.schemas.rules.abandoned_calls import steps_in
from amends.schemas.rules.data_flow import newly_made, target_of
from amends.schemas.rules.jobs import is_run_again
from amends.schemas.rules.repeats import may_overlap
from amends.tools.arguments.resource_keys import resource_digests

MayPass = Callable[[StepEvent, bool], bool]
"""Says whether the next side effect may pass a call's undo, given whether that is overdue."""


def may_pass_task(task: StatusRecord, calls: list[StepEvent], before_ms: int, may_pass: MayPass) -> bool:
    """Return whether all that a task has yet to undo or resolve may be passed.

    Args:
        before_ms: The task is overdue if it has been at that since this time.
    """
    if not (pending := _list_pending(task, calls)):
        return False
    since_ms = int(task.attributes.get(ROLLED_BACK_AT, max(each.timestamp_ms for each in pending)))
    return all(may_pass(each, since_ms <= before_ms) for each in pending)


def _list_pending(task: StatusRecord, calls: list[StepEvent]) -> list[StepEvent]:
    if ROLLED_BACK_AT in task.attributes or task.phase in ROLLBACK_PHASES:  # a sub-agent lacks that attribute
        return calls
    abandoned = steps_in(task.attributes, ABANDONED)
    finished = (it for it in calls if it.status is StepStatus.SUCCEEDED and it.workflow_id == task.workflow_id)
    kept = {each.step_id for each in finished}.difference(abandoned)
    return [each for each in calls if each.step_id not in kept]


def may_pass_undo(contract: Contract, arguments: Mapping[str, Any], undone: StepEvent, is_overdue: bool) -> bool:
    """Return whether a call need not wait for the undo of another task's call."""
    other = decoded_contract(undone.contract)
    if other is None or (other.undo is not None and contract.tool_name in other.undo.covers):
        return False
    if undone.status is StepStatus.SUCCEEDED and not undone.output_payload:
        return False  # the ledger has not kept the result
    words = _fold(decoded_form(dict(arguments)))
    given, returned = list_values(undone)
    has_sql = is_run_again(contract.tool_name) or is_run_again(undone.tool_name)
    touches = resource_digests(contract, arguments) if undone.touches and not has_sql else ()
    if touches:
        return not may_overlap(undone.touches, touches) and words.isdisjoint(returned - given)
    if contract.effect in (Effect.NONE, Effect.UNCLASSIFIED):  # it may hand the work to other tools
        return False
    if not is_overdue or not words.isdisjoint(given | returned):
        return False
    if is_run_again(undone.tool_name):  # an undo of SQL compares its rows, and so overwrites nothing
        return True
    if contract.tool_name == undone.tool_name:  # the service may answer with the first call's record
        return False
    return _is_confined(other, undone)


def _is_confined(contract: Contract, call: StepEvent) -> bool:
    """Return whether a call's undo reaches only a record that the call has created, such as a booking by its id."""
    if contract.undo is None:
        return True
    expressions = contract.undo.arguments
    if contract.captures or not any(find_reads(contract, text).output for text in expressions.values()):
        return False
    if call.status is not StepStatus.SUCCEEDED:  # there is no result to judge by
        return True
    if "output.id" in expressions.values():  # `makes` leaves out an id that is a small number
        return True
    made = newly_made(call.makes, call.uses)
    target = target_of(call.undo_arguments or b"{}", expressions, made)
    return not made.isdisjoint(target.names)


def list_values(call: StepEvent) -> tuple[set[str], set[str]]:
    """Return the words of a call's arguments and of its result. For SQL, its tool's label and result stand in."""
    if is_run_again(call.tool_name):
        result = call.attributes.get(MAKER_RESULT, "").partition(" ")[2]
        return _fold(call.attributes.get(LABEL)), _fold(decode_payload(result.encode() or b"null"))
    given, returned = (decode_payload(each or b"null") for each in (call.input_payload, call.output_payload))
    return _fold(given), _fold(returned)


def _fold(payload: object) -> set[str]:
    return {word.casefold() for word in list_words(payload)}
