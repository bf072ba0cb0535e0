"""Gives each tool call an id that is unique in its workflow. No I/O.

A model's id identifies a call only within one response: some providers send `call_0` every time. The first response
that uses an id owns it, and its call is recorded under that id. In any other response, the id gets a suffix that is
derived from `ToolCall.turn`, so that a process that resumes the response derives the same one.

A run that resumes from a checkpoint learns the owners from heartbeats. They are saved when a run pauses or is stopped,
when an id is first reused, and before a child workflow starts. If an owner was not saved, as by release 0.3.0 or by a
process that was killed before any id was reused, it is taken to be the first response after the resume, which may have
been in progress. If that response is new after all, an equal call with the id is answered from the record. The other
choice could duplicate an effect.
"""

from __future__ import annotations

import hashlib
import json
import re
import threading
from collections.abc import Iterable, Mapping
from typing import Any

from amends.integrations.agents.conversation.notes import Note, read_note
from amends.schemas.facts import StepEvent, WorkflowEvent

_OWNERS_PER_EVENT = 500
_UNKNOWN = "earlier"  # the owner of an id that a response before the resume has used


class CallIds:
    """The owners of the ids that one workflow has used. Thread-safe."""

    def __init__(self) -> None:
        self._owners: dict[str, str] = {}
        self._unsaved: list[str] = []
        self._recorded: set[str] = set()  # the ids of the steps and children of earlier processes
        self._first_turns: dict[str, str | None] = {}  # by branch
        self._lock = threading.RLock()  # the garbage collector may end a run at any point

    def load(self, history: Iterable[object]) -> None:
        """Learn the owners that earlier processes have saved."""
        for event in history:
            if isinstance(event, StepEvent):
                self._recorded.add(event.call_id)
            elif isinstance(event, WorkflowEvent):
                self._recorded.add((event.child_workflow_id or "").removeprefix(f"{event.workflow_id}/"))
                for entry in read_note(event).call_id_owners.split():
                    id, _, owner = entry.partition(":")
                    self._owners.setdefault(id, owner)

    def for_call(self, id: str, turn: str | None, branch: str = "") -> str:
        """Return the id under which to record a call of the response `turn`."""
        if self._recorded:
            # Only the first response after a resume can be the one that recorded the id.
            first_turn = self._first_turns.setdefault(branch, turn)
            if turn != first_turn and self._was_recorded(id):
                self._claim(id, _UNKNOWN)
        return self._claim(id, digest(turn))

    def for_child(
        self, call_id: str, number: int, tool: str, arguments: Mapping[str, Any], former: object = None
    ) -> str:
        """Return the last part of the id of a call's child workflow. Calls of one response can share an id, too."""
        id = f"{call_id}/{number}"
        was_claimed = self._owners.get(digest(id)) == digest([tool, former])  # see `omit_marked`
        return id if was_claimed else self._claim(id, digest([tool, arguments]))

    def find_owner(self, call_id: str) -> str | None:
        """Return the digest of the response that made a recorded step, or None if that was not saved."""
        ends = [match.start() for match in re.finditer("[#/]", call_id)]  # a step's id may extend its call's
        for id in (call_id, *(call_id[:end] for end in reversed(ends))):
            reused, _, claimant = id.rpartition("~")
            is_reuse = claimant.isalnum() and digest(reused) in self._owners
            owner = self._owners.get(digest(id), claimant if is_reuse else None)
            if owner is not None:
                return None if owner == _UNKNOWN else owner
        return None

    def take_unsaved(self) -> list[Note]:
        """Return the notes that save the owners added since the last time."""
        with self._lock:
            entries, self._unsaved = self._unsaved, []
        starts = range(0, len(entries), _OWNERS_PER_EVENT)
        return [Note(call_id_owners=" ".join(entries[start : start + _OWNERS_PER_EVENT])) for start in starts]

    def _was_recorded(self, id: str) -> bool:
        derived = f"{id}#", f"{id}/"  # further steps of the call, its alternatives and its children
        return any(each == id or each.startswith(derived) for each in self._recorded)

    def _claim(self, id: str, claimant: str) -> str:
        key = digest(id)
        with self._lock:
            if key not in self._owners:
                self._owners[key] = claimant
                self._unsaved.append(f"{key}:{claimant}")
            return id if self._owners[key] == claimant else f"{id}~{claimant}"


def digest(value: object) -> str:
    """Return a short digest that is the same in every process."""
    try:
        text = json.dumps(value, sort_keys=True, default=_describe)
    except (TypeError, ValueError):  # keys that JSON cannot hold or sort
        text = ascii(value)
    return hashlib.sha256(text.encode()).hexdigest()[:12]


def _describe(value: object) -> object:
    """Describe an argument that a framework has converted, in a way that is the same in every process."""
    if isinstance(value, set | frozenset):
        return sorted(map(digest, value))
    return type(value).__name__ if type(value).__repr__ is object.__repr__ else repr(value)


def name_call(tool: str, public_arguments: dict[str, Any]) -> str:
    """Return a name that equal calls of a model share. It is the `MADE_BY` of the steps that their code makes."""
    return f"{tool} {digest(public_arguments)}"
