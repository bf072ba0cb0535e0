"""Keeps a new task from repeating a call of its thread's other tasks, or making one that their rollback would revert.

A task that was running when the new one began overlaps it, even if it has succeeded since. The new task's model has
not seen its calls, so an equal call is taken for a duplicate.

A paused task is rolled back when its pause expires, and a running one can still fail. If a newer task had set the same
value or held the same seat in the meantime, that rollback would take its work back without a word. So the newer task
stops before such a call. The contracts do not say what one tool's undo does to the work of another tool, so a call of
another tool only gets a warning, if its arguments include the values by which that undo finds its target.

An undo that uses the call's result, such as a booking's id, is taken to revert only its own call. An undo that compares
notices any other write, and so only mistakes an equal call for its own.

In two cases the other task cannot make this check, so a call whose undo could revert its work gets a warning. An older
task does not know of a newer one. And a message that is sent again does not find the first one if the id that the
framework generated for the conversation was lost with its process.
"""

from __future__ import annotations

import functools
import logging
from collections.abc import Iterable, Mapping
from contextlib import suppress
from dataclasses import dataclass
from typing import Any, Literal

from amends.integrations.agents.errors import EarlierTaskOpen, with_advice
from amends.integrations.agents.toolbox import declares_effects
from amends.producers.extension.model import NEWEST, TURNED_PHASES, HistoryGone, Ledger, filter_by_run
from amends.schemas._record import replace
from amends.schemas.commands import Phase, WorkflowEcho
from amends.schemas.contract import ALLOW, COMPARE, HANDLER, Contract, Effect
from amends.schemas.facts import (
    ACCEPTED,
    INTERRUPTED,
    Decision,
    Resolution,
    StepEvent,
    StepStatus,
    UndoEvent,
    UndoStatus,
    WorkflowEvent,
)
from amends.schemas.payload.codec import UnreadablePayload, decode_payload, encode_payload
from amends.schemas.serialization.codec import UnreadableRecord, decode_as
from amends.tools.arguments.expressions import paths_read
from amends.tools.runner import BoundCall

logger = logging.getLogger(__name__)

Progress = Literal["running", "paused", "finished"]


@dataclass(frozen=True, slots=True)
class _EarlierCall:
    task: str
    progress: Progress
    overlaps: bool
    tool: str
    arguments: Mapping[str, Any]
    target: list[Any]

    def has(self, tool: str, arguments: Mapping[str, Any], names: Iterable[str]) -> bool:
        return tool == self.tool and all(arguments.get(name) == self.arguments.get(name) for name in names)


class PausedCalls:
    """The calls that may be in effect in a thread's paused and running tasks, as of their latest `read`.

    Attributes:
        how_to_name: What the user can do if the framework has generated the thread's id for this task, or "".
    """

    def __init__(self) -> None:
        self.how_to_name = ""
        self._calls: dict[str, list[_EarlierCall]] = {}  # by task
        self._paused: set[str] = set()
        self._reported: set[tuple[str, str]] = set()  # each is a task and a tool of the new task
        self._reported_unchecked: set[tuple[str, str]] = set()

    def read(self, ledger: Ledger, task: WorkflowEcho, progress: Progress, *, overlaps: bool) -> None:
        """Read the calls of a task and of its child workflows that have not been rolled back. Blocks."""
        calls: list[_EarlierCall] = []
        for step in read_calls(ledger, task):
            with suppress(UnreadablePayload):
                arguments = decode_payload(step.input_payload or b"{}")
                target = _find_target(step, arguments)
                calls.append(_EarlierCall(task.workflow_id, progress, overlaps, step.tool_name, arguments, target))
        self._calls[task.workflow_id] = calls
        if progress == "paused":
            self._paused.add(task.workflow_id)

    def forget(self, task: str) -> None:
        """Drop the calls of a task that has ended."""
        self._calls.pop(task, None)

    def find_conflict(self, call: BoundCall) -> EarlierTaskOpen | None:
        """Return the error for a call that an open task's rollback would revert, or None. Warn of one that it might."""
        tool = call.tool
        if not (self._calls or self.how_to_name):
            return None
        earlier = [each for calls in list(self._calls.values()) for each in calls]
        # The earlier calls come from the ledger, so this one is compared in the form that it would have there.
        arguments = decode_payload(encode_payload(dict(call.arguments)))
        contract = tool.contract
        visible = arguments.keys() - set(tool.shape.secrets)
        is_once = declares_effects(contract) and contract.duplicates != ALLOW and not contract.repeatable
        for each in earlier if is_once else ():
            if each.overlaps and each.has(tool.name, arguments, visible):
                return _build_duplicate_error(each)
        # A finished task has no rollback ahead that could revert this call.
        earlier = [each for each in earlier if each.progress != "finished"]
        names = _find_target_names(contract, visible)
        for each in earlier:
            if names is not None and each.has(tool.name, arguments, names):
                return _build_error(each)
        for each in earlier if tool.contract.effect is not Effect.NONE else ():
            is_on_target = each.target and all(value in arguments.values() for value in each.target)
            may_be_reverted = each.tool != tool.name and is_on_target
            key = (each.task, tool.name)
            if may_be_reverted and key not in self._reported:
                self._reported.add(key)
                logger.warning(
                    "%s acts on the same target as a call of %s in the thread's unfinished task %r. If that task is "
                    "rolled back, its undo could revert this call too. Finish that task, or check the target then.",
                    tool.name,
                    each.tool,
                    each.task,
                )
        if names is not None:
            self._warn_of_unchecked(tool.name)
        return None

    def _warn_of_unchecked(self, tool: str) -> None:
        if self.how_to_name:
            _warn_of_generated_id(tool, self.how_to_name)
        for task in list(self._paused):
            if (task, tool) not in self._reported and (task, tool) not in self._reported_unchecked:
                self._reported_unchecked.add((task, tool))
                logger.warning(
                    "%s is called while the thread's task %r is unfinished. If that task later makes an equal call, a "
                    "rollback of either task reverts both calls. Let a task end before you start the thread's next.",
                    tool,
                    task,
                )


