"""Remembers the calls that have failed before they could make a step, until a later call makes up for them."""

from __future__ import annotations

from amends.integrations.agents.base.adapter import ToolCall
from amends.integrations.agents.base.ending import CallRecord
from amends.integrations.agents.conversation.note_writer import save_notes
from amends.integrations.agents.conversation.notes import Note
from amends.integrations.agents.tools.toolbox import KnownTool, Toolbox
from amends.producers.extension import WorkflowHandle

_NAME_CHARACTERS_MAX = 64  # of a name that a model has made up


class InvalidCalls:
    """Those calls of one run.

    Attributes:
        tool: The tool of the last attempt at an effect if that had invalid arguments, or else "".
    """

    def __init__(self, handle: WorkflowHandle | None, not_run: dict[str, CallRecord], toolbox: Toolbox) -> None:
        self.tool = ""
        self._turn: str | None = None
        self._handle = handle
        self._not_run = not_run
        self._toolbox = toolbox

    def add(self, name: str, turn: str | None) -> None:
        """Note a call with invalid arguments. It matters unless a later response attempts an effect.

        A tool that does not exist may have been meant to read, so any call in a later response makes up for it.
        """
        if self._toolbox.is_essential(name):
            self._save(name, turn)
            self._not_run[name] = CallRecord(name, False, False, "it had invalid arguments", _turn=turn)
        elif self._toolbox.is_missing(name) and not self.tool:
            self._save(name[:_NAME_CHARACTERS_MAX], turn)

    def make_up(self, call: ToolCall, tool: KnownTool) -> None:
        """Forget the failures that a new call replaces. It must be of a later response, whose model has read them."""
        toolbox = self._toolbox
        if self.tool and (call.turn is None or call.turn != self._turn):
            was_missing = not toolbox.is_essential(self.tool)
            if was_missing or tool.may_have_effects() or toolbox.is_alternative(tool):
                self._save("", None)
        for name, failure in list(self._not_run.items()):
            is_new_try = name == call.name and (call.turn is None or call.turn != failure._turn)
            is_alternative = not failure.error and call.name in toolbox.alternatives().get(name, ())
            if is_new_try or is_alternative:
                self._not_run.pop(name, None)

    def load(self, notes: list[Note], *, is_new_message: bool) -> None:
        """Take over the invalid call of an earlier run. A new message's responses may be numbered from 0 again."""
        for note in notes:
            if note.invalid_call:
                self.tool, self._turn = note.invalid_call
        if is_new_message:
            self._turn = None

    def describe(self) -> str:
        """Return what was wrong with the call of `tool`."""
        return "named no known tool" if self._toolbox.is_missing(self.tool) else "had invalid arguments"

    def _save(self, name: str, turn: str | None) -> None:
        self.tool = name
        self._turn = turn
        save_notes(self._handle, lambda: [Note(invalid_call=(name, turn))])
