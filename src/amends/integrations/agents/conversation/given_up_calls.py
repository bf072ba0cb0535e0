"""The calls that a chat's answered turns have given up, and that are yet to be found or undone. No I/O.

A charge times out, and its service goes down. The turn answers without it, so it is refunded if the probe finds it
after the outage. If a later turn has shipped the order by then, that refund would leave it unpaid. So the later turn
tells the processor, which leaves the charge to an operator, as it does within one turn.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Mapping
from typing import Any

from amends.integrations.agents.conversation.overdue_undos import is_related
from amends.producers.extension.model import decoded_contract
from amends.schemas.attributes.calls import ABANDONED
from amends.schemas.attributes.chats import BUILT_ON
from amends.schemas.commands import WorkflowEcho
from amends.schemas.contract import Contract, stays_after_undo
from amends.schemas.facts import StepEvent, StepStatus, WorkflowEvent, WorkflowStatus
from amends.schemas.rules.abandoned_calls import steps_in
from amends.schemas.rules.jobs import is_run_again
from amends.schemas.rules.repeats import may_overlap, sets_value
from amends.tools.arguments.resource_keys import resource_digests


class GivenUpCalls:
    """What one run knows of those calls. Parallel calls may report one twice, which does no harm."""

    def __init__(self) -> None:
        self._open: list[tuple[WorkflowEcho, StepEvent]] = []

    def __bool__(self) -> bool:
        return bool(self._open)

    def list_tools(self) -> list[str]:
        return sorted({call.tool_name for _, call in self._open})

    def add(self, task: WorkflowEcho, calls: Iterable[StepEvent], *, is_resolving: bool) -> None:
        """Add the calls of the thread's next task. `is_resolving` says that it has answered, and has open undos."""
        abandoned = steps_in(task.attributes, ABANDONED)
        for call in calls:
            if (contract := decoded_contract(call.contract)) is None:
                continue
            if call.step_id not in abandoned:
                if call.status is StepStatus.SUCCEEDED:
                    self._drop_replaced(contract, call.touches)
            elif is_resolving and contract.undo and not stays_after_undo(contract):
                self._open.append((task, call))

    def note_success(self, contract: Contract, arguments: Mapping[str, Any], now_ms: int) -> list[WorkflowEvent]:
        """Note a call of this run, and return the heartbeats that name the calls on which it may rely."""
        self._drop_replaced(contract, resource_digests(contract, arguments))
        built_on = [(task, call) for task, call in self._open if is_related(contract, arguments, call)]
        self._open = [each for each in self._open if each not in built_on]
        return [
            WorkflowEvent(
                task.workflow_id,
                task.epoch,
                WorkflowStatus.HEARTBEAT,
                workflow_offset=task.workflow_offset,
                timestamp_ms=now_ms,
                attributes={BUILT_ON: call.step_id},
            )
            for task, call in built_on
        ]

    def _drop_replaced(self, contract: Contract, touches: Collection[str]) -> None:
        """A second payment makes the first one surplus. The undo of a value would revert the second write too."""
        if contract.captures or sets_value(contract, touches) or is_run_again(contract.tool_name):
            return
        self._open = [
            (task, call)
            for task, call in self._open
            if call.tool_name != contract.tool_name or not may_overlap(call.touches, touches)
        ]
