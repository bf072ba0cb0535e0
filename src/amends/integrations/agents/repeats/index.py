"""Keeps one run's part of the list of its task's writes, and saves what a resume needs of it. No method waits."""

from __future__ import annotations

import json
import logging
from collections.abc import Iterable, Mapping, Sequence
from typing import Any

from amends.integrations.agents.base.adapter import ToolCall
from amends.integrations.agents.base.ending import CallRecord
from amends.integrations.agents.conversation.call_ids import digest
from amends.integrations.agents.conversation.note_writer import save_notes
from amends.integrations.agents.conversation.notes import Note, SavedCall, read_notes
from amends.integrations.agents.repeats.journal import Journal
from amends.integrations.agents.repeats.returned_errors import ReturnedErrors
from amends.integrations.agents.tools.toolbox import KnownTool, Route, declares_effects
from amends.integrations.agents.writes.listed_writes import Member, RunWrite
from amends.integrations.agents.writes.task_writes import TaskWrites
from amends.producers.extension import WorkflowHandle
from amends.producers.extension.model import Call
from amends.schemas._record import replace
from amends.schemas.contract import REFUSE, RESULT, Contract, Effect, Idempotency
from amends.schemas.facts import StepEvent, StepStatus
from amends.schemas.payload.codec import decoded_form, encode_payload
from amends.schemas.rules.data_flow import ids_in
from amends.schemas.rules.repeats import Fate, may_overlap, sets_value
from amends.tools.arguments.credentials import digest_credentials
from amends.tools.arguments.resource_keys import resource_digests

logger = logging.getLogger(__name__)

_CALLS_PER_EVENT = 50

# These codes are stored in `Note.change`.
_OVERWRITTEN = "overwritten"
_UNDONE = "undone"
_IN_DOUBT = "in doubt"


