"""The calls of a chat's interrupted turns that its conversation does not show. No I/O.

A turn books a flight, and is killed before its framework has stored anything. The customer sends her message again. The
new model is told of the flight. If it books the flight all the same, it gets the recorded result instead.

A call that is only like a lost one is not made either, and the model is told to repeat it if it is meant. After a new
message, each of these happens once for each lost call, because the model then knows of it. Calls that the conversation
shows are left alone for the same reason. A call stays lost until an answered turn has had an effect or has met it.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from typing import NamedTuple

from amends.integrations.agents.conversation.differences import (
    ARGUMENTS_CHARACTERS_MAX,
    CALLS_MAX,
    MADE_BY,
    ListParameters,
    Shown,
    name_maker,
    quote_arguments,
)
from amends.producers.extension.model import Call
from amends.schemas.commands import WorkflowEcho
from amends.schemas.contract import ALLOW, Idempotency
from amends.schemas.facts import StepEvent, StepStatus
from amends.schemas.rules.abandoned_calls import ABANDONED, steps_in
from amends.schemas.rules.jobs import is_run_again
from amends.tools.arguments.resource_keys import resource_digests


class LostCall(NamedTuple):
    """A call, as `read_calls` returns it. Unless it stays, its outcome is unknown or it is being undone.

    It is no news if an answered turn, such as the one for "Hello?", has been told of it.
    """

    event: StepEvent
    stays: bool
    is_being_undone: bool
    is_news: bool
    task_id: str
    is_shown: bool = False  # it is not lost, but the same message cannot mean a further one


class LostCalls:
    """The lost calls that one run and its sub-agents must not repeat. `retried` has the tasks that it continues."""

    def __init__(self, retried: tuple[str, ...]) -> None:
        self._retried = retried
        self._is_retry = bool(retried)
        self._own: list[LostCall] = []
        self.calls: list[LostCall] = []
        self._undone: list[str] = []  # the tools of unfinished calls that the conversation shows as finished
        self._taken: dict[tuple[str, bool], Call] = {}  # by step id, and by whether the call repeated it
        self._written: list[set[str]] = []  # the resources of each side effect that this run has made
        self._called: set[str] = set()

    @property
    def news(self) -> list[LostCall]:
        return [each for each in self.calls if each.is_news]

    @property
    def is_met(self) -> bool:
        """Whether the conversation now shows the lost calls, because the model has tried to repeat one."""
        return bool(self._taken)

    def load(
        self,
        tasks: list[WorkflowEcho],
        untold: list[WorkflowEcho],
        read: Callable[[WorkflowEcho], list[StepEvent]],
        shown: Shown,
    ) -> None:
        """Replace what is known of the interrupted tasks."""
        calls = {}
        self._undone = []
        for task in tasks:
            is_news = task in untold
            abandoned = steps_in(task.attributes, ABANDONED)
            undone = (it for it in task.steps if it.step_id in abandoned and is_news)
            self._undone += [it.tool_name for it in undone if shown.has_call(it.call_id)]
            for event in read(task):
                self._called.add(event.tool_name)
                is_abandoned = event.step_id in abandoned
                stays = event.status is StepStatus.SUCCEEDED and not is_abandoned
                if shown.has_step(event, task.workflow_id):
                    if stays and task.workflow_id in self._retried:
                        calls[event.step_id] = LostCall(event, stays, False, False, task.workflow_id, is_shown=True)
                elif (stays or is_news) and not event.optional:
                    calls[event.step_id] = LostCall(
                        event, stays, is_abandoned and task.open_undos > 0, is_news, task.workflow_id
                    )
        self.calls = [*calls.values(), *self._own]

    def add_own(self, starts: Iterable[StepEvent]) -> None:
        """Add the finished calls that a resumed task has lost. Its workflow replays all but the transactions."""
        self._own = [LostCall(it, True, False, False, it.workflow_id) for it in starts if is_run_again(it.tool_name)]
        self.calls += self._own

    def describe(self, list_parameters: ListParameters) -> str:
        """Return their part of the model's note. It quotes only results that the model would have seen."""
        lines = [f"- {tool}: undone" for tool in self._undone]
        for event, stays, is_being_undone, *_ in self.news[-CALLS_MAX:]:
            arguments = quote_arguments(event, list_parameters)
            name = name_maker(event) or event.tool_name + arguments
            unsure = "got no result, and is being undone" if is_being_undone else "may have taken effect"
            lines.append(f"- {name}: {'in effect' if stays else unsure}")
            if stays and arguments and event.output_payload and MADE_BY not in event.attributes:
                lines[-1] += f"; it returned {event.output_payload.decode()[:ARGUMENTS_CHARACTERS_MAX]}"
        return "\n".join(["An earlier request was interrupted after these calls:", *lines]) if lines else ""

    def take(self, call: Call, digest: str) -> LostCall | None:
        """Return the lost call that a call seems to repeat: an equal one, or else one that is like it."""
        contract = call.contract
        self._called.add(contract.tool_name)
        is_reverted = contract.undo is not None and contract.undo.agent_tool in self._called
        touches = set(resource_digests(contract, call.arguments))
        is_exempt = (_may_repeat(call) or is_reverted) and not is_run_again(contract.tool_name)
        same_tool = [each for each in self.calls if each.event.tool_name == contract.tool_name and not is_exempt]
        same_tool = [each for each in same_tool if not each.is_shown or _has_same_maker(each.event, call)]
        found = [each for each in same_tool if _is_equal(each.event, call, digest)]
        # The tool's code may have added the time or a new reference.
        found = found or [it for it in same_tool if MADE_BY in it.event.attributes and _has_same_maker(it.event, call)]
        is_repeat = bool(found)
        found = found or [each for each in same_tool if self._is_alike(each, call, touches)]
        for lost in found:
            is_equal = lost.event.call_digest == digest
            # `setdefault` is atomic, so parallel calls take different ones.
            is_first = self._taken.setdefault((lost.event.step_id, is_repeat), call) is call
            if is_first or not lost.stays or (is_equal and self._is_retry and _is_models(call)):
                return lost
        self._written.append(touches)
        return None

    def _is_alike(self, lost: LostCall, call: Call, touches: set[str]) -> bool:
        """Return whether a call may be a lost one in other words. As in a job, a retry's needs no declared resource."""
        if lost.is_shown or (lost.event.step_id, True) in self._taken or touches != set(lost.event.touches):
            return False
        if maker := (call.attributes or {}).get(MADE_BY):
            return self._is_retry and maker.split()[0] == lost.event.attributes.get(MADE_BY, "").partition(" ")[0]
        return _is_models(call) and (self._is_retry or bool(touches))

    def may_be_outdated(self, lost: LostCall, call: Call) -> bool:
        """Return whether a later message's call, such as a cancellation, may have changed what a lost call did."""
        if self._is_retry or not _is_models(call):
            return False
        event = lost.event
        others = (each.event for each in self.calls if each.event.workflow_id != event.workflow_id)
        later = [*self._written, *(set(it.touches) for it in others if it.timestamp_ms >= event.timestamp_ms)]
        return any(not (touches and event.touches) or touches.intersection(event.touches) for touches in later)


def _is_equal(lost: StepEvent, call: Call, digest: str) -> bool:
    if is_run_again(lost.tool_name):  # only the model's call tells transactions apart
        return False
    has_chosen_key = call.own_key and call.call_id  # which may name another order, or merely another run
    return lost.call_digest == digest and (not has_chosen_key or _has_same_maker(lost, call))


def _has_same_maker(lost: StepEvent, call: Call) -> bool:
    return lost.attributes.get(MADE_BY) == (call.attributes or {}).get(MADE_BY)


def _is_models(call: Call) -> bool:
    return bool(call.tool_call_id) and call.own_key is None and not is_run_again(call.contract.tool_name)


def _may_repeat(call: Call) -> bool:
    contract = call.contract
    if contract.captures or contract.repeatable:
        return True
    if call.own_key is None:
        return contract.duplicates == ALLOW
    return contract.call.idempotency is Idempotency.NATURAL  # every request allows duplicates
