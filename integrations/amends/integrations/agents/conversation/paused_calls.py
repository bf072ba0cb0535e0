"""Keeps a new task from making a call that the rollback of its thread's paused task would revert.

A paused task is rolled back when its pause expires. If a newer task had set the same value or held the same seat in the
meantime, that rollback would take its work back without a word. So the newer task stops before such a call.

An undo that uses the call's result, such as a booking's id, is taken to revert only its own call. An undo that compares
notices any other write, and so only mistakes an equal call for its own.
"""

from __future__ import annotations

import re
from collections.abc import Mapping
from contextlib import suppress
from typing import Any

from amends.integrations.agents.errors import EarlierTaskOpen
from amends.producers.extension.model import NEWEST, TURNED_PHASES, HistoryGone, Ledger, filter_by_run
from amends.schemas.commands import WorkflowEcho
from amends.schemas.contract import COMPARE, HANDLER, Contract, Effect
from amends.schemas.facts import StepEvent, StepStatus, WorkflowEvent
from amends.schemas.payload.codec import UnreadablePayload, decode_payload, encode_payload
from amends.tools.runner import BoundCall

_INPUT = re.compile(r"\binput\b(?:\.(\w+))?")
_OUTPUT = re.compile(r"\boutput\b")


class PausedCalls:
    """The calls that may be in effect in a thread's paused tasks, as of the start of a new task."""

    def __init__(self) -> None:
        self._calls: dict[str, list[tuple[str, Mapping[str, Any]]]] = {}  # tool -> the task and the arguments

    def read(self, ledger: Ledger, task: WorkflowEcho) -> None:
        """Add the calls of a paused task and of its child workflows that have not been rolled back. Blocks."""
        statuses, seen = [task], {task.workflow_id}
        for status in statuses:  # The list grows.
            first = status.workflow_offset
            try:
                history = filter_by_run(ledger.history(status.workflow_id, first, NEWEST), first)
            except HistoryGone:
                continue
            started: dict[str, StepEvent] = {}
            for _, event in history:
                if isinstance(event, StepEvent):
                    if event.status is StepStatus.STARTED and event.side_effect_classification is not Effect.NONE:
                        started[event.attempt] = event
                    elif event.status in (StepStatus.FAILED, StepStatus.NOT_EXECUTED):
                        started.pop(event.attempt, None)
                elif isinstance(event, WorkflowEvent) and (id := event.child_workflow_id) and id not in seen:
                    seen.add(id)
                    if (child := ledger.last_status(id)) is not None and child.phase not in TURNED_PHASES:
                        statuses.append(child)
            for step in started.values():
                with suppress(UnreadablePayload):
                    arguments = decode_payload(step.input_payload or b"{}")
                    self._calls.setdefault(step.tool_name, []).append((task.workflow_id, arguments))

    def find_conflict(self, call: BoundCall) -> EarlierTaskOpen | None:
        """Return the error for a call that a paused task's rollback would revert, or None."""
        tool = call.tool
        if not (earlier := self._calls.get(tool.name)):
            return None
        arguments = decode_payload(encode_payload(dict(call.arguments)))
        names = _find_target_names(tool.contract, arguments.keys() - set(tool.shape.secrets))
        for task, theirs in earlier:
            if names is not None and all(arguments.get(name) == theirs.get(name) for name in names):
                error = EarlierTaskOpen(
                    f"{tool.name} was not called, because the thread's paused task {task!r} has made that call too, "
                    "and a rollback of that task would revert both."
                )
                error.what_to_do = (
                    f"Resume that task or end it with `protection.roll_back({task!r})`, and send the request again."
                )
                return error
        return None


def _find_target_names(contract: Contract, names: set[str]) -> set[str] | None:
    """Return the arguments in which calls must be equal for one's undo to revert the other, or None if it cannot."""
    if contract.undo is None:
        return None
    if contract.restores in (COMPARE, HANDLER):
        return names
    expressions = " ".join(contract.undo.arguments.values())
    if _OUTPUT.search(expressions):
        return None
    used = set(_INPUT.findall(expressions))
    return names if not used or "" in used else used & names