def read_calls(ledger: Ledger, task: WorkflowEcho) -> list[StepEvent]:
    """Return the STARTED event of each call that may be in effect in a task or in its child workflows. Blocks.

    If the call has given a result, or was found to have taken effect,
    the event has the status SUCCEEDED and that output.
    """
    statuses = [task]
    seen = {task.workflow_id}
    started: dict[str, StepEvent] = {}  # by attempt
    undone: set[str] = set()
    for status in statuses:  # The list grows.
        first = status.workflow_offset
        last = status.folded_to if status.phase is Phase.SUCCEEDED else NEWEST
        try:
            history = filter_by_run(ledger.history(status.workflow_id, first, last), first)
        except HistoryGone:
            continue
        for _, event in history:
            if isinstance(event, StepEvent):
                if event.status is StepStatus.STARTED and event.side_effect_classification is not Effect.NONE:
                    started[event.attempt] = event
                elif event.status in (StepStatus.FAILED, StepStatus.NOT_EXECUTED):
                    started.pop(event.attempt, None)
                elif event.attempt in started:
                    started[event.attempt] = _with_outcome(started[event.attempt], event)
            elif isinstance(event, Resolution) and event.decision in (Decision.ABSENT, Decision.MARK_ABSENT):
                started = {attempt: each for attempt, each in started.items() if attempt not in event.attempts}
            elif isinstance(event, Resolution) and event.decision is Decision.PRESENT:
                for attempt, each in started.items():
                    if each.step_id == event.step_id and each.status is not StepStatus.SUCCEEDED:
                        started[attempt] = _as_success(each, event.output_payload)
            elif isinstance(event, UndoEvent) and event.status in (UndoStatus.UNDONE, UndoStatus.NOTHING_TO_UNDO):
                undone.add(event.step_id)
            elif isinstance(event, WorkflowEvent) and (id := event.child_workflow_id) and id not in seen:
                seen.add(id)
                child = ledger.last_status(id)
                if child is not None and child.phase not in TURNED_PHASES:
                    statuses.append(child)
    return [step for step in started.values() if step.step_id not in undone]


def _as_success(started: StepEvent, output: bytes | None) -> StepEvent:
    return replace(started, status=StepStatus.SUCCEEDED, output_payload=output, optional=False)


def _with_outcome(started: StepEvent, event: StepEvent) -> StepEvent:
    error = event.error and event.error.type
    started = replace(started, undo_arguments=event.undo_arguments or started.undo_arguments)
    if event.status is StepStatus.SUCCEEDED or error == ACCEPTED:
        return _as_success(started, None if event.payload_digest else event.output_payload)
    return replace(started, optional=True) if error == INTERRUPTED else started  # it has only paused its run


@functools.lru_cache(maxsize=1_024)
def _warn_of_generated_id(tool: str, how_to_name: str) -> None:
    logger.warning(
        "%s is called in the first message of a conversation whose id the framework has generated. If the process dies "
        "and the message is sent again, the late undo of this call can revert the second run's work. %s.",
        tool,
        how_to_name,
    )


def _build_duplicate_error(earlier: _EarlierCall) -> EarlierTaskOpen:
    error = EarlierTaskOpen(
        f"{earlier.tool} was not called, because the thread's {earlier.progress} task {earlier.task!r} has just made "
        "the same call, so this request looks like a duplicate."
    )
    return with_advice(error, "Don't send it again: that task gives the answer.")


def _build_error(earlier: _EarlierCall) -> EarlierTaskOpen:
    task = earlier.task
    state = earlier.progress
    error = EarlierTaskOpen(
        f"{earlier.tool} was not called, because the thread's {state} task {task!r} has made that call too, and a "
        "rollback of that task would revert both."
    )
    error.what_to_do = (
        "Send the request again when that task has ended."
        if state == "running"
        else f"Resume that task or end it with `protection.roll_back({task!r})`, and send the request again."
    )
    return error


def _find_target(step: StepEvent, arguments: Mapping[str, Any]) -> list[Any]:
    """Return the values by which a step's undo finds what it reverts, if they come from the step's arguments."""
    try:
        contract = decode_as(Contract, step.contract or b"")
    except UnreadableRecord:
        return []
    return [arguments[name] for name in _find_target_names(contract, set(arguments)) or ()]


def _find_target_names(contract: Contract, names: set[str]) -> set[str] | None:
    """Return the arguments in which calls must be equal for one's undo to revert the other, or None if it cannot."""
    if contract.undo is None:
        return None
    if contract.restores in (COMPARE, HANDLER):
        return names
    paths = [path for text in contract.undo.arguments.values() for path in paths_read(text)]
    if any(path[:1] == ("output",) for path in paths):
        return None
    used = {"".join(path[1:2]) for path in paths if path[:1] == ("input",)}
    return names if not used or "" in used else used & names  # "" means that the undo reads the whole input
