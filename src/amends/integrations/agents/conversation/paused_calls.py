"""Keeps a new task from making a call that the rollback of another task of its thread would revert.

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

from amends.integrations.agents.conversation.task_calls import read_calls
from amends.integrations.agents.errors import EarlierTaskOpen
from amends.integrations.agents.writes.listed_writes import OpenWrite, Progress
from amends.integrations.agents.writes.task_writes import TaskWrites
from amends.producers.extension.model import Call, Ledger, decoded_contract
from amends.schemas.commands import StatusRecord
from amends.schemas.contract import COMPARE, HANDLER, Contract
from amends.schemas.payload.codec import decode_payload, encode_payload
from amends.schemas.payload.placeholders import is_marked_secret
from amends.tools.arguments.expressions import paths_read

logger = logging.getLogger(__name__)


class PausedCalls:
    """Checks a task's calls against those of its thread's open tasks, as of their latest `read`.

    Attributes:
        has_read: Whether any open task has been read. Without that or `how_to_name`, no call needs a check.
        how_to_name: What the user can do if the framework has generated the thread's id for this task, or "".
    """

    def __init__(self, writes: TaskWrites, workflow_id: str) -> None:
        self.how_to_name = ""
        self._writes = writes
        self._id = workflow_id
        self.has_read = False
        self._paused: set[str] = set()
        self._reported: set[tuple[str, str]] = set()  # each is a task and a tool of the new task
        self._reported_unchecked: set[tuple[str, str]] = set()

    def read(self, ledger: Ledger, task: StatusRecord, progress: Progress, *, overlaps: bool) -> None:
        """Read the calls of a task and of its child workflows that have not been rolled back. Blocks."""
        writes = [
            OpenWrite(contract, event, task_id=task.workflow_id, reader=self._id, progress=progress, overlaps=overlaps)
            for event in read_calls(ledger, task)
            if (contract := decoded_contract(event.contract))
        ]
        self.has_read = True
        self._writes.replace(self._list(task.workflow_id), writes)
        if progress == "paused":
            self._paused.add(task.workflow_id)

    def forget(self, task: str) -> None:
        """Drop the calls of a task that has ended."""
        self._writes.replace(self._list(task), ())

    def _list(self, task: str | None = None) -> list[OpenWrite]:
        return [it for it in self._writes.list_of(OpenWrite) if it.reader == self._id and task in (None, it.task_id)]

    def find_conflict(self, call: Call) -> EarlierTaskOpen | None:
        """Return the error for a call that an open task's rollback would revert, or None. Warn of one that it might."""
        # A finished task has no rollback ahead that could revert this call.
        earlier = [each for each in self._list() if each.progress != "finished"]
        if not (earlier or self._paused or self.how_to_name):
            return None
        tool = call.contract.tool_name
        # The earlier calls come from the ledger, so this one is compared in the form that it would have there.
        arguments = decode_payload(encode_payload(dict(call.arguments)))
        visible = {name for name, value in arguments.items() if not is_marked_secret(value)}
        names = _find_target_names(call.contract, visible)
        for each in earlier if names is not None else ():
            has_same_target = all(arguments.get(name) == each.arguments.get(name) for name in names or ())
            if each.contract.tool_name == tool and has_same_target:
                return _build_error(each)
        for each in earlier:
            target = [each.arguments[name] for name in _find_target_names(each.contract, set(each.arguments)) or ()]
            is_on_target = target and all(value in arguments.values() for value in target)
            if is_on_target and each.contract.tool_name != tool and (each.task_id, tool) not in self._reported:
                self._reported.add((each.task_id, tool))
                logger.warning(
                    "%s acts on the same target as a call of %s in the thread's unfinished task %r. If that task is "
                    "rolled back, its undo could revert this call too. Finish that task, or check the target then.",
                    tool,
                    each.contract.tool_name,
                    each.task_id,
                )
        if names is not None:
            self._warn_of_unchecked(tool)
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


@functools.lru_cache(maxsize=1_024)
def _warn_of_generated_id(tool: str, how_to_name: str) -> None:
    logger.warning(
        "%s is called in the first message of a conversation whose id the framework has generated. If the process dies "
        "and the message is sent again, the late undo of this call can revert the second run's work. %s.",
        tool,
        how_to_name,
    )


def _build_error(earlier: OpenWrite) -> EarlierTaskOpen:
    task = earlier.task_id
    state = earlier.progress
    tool = earlier.contract.tool_name
    error = EarlierTaskOpen(
        f"{tool} was not called, because the thread's {state} task {task!r} has made that call too, and a "
        "rollback of that task would revert both."
    )
    error.what_to_do = (
        "Send the request again when that task has ended."
        if state == "running"
        else f"Resume that task or end it with `protection.roll_back({task!r})`, and send the request again."
    )
    return error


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
