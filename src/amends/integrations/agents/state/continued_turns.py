"""The interrupted turns whose work a run goes on with, so that one undo covers them all."""

from __future__ import annotations

from collections.abc import Collection

from amends.integrations.agents.conversation.call_names import CallNames
from amends.integrations.agents.conversation.notes import Note
from amends.schemas.rules.undo_requests import shorten


class ContinuedTurns:
    """Those turns of one run.

    Args:
        retried: The workflow ids of the turns whose Retry the run is.

    Attributes:
        text: The shortened ids of all of them, as the ledger has them.
    """

    def __init__(self, retried: Collection[str], names: CallNames, *, can_be_undone: bool) -> None:
        self.text = " ".join(map(shorten, retried))
        self._retried = retried
        self._apart: set[str] = set()
        self._names = names
        self._can_be_undone = can_be_undone

    def add(self, id: str) -> None:
        """Record that the run goes on with the work of an interrupted turn."""
        if self._can_be_undone and shorten(id) not in self.text and id not in self._apart:
            self.text += f" {shorten(id)}"
            self._names.save(Note(continues=self.text))

    def keep_apart(self, id: str) -> None:
        """Leave an interrupted turn to its own undo, unless the run is its Retry."""
        self._apart.add(id)
        if shorten(id) in self.text and id not in self._retried:
            self.text = self.text.replace(f" {shorten(id)}", "")
            self._names.save(Note(continues=self.text or " "))  # an empty note is not written