class CallIndex:
    """The calls of a task, as one of its runs sees them. Atomic enough for parallel calls.

    Args:
        parent: The index of the run whose child this run is.
        shared: The index of the run whose sub-agent this run is.
    """

    def __init__(
        self, workflow_id: str, handle: WorkflowHandle | None, parent: CallIndex | None, shared: CallIndex | None
    ) -> None:
        self._above = above = parent or shared
        self.writes: TaskWrites = above.writes if above else TaskWrites()
        lineage = (*above.member.lineage, workflow_id) if above else (workflow_id,)
        self.member: Member = Member(lineage, shared.member.team if shared else workflow_id)
        self.journal = Journal(self)
        self._handle = handle
        self._own: dict[str, RunWrite] = {}  # by attempt
        self._changes: dict[str, str] = {}  # by step id, the last `Note.change`
        self._saved: dict[RunWrite, SavedCall] = {}
        self._agent_tools: set[str] = above._agent_tools if above else set()  # also the tools that the undos cover
        self.returned_errors: ReturnedErrors | None = None
        if handle is not None and handle.is_enforced:
            self.returned_errors = ReturnedErrors(handle, self.journal, parent.returned_errors if parent else None)

    def identify(self, call: Call, turn: str | None) -> Call:
        """Return the call, with an id of its own if it is a rewrite or a retry after an error in words."""
        assert self._handle is not None
        contract = call.contract
        id = call.tool_call_id
        if not id:
            return call
        own = None
        if contract.captures and contract.duplicates == RESULT:
            touches = resource_digests(contract, call.arguments)
            own = _name_rewrite(self.journal.calls(), id, self._handle.digest(call), touches)
        may_be_retry = self.journal.has_error_text and contract.duplicates != REFUSE
        if own is None and may_be_retry:
            digest = self._handle.digest(call)
            own = _name_retry(self.journal.calls(), id, digest, turn) if is_unresolvable(contract) else None
        return call if own is None else replace(call, call_id=own, tool_call_id=None)

    # --- the run's calls --------------------------------------------------------------------------------------------

    def begin(self, event: StepEvent, contract: Contract, record: CallRecord) -> None:
        """Add an attempt from its STARTED event."""
        if event.attempt not in self._own:
            write = RunWrite(contract, event, record=record, holder=self.member.id, team=self.member.team)
            self._own[event.attempt] = write
            self.writes.add(write)
            if self.journal.reworded:
                self.journal.note_insisting(event)
        if contract.undo is not None and contract.undo.agent_tool:
            self._agent_tools.update((contract.undo.agent_tool, *contract.undo.covers))

    def end(self, event: StepEvent) -> None:
        """Apply the outcome of an attempt."""
        write = self._own.get(event.attempt)
        if write is not None and (write.outcome is None or not write.has_succeeded):
            write.outcome = event

    def drop(self, attempt: str) -> None:
        """Forget an attempt that was not made."""
        if (write := self._own.pop(attempt, None)) is not None:
            self.writes.replace((write,), ())

    def list_equal(self, digest: str) -> list[RunWrite]:
        """Return this workflow's attempts of a call, oldest first."""
        return [each for each in tuple(self._own.values()) if each.started.call_digest == digest]

    def note_pass(self, tool: KnownTool, call: ToolCall, *, has_steps: bool) -> None:
        """Note what a call may have done to the calls of the runs above, whether or not it has succeeded."""
        contract = tool.entry.contract
        if contract.tool_name in self._agent_tools and (not has_steps or contract.effect is Effect.NONE):
            event = _build_event(self.member.id, call.id or "", contract.tool_name, call.arguments)
            record = CallRecord(contract.tool_name, False)  # it has no step, so it can only cause doubt
            self.writes.add(RunWrite(contract, event, record=record, holder=self.member.id, team=""))
        if self._above is not None:
            self._save_changes_above()

    def note_success(self, tool: KnownTool, call: ToolCall, value: Any, records: Sequence[CallRecord]) -> None:
        """Keep what the model has got from its own tool, for the task's other agents."""
        key = build_key(tool, call)
        for write in tuple(self._own.values()) if key else ():
            if write.contract.tool_name == tool.entry.tool.name and any(each is write.record for each in records):
                write.key = key
                write.value = value
                # The key leaves out secrets and only approximates other objects, so different calls could share it.
                has_secret = not set(tool.entry.tool.shape.secrets).isdisjoint(call.arguments)
                write.is_vague = has_secret or not _is_json(call.arguments)
                if len(self.writes.makers) > 1:
                    self._warn_if_made_twice(write)

    def hand_over(self, *, is_parent_running: bool) -> None:
        """Note that this run has succeeded, so that its calls now belong to the run above it."""
        above = self._above
        if is_parent_running and above is not None:
            for write in self._list_held():
                above._warn_if_made_twice(write)
            for write in self._list_held():
                write.holder = above.member.id
            self._save_changes_above()
            above.save()

    def _list_held(self) -> list[RunWrite]:
        return [each for each in self.writes.list_of(RunWrite) if each.holder == self.member.id]

    def _warn_if_made_twice(self, new: RunWrite) -> None:
        for old in self._list_held() if new.key else ():
            is_equal = old.contract.tool_name == new.contract.tool_name and old.key == new.key
            if not is_equal or old.maker == new.maker or old.record.succeeded != new.record.succeeded:
                continue
            if not (self.writes.find_fate(old, self._as_other()) or self.writes.find_fate(new, self._as_other())):
                logger.warning(
                    "workflows %r and %r of one task have both called %s with the same arguments, so it has run twice. "
                    "Sub-agents that run at the same time or have their own `protect` do not see each other's calls. "
                    "If the second effect is not wanted, undo it, and protect only the outer agent or delegate one job "
                    'at a time. If it is, declare duplicates="allow".',
                    old.maker,
                    new.maker,
                    new.contract.tool_name,
                )
                return

    def _as_other(self) -> Member:
        """Return the view of a sub-agent that this run may yet start."""
        return Member((*self.member.lineage, ""), self.member.team)

    # --- resumes ----------------------------------------------------------------------------------------------------

    def save(self, *, is_last: bool = False) -> None:
        """Record the calls that the task's other agents must not repeat after a resume."""
        save_notes(self._handle, self._take_unsaved, is_last=is_last)

    def _take_unsaved(self) -> list[Note]:
        entries = []
        for write in self._list_held():
            if write.key and write.record.succeeded:
                contract = write.contract
                is_fragile = contract.captures or contract.tool_name in self._agent_tools
                is_fragile = is_fragile or bool(contract.undo and contract.undo.agent_tool)
                # The fate of the run's own calls follows from its events.
                is_in_doubt = write.maker != self.member.id and bool(self.writes.find_fate(write, self._as_other()))
                flags = is_in_doubt, write.is_vague or is_fragile, write.team != self.member.team
                entry = SavedCall(contract.tool_name, write.key, write.maker, *flags)
                if self._saved.get(write) != entry:
                    self._saved[write] = entry
                    entries.append(entry)
        starts = range(0, len(entries), _CALLS_PER_EVENT)
        return [Note(calls_done=tuple(entries[start : start + _CALLS_PER_EVENT])) for start in starts]

    def _save_changes_above(self) -> None:
        above = self._above
        while above is not None:
            save_notes(above._handle, above._take_changes)
            above = above._above

    def _take_changes(self) -> list[Note]:
        """Return a note for each of this workflow's steps that the runs below it have newly changed."""
        notes = []
        others = [each.contract for each in self.writes.list_of(RunWrite) if each.maker != self.member.id]
        has_overwrite = any(each.captures for each in others)
        has_undo = any(each.tool_name in self._agent_tools for each in others)
        for write in tuple(self._own.values()):
            contract = write.contract
            may_be_overwritten = contract.captures and has_overwrite
            is_fragile = may_be_overwritten or has_undo or contract.tool_name in self._agent_tools
            fate = self.writes.find_fate(write, self.member) if is_fragile and write.has_succeeded else Fate.IN_EFFECT
            change = _OVERWRITTEN if contract.captures else _IN_DOUBT
            if fate is Fate.TAKEN_BACK and not (contract.captures and sets_value(contract, write.started.touches)):
                change = _UNDONE
            if fate and self._changes.get(write.started.step_id) != change:
                self._changes[write.started.step_id] = change
                notes.append(Note(changed_step=write.started.step_id, change=change))
        return notes

    def load(self, history: Iterable[object]) -> None:
        """Learn what earlier processes have saved. The journal must have loaded their calls."""
        entries: dict[tuple[str, str, str], SavedCall] = {}
        for note in read_notes(history):
            entries |= {(each.tool, each.key, each.maker): each for each in note.calls_done}  # the last one is valid
            if note.changed_step:
                self._changes[note.changed_step] = note.change or _IN_DOUBT
        for write in self._own.values():
            if change := self._changes.get(write.started.step_id):
                write.noted = Fate.TAKEN_BACK if change == _UNDONE else Fate.IN_DOUBT
        for each in entries.values():
            write = self._summarize(each)
            self._saved[write] = each
            self.writes.add(write)

    def _summarize(self, saved: SavedCall) -> RunWrite:
        return RunWrite(
            Contract(saved.tool, Effect.COMPENSABLE),
            _build_event(saved.maker, f"{saved.maker}/{saved.key}", saved.tool, {}),
            record=CallRecord(saved.tool, True, True),
            holder=self.member.id,
            team="" if saved.is_unshared else self.member.team,
            noted=Fate.IN_DOUBT if saved.is_in_doubt else Fate.IN_EFFECT,
            key=saved.key,
            is_vague=saved.is_vague,
            is_summary=True,
            is_copy=saved.maker == self.member.id,
        )


