"""The calls that a chat's turns have given up, and that are yet to be found or undone. No I/O.

A charge times out, and the turn answers without it, so it is refunded if the probe finds it. If that turn or a later
one has shipped the order by then, the refund would leave it unpaid. The processor sees only resources and ids within
one turn, so the run that has shipped tells it, and it leaves the charge to an operator.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence

from amends.integrations.agents.conversation.differences import is_lasting
from amends.producers.extension.model import decoded_contract
from amends.schemas.attributes.calls import ABANDONED
from amends.schemas.attributes.chats import BUILT_ON
from amends.schemas.commands import Phase, StatusRecord
from amends.schemas.contract import stays_after_undo
from amends.schemas.facts import StepEvent, WorkflowEvent, WorkflowStatus
from amends.schemas.rules.abandoned_calls import steps_in
from amends.schemas.rules.jobs import is_run_again
from amends.schemas.rules.repeats import is_same_item, may_overlap, sets_value


class GivenUpCalls:
    """What one run knows of those calls. Give it the thread's turns in order.

    Attributes:
        calls: Each of them that no later call has replaced or relied on, with its task.
    """

    def __init__(self) -> None:
        self.calls: list[tuple[StepEvent, StatusRecord]] = []

    def add(self, task: StatusRecord, calls: Iterable[StepEvent], of_parent: Sequence[StepEvent] = ()) -> None:
        """Add those of a task's calls that it has given up. A sub-agent's may have been made again by its parent."""
        abandoned = steps_in(task.attributes, ABANDONED)
        others = [each for each in of_parent if each.workflow_id != task.workflow_id]
        for call in calls:
            is_given_up = call.step_id in abandoned or task.phase is Phase.TURNED
            if is_given_up and can_be_undone(call) and not any(replaces(each, call) for each in others):
                self.calls.append((call, task))

    def follow(self, finished: Sequence[StepEvent], now_ms: int) -> list[WorkflowEvent]:
        """Note a later turn's finished calls. Return the heartbeats that name the calls on which they may rely."""
        beats = []
        for call, task in list(self.calls):
            if any(replaces(each, call) for each in finished):
                self.calls.remove((call, task))
            elif any(may_rely_on(each, call) for each in finished):
                self.calls.remove((call, task))
                beats.append(build_heartbeat(task, call.step_id, now_ms))
        return beats


def can_be_undone(call: StepEvent) -> bool:
    """Return whether a call has an undo that removes its effect."""
    contract = decoded_contract(call.contract)
    return contract is not None and contract.undo is not None and not stays_after_undo(contract)


def replaces(later: StepEvent, call: StepEvent) -> bool:
    """A second payment makes the first one surplus. But the undo of a value would revert the second write too."""
    contract = decoded_contract(call.contract)
    if contract is None or later.tool_name != call.tool_name or is_run_again(call.tool_name):
        return False
    if contract.captures or sets_value(contract, call.touches):
        return False
    return is_same_item(later.touches, call.touches) if call.touches else later.call_digest == call.call_digest


def may_rely_on(later: StepEvent, call: StepEvent) -> bool:
    """Return whether a call may rely on an earlier one. Only the declared resources of both can rule that out."""
    if is_lasting(later):  # such as the email that reports the failure
        return False
    # The resources of intercepted SQL and requests name a database or a service, and not the order.
    is_intercepted = any(each.is_request or is_run_again(each.tool_name) for each in (later, call))
    return is_intercepted or may_overlap(later.touches, call.touches)


def build_heartbeat(task: StatusRecord | StepEvent, step_id: str, now_ms: int) -> WorkflowEvent:
    """Return the event that names a step of another task as built on."""
    return WorkflowEvent(
        task.workflow_id,
        task.epoch,
        WorkflowStatus.HEARTBEAT,
        workflow_offset=task.workflow_offset,
        timestamp_ms=now_ms,
        attributes={BUILT_ON: step_id},
    )
