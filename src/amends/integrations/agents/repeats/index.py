"""Answers "was this call already made?" for one run and the agents above it. No method waits."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence
from dataclasses import replace

from amends.integrations.agents.adapter import ToolCall
from amends.integrations.agents.conversation.note_writer import save_notes
from amends.integrations.agents.ending import CallRecord
from amends.integrations.agents.journal import Journal
from amends.integrations.agents.repeats.other_agents import DoneCall, Repeats
from amends.integrations.agents.repeats.own_calls import Changes
from amends.integrations.agents.returned_errors import ReturnedErrors
from amends.integrations.agents.toolbox import KnownTool
from amends.producers.extension import WorkflowHandle
from amends.producers.extension.model import Call, CallFlow
from amends.schemas.contract import ALLOW, REFUSE, RESULT, Contract, Idempotency


class CallIndex:
    """The calls of a task, as one of its runs sees them. A call passes these questions in order.

    1. `find_other`: Has another agent of the task made it? Then it gets that result.
    2. `identify`: Is it equal to an earlier call of this run, but meant as a new one? Then it gets an id of its own.
    3. `check_effect`: Is the effect of that earlier call gone? Then it also gets an id of its own.

    The producer's call log answers any remaining equal call from the record.

    Args:
        parent: The index of the run whose child this run is.
        shared: The index of the run whose sub-agent this run is.
    """

    def __init__(
        self, workflow_id: str, handle: WorkflowHandle | None, parent: CallIndex | None, shared: CallIndex | None
    ) -> None:
        self._changes = Changes()
        self.journal = Journal(self._changes)
        self.of_task: Repeats = Repeats(workflow_id, None if shared is None else shared.of_task)
        self._handle = handle
        self._parent = parent
        self._shared = shared
        self.returned_errors: ReturnedErrors | None = None
        if handle is not None and handle.is_enforced:
            self.returned_errors = ReturnedErrors(handle, self.journal, parent.returned_errors if parent else None)

    def find_other(self, tool: KnownTool, call: ToolCall) -> DoneCall | None:
        """Return the call of another agent that this one repeats."""
        return self.of_task.find(tool, call)

    def identify(self, call: Call, turn: str | None) -> Call:
        """Return the call, with an id of its own if it is a rewrite or a retry after an error in words."""
        assert self._handle is not None
        contract = call.contract
        id = call.tool_call_id
        if not id:
            return call
        own = None
        if contract.captures and contract.duplicates == RESULT:
            own = _name_rewrite(self.journal.calls(), id, self._handle.digest(call))
        may_be_retry = self.journal.has_error_text and contract.duplicates != REFUSE
        if own is None and may_be_retry:
            digest = self._handle.digest(call)
            own = _name_retry(self.journal.calls(), id, digest, turn) if is_unresolvable(contract) else None
        return call if own is None else replace(call, call_id=own, tool_call_id=None)

    def check_effect(self, call: Call, proceed: Callable[[Call, str], CallFlow]) -> CallFlow:
        """Return the flow of a call. `proceed` also receives why a recorded result may be out of date, or ""."""
        contract = call.contract
        handle = self._handle
        changes = self._changes
        may_repeat = call.tool_call_id and call.call_id is None and contract.duplicates != ALLOW
        is_known = may_repeat and not contract.repeatable and changes.has_tool(contract.tool_name)
        if not is_known:
            return proceed(call, "")
        if handle is None or not handle.is_enforced:
            return proceed(call, "")

        def check() -> CallFlow:
            bytes_max = handle.config.limits.captured_bytes_max
            checked = yield from changes.check_repeat(call, handle.digest(call), self.journal.inherited, bytes_max)
            return (yield from proceed(*checked))

        return check()

    def note_attempts(self, tool: KnownTool, records: Iterable[CallRecord]) -> None:
        """Note which earlier calls of the task a call may have reverted, whether or not it has succeeded."""
        self._tell_ancestors(has_succeeded=False)
        self.of_task.note_attempt(tool, records)

    def hand_over(self, *, is_parent_running: bool) -> None:
        """Note that this run has succeeded, so that its calls now belong to the run above it."""
        self._tell_ancestors(has_succeeded=True)
        above = self._parent or self._shared
        if not is_parent_running or above is None:
            return
        if self._parent is not None:
            above.of_task.compare_child(self.of_task)
        self.of_task.hand_over()
        above.save()

    def save(self, *, is_last: bool = False) -> None:
        """Record the calls that the task's other agents must not repeat after a resume."""
        save_notes(self._handle, self.of_task.take_unsaved, is_last=is_last)

    def _tell_ancestors(self, *, has_succeeded: bool) -> None:
        for attempt in self._changes.take_unreported(again=has_succeeded):
            above = self._parent
            while above is not None:
                is_kept = attempt.contract.undo is None or (has_succeeded and above is self._parent)
                # The changes are applied here, because `save_notes` does not always call its function.
                notes = list(above._changes.apply(attempt, is_kept=is_kept))
                save_notes(above._handle, notes.copy)
                above = above._parent


def is_unresolvable(contract: Contract) -> bool:
    """Return whether neither a probe nor a repeat can show what a call with an unknown outcome did."""
    return contract.probe is None and contract.call.idempotency is Idempotency.NEITHER


def _name_rewrite(every: Sequence[CallRecord], tool_call_id: str, digest: str) -> str | None:
    """Return a call id of its own for a write that equals an earlier one, if another write came in between.

    The third of the writes A, B, A is not a repeat: answering it from the record would leave B in place.
    """
    calls = [call for call in every if call._overwrites]
    own = f"{tool_call_id}#{digest}"
    equal = [call for call in calls if call._digest == digest]
    if not equal or any(call._call_id == tool_call_id for call in equal):
        return None
    if any(call._call_id == own for call in equal):
        return own
    last = equal[-1]
    if not last.succeeded:  # a retry of a rewrite must not match the first write
        return last._call_id if last._call_id.endswith(f"#{digest}") else None
    has_later_write = any(call._began > last._began and call.took_effect is not False for call in calls)
    return own if has_later_write else None


def _name_retry(calls: Sequence[CallRecord], tool_call_id: str, digest: str, turn: str | None) -> str | None:
    """Return a call id of its own for a model's retry, if every earlier try was answered with an error in words.

    The tool has told the model that it failed, so the retry runs as it would without amends. The earlier tries stay
    unknown. A try that gave no answer, as after a timeout, still prevents a retry.
    """
    equal = [call for call in calls if call._digest == digest]
    own = f"{tool_call_id}#again"
    if any(call._call_id == own for call in equal):
        return own
    tries = [call for call in equal if call._is_error_text and call.took_effect is None]
    for call in tries:
        is_same_response = turn is not None and call._turn == turn
        if call._call_id == tool_call_id or is_same_response:
            return None  # the model has not read that error
    steps = {call._step_id for call in tries}
    has_only_errors = steps and all(call._step_id in steps or call.took_effect is False for call in equal)
    return own if has_only_errors else None