def build_key(tool: KnownTool, call: ToolCall) -> str:
    """Return the `key` of a `SavedCall`, or "" if another agent's equal call of this tool is no repeat."""
    is_one_step = tool.route in (Route.BY_NAME, Route.DECORATED)
    if not (is_one_step and declares_effects(tool.entry.contract) and tool.repeats_by_arguments):
        return ""
    secrets = tool.entry.tool.shape.secrets
    arguments = {name: value for name, value in call.arguments.items() if name not in secrets}
    return digest(digest_credentials(call.name, arguments))


def _build_event(workflow_id: str, step_id: str, tool_name: str, arguments: Mapping[str, Any]) -> StepEvent:
    """Return a STARTED that stands for a call whose own is not known. It is never written."""
    payload = encode_payload(dict(arguments))
    uses = ids_in(decoded_form(arguments))
    return StepEvent(workflow_id, step_id, "", 0, StepStatus.STARTED, tool_name, input_payload=payload, uses=uses)


def _is_json(arguments: Mapping[str, Any]) -> bool:
    try:
        json.dumps(dict(arguments))
    except (TypeError, ValueError, RecursionError):
        return False
    return True


def is_unresolvable(contract: Contract) -> bool:
    """Return whether neither a probe nor a repeat can show what a call with an unknown outcome did."""
    return contract.probe is None and contract.call.idempotency is Idempotency.NEITHER


def _name_rewrite(every: Sequence[CallRecord], tool_call_id: str, digest: str, touches: tuple[str, ...]) -> str | None:
    """Return a call id of its own for a write that equals an earlier one, if another write came in between.

    The third of the writes A, B, A is not a repeat: answering it from the record would leave B in place.
    """
    calls = [call for call in every if call._overwrites and may_overlap(call._touches, touches)]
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
