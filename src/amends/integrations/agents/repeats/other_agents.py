"""Finds the calls that another agent of the same task has already made. No I/O.

A workflow recognises only its own repeats, and each sub-agent has a workflow of its own. A parent that delegates a job
again would therefore pay a refund twice. So a run sees the successful calls of the runs above it, and those of their
sub-agents and its own that have succeeded. A failure undoes none of these unless it undoes the run too.

An earlier call is in doubt if an undo's `agent_tool` or another write with a before-image may have reverted it since.
After a resume, it is also in doubt if it has such a contract, or arguments that are secret or not JSON. An equal call
then runs, with a warning.

Sub-agents that run at the same time do not share their calls, because either may yet fail and undo its own. Neither
does an agent with its own `protect`. Both equal calls then run, and a warning is logged once one workflow holds both.
Calls by a tool's own code are not compared.
"""

from __future__ import annotations

import json
import logging
from collections.abc import Iterable, Mapping
from dataclasses import dataclass, field, replace
from typing import Any

from amends.integrations.agents.adapter import ToolCall
from amends.integrations.agents.conversation.call_ids import digest
from amends.integrations.agents.conversation.notes import Note, SavedCall, read_notes
from amends.integrations.agents.ending import CallRecord
from amends.integrations.agents.toolbox import KnownTool, Route, declares_effects

logger = logging.getLogger(__name__)

_CALLS_PER_EVENT = 50


@dataclass(slots=True, eq=False)
class DoneCall:
    """A successful call.

    Attributes:
        maker: The workflow that made the call.
        holder: The workflow whose rollback would undo it: its maker, or the parent once that has succeeded.
        arguments: The arguments, or None if only the `key` is known. The `value` is then unknown too.
        key: A digest of the arguments that are not secret, or "" until `find_key` has computed it.
        is_in_doubt: Whether a later call may have reverted it.
        is_vague: Whether it was loaded after a resume, and its key does not show that an equal call is a repeat.
    """

    tool: str
    maker: str
    holder: str
    arguments: Mapping[str, Any] | None = field(default=None, repr=False)
    value: Any = field(default=None, repr=False)
    key: str = ""
    secrets: frozenset[str] = frozenset()
    records: tuple[CallRecord, ...] = ()
    overwrites: bool = False
    is_in_doubt: bool = False
    is_vague: bool = False
    is_saved: bool = False

    def find_key(self) -> str:
        """Return the `key`."""
        self.key = self.key or _build_key(self.arguments or {}, self.secrets)
        return self.key


