"""Applies `CallIds` to the calls of an open run, and saves it in the run's workflow."""

from __future__ import annotations

import dataclasses
from typing import Any

from amends.integrations.agents.base.adapter import ToolCall
from amends.integrations.agents.conversation.call_ids import CallIds, digest
from amends.integrations.agents.conversation.note_writer import save_notes
from amends.integrations.agents.conversation.notes import Note
from amends.integrations.agents.tools.toolbox import KnownTool
from amends.producers.extension import WorkflowHandle
from amends.tools.arguments.credentials import digest_credentials


class CallNames:
    """Names the calls and the child workflows of one run. No method waits.

    Attributes:
        handle: The run's workflow, once it is open and if it is recorded.
        message: How many later messages have continued the task. A framework may number each one's responses from 0.
    """

    def __init__(self) -> None:
        self.ids = CallIds()
        self.message = 0
        self.handle: WorkflowHandle | None = None

    def rename(self, call: ToolCall) -> ToolCall:
        """Return the call with an id that no other response of the workflow has used."""
        turn = _qualify(self.message, call.turn)
        if not call.id:
            return call
        own = self.ids.for_call(call.id, turn, call.branch)
        if own == call.id:
            return call
        self.save()
        return dataclasses.replace(call, id=own)

    def find_turn(self, call_id: str) -> str | None:
        """Return what identifies the response in which an earlier run made a step, or None if that is unknown."""
        owner = self.ids.find_owner(call_id)
        is_unnamed_turn = any(owner == digest(_qualify(each, None)) for each in range(self.message + 1))
        return None if is_unnamed_turn else owner

    def name_child(self, call: ToolCall, tool: KnownTool, number: int) -> str:
        """Return the last part of the id of a call's child workflow. No secret argument is a part of it."""
        part = self.ids.for_child(call.id or "", number, call.name, omit_secrets(call, tool), omit_marked(call, tool))
        self.save()
        return part

    def save(self, *more: Note, is_last: bool = False) -> None:
        """Record which response has used each id, and then `more` notes, for a process that resumes the run."""
        save_notes(self.handle, lambda: (*self.ids.take_unsaved(), *more), is_last=is_last)


def omit_secrets(call: ToolCall, tool: KnownTool) -> dict[str, Any]:
    """Return the arguments of a call whose digest may be recorded."""
    return digest_credentials(call.name, omit_marked(call, tool))


def omit_marked(call: ToolCall, tool: KnownTool) -> dict[str, Any]:
    """Return the arguments as releases up to 0.9.0 digested them, with those that are only named like credentials."""
    secrets = {name for each in (tool.entry.tool, *tool.tools) for name in each.shape.secrets}
    return {name: value for name, value in call.arguments.items() if name not in secrets}


def _qualify(message: int, turn: str | None) -> str | None:
    return f"{message}>{turn}" if message else turn