class Repeats:
    """One run's view of the calls of its task. Each method is atomic enough for parallel calls, so there is no lock."""

    def __init__(self, workflow_id: str, parent: Repeats | None) -> None:
        self._id = workflow_id
        self._parent = parent
        self._lineage: frozenset[str] = frozenset({workflow_id, *(parent._lineage if parent else ())})
        self._calls: list[DoneCall] = parent._calls if parent else []
        self._undoing: set[str] = parent._undoing if parent else set()  # the `agent_tool` of each undo
        self._undoable: set[str] = parent._undoable if parent else set()  # the tools whose calls those revert
        self._unshared: list[DoneCall] = []  # the calls of succeeded children that have their own `protect`

    def find(self, tool: KnownTool, call: ToolCall) -> DoneCall | None:
        """Return the call of another agent that this one repeats."""
        name = tool.entry.tool.name
        seen = [each for each in self._calls if each.tool == name and each.holder in self._lineage]
        if all(each.maker == self._id for each in seen) or not _can_repeat(tool):
            return None
        key = _build_key(call.arguments, _find_secrets(tool))
        equal = [each for each in seen if _is_equal(each, call.arguments, key)]
        equal = [each for each in equal if all(one.succeeded for one in each.records)]
        if not equal:
            return None
        last = equal[-1]
        if last.maker == self._id:  # the workflow recognises its own repeats
            return None
        if not (last.is_in_doubt or last.is_vague):
            return last
        logger.warning(
            "workflow %r calls %s, although workflow %r of the same task has made an equal call. amends cannot tell "
            'whether this is a repeat, so the tool runs again. If that is intended, declare duplicates="allow".',
            self._id,
            name,
            last.maker,
        )
        return None

    def note_attempt(self, tool: KnownTool, records: Iterable[CallRecord]) -> None:
        """Doubt the earlier calls that a call may have reverted, whether or not it has succeeded."""
        contracts = [each.contract for each in tool.tools]
        for contract in contracts:
            if contract.undo is not None and contract.undo.agent_tool:
                self._undoing.add(contract.undo.agent_tool)
                self._undoable.update((contract.tool_name, *contract.undo.covers))
        names = {tool.entry.name, *(each.tool_name for each in contracts), *(each.tool for each in records)}
        is_undoing = not names.isdisjoint(self._undoing)
        is_undoable = not names.isdisjoint(self._undoable)
        overwrites = any(each.captures for each in contracts)
        may_revert = is_undoing or is_undoable or overwrites
        if not may_revert:
            return
        for each in tuple(self._calls):
            may_undo = is_undoing and each.tool in self._undoable
            may_redo = is_undoable and each.tool in self._undoing
            may_overwrite = overwrites and each.overwrites
            may_be_reverted = may_undo or may_redo or may_overwrite
            if may_be_reverted and not each.is_in_doubt:
                each.is_in_doubt = True
                each.is_saved = False

    def note_success(self, tool: KnownTool, call: ToolCall, value: Any, records: Iterable[CallRecord]) -> None:
        """Remember a call of this run."""
        if _can_repeat(tool):
            done = DoneCall(tool.entry.tool.name, self._id, self._id, call.arguments, value)
            done.records = tuple(each for each in records if not each._is_handled)
            done.secrets = _find_secrets(tool)
            done.overwrites = bool(tool.entry.contract.captures)
            self._warn_if_made_twice(done)
            self._calls.append(done)

    def compare_child(self, child: Repeats) -> None:
        """Warn of the calls that this run and a child that has succeeded have both made. Call it before `hand_over`."""
        held = child._list_held()
        for each in held:
            self._warn_if_made_twice(each)
        unshared = child._unshared if child._parent is self else held
        self._unshared += [replace(each, holder=self._id, is_saved=False) for each in unshared]

    def _list_held(self) -> list[DoneCall]:
        held = (*(each for each in tuple(self._calls) if each.holder == self._id), *self._unshared)
        return [each for each in held if not each.is_in_doubt and all(one.succeeded for one in each.records)]

    def _warn_if_made_twice(self, new: DoneCall) -> None:
        for old in self._list_held():
            is_same_tool_elsewhere = old.tool == new.tool and old.maker != new.maker
            if is_same_tool_elsewhere and _is_equal(old, new.arguments, new.find_key()):
                logger.warning(
                    "workflows %r and %r of one task have both called %s with the same arguments, so it has run twice. "
                    "Sub-agents that run at the same time or have their own `protect` do not see each other's calls. "
                    "If the second effect is not wanted, undo it, and protect only the outer agent or delegate one job "
                    'at a time. If it is, declare duplicates="allow".',
                    old.maker,
                    new.maker,
                    new.tool,
                )
                return

    def hand_over(self) -> None:
        """Note that this sub-agent has succeeded, so that its calls now belong to its parent."""
        for each in tuple(self._calls):
            if each.holder == self._id and self._parent is not None:
                each.holder = self._parent._id
                each.is_saved = False

    def take_unsaved(self) -> list[Note]:
        """Return the notes that save this run's calls since the last time."""
        entries = []
        for calls in (self._calls, self._unshared):
            for each in tuple(calls):
                needs_saving = each.holder == self._id and not each.is_saved
                if needs_saving and all(one.succeeded for one in each.records):
                    each.is_saved = True
                    flags = each.is_in_doubt, self._is_vague(each), calls is self._unshared
                    entries.append(SavedCall(each.tool, each.find_key(), each.maker, *flags))
        starts = range(0, len(entries), _CALLS_PER_EVENT)
        return [Note(calls_done=tuple(entries[start : start + _CALLS_PER_EVENT])) for start in starts]

    def _is_vague(self, call: DoneCall) -> bool:
        arguments = call.arguments or {}
        is_fragile = call.overwrites or call.tool in self._undoable or call.tool in self._undoing
        if call.is_vague or is_fragile:
            return True
        # The key leaves out secrets and only approximates other objects, so different calls could share it.
        return not call.secrets.isdisjoint(arguments) or not _is_json(arguments)

    def load(self, history: Iterable[object]) -> None:
        """Learn the calls that earlier processes have saved. A call's last entry replaces its earlier ones."""
        entries: dict[tuple[str, str, str], SavedCall] = {}
        for saved in (each for note in read_notes(history) for each in note.calls_done):
            identity = (saved.tool, saved.key, saved.maker)
            entries.pop(identity, None)  # the call takes the position of its last entry
            entries[identity] = saved
        for tool, key, maker, is_in_doubt, is_vague, is_unshared in entries.values():
            call = DoneCall(tool, maker, self._id, key=key, is_in_doubt=is_in_doubt, is_vague=is_vague, is_saved=True)
            (self._unshared if is_unshared else self._calls).append(call)


def _can_repeat(tool: KnownTool) -> bool:
    is_one_step = tool.route in (Route.BY_NAME, Route.DECORATED)
    return is_one_step and declares_effects(tool.entry.contract) and tool.repeats_by_arguments()


def _find_secrets(tool: KnownTool) -> frozenset[str]:
    return frozenset(tool.entry.tool.shape.secrets)


def _build_key(arguments: Mapping[str, Any], secrets: frozenset[str]) -> str:
    return digest({name: value for name, value in arguments.items() if name not in secrets})


def _is_equal(done: DoneCall, arguments: Mapping[str, Any] | None, key: str) -> bool:
    try:
        if done.find_key() != key:
            return False
        has_only_key = done.arguments is None or arguments is None
        return has_only_key or done.arguments == arguments
    except Exception:  # an argument that a framework has converted can define any comparison
        return False


def _is_json(arguments: Mapping[str, Any]) -> bool:
    try:
        json.dumps(dict(arguments))
    except (TypeError, ValueError, RecursionError):
        return False
    return True
