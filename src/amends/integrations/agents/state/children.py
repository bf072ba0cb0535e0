"""The child workflows that a run has left unfinished, which it hands to the process that resumes it."""

from __future__ import annotations

from collections.abc import Collection, Sequence

from amends.integrations.agents.conversation.notes import Note, OpenChildren, read_notes
from amends.integrations.agents.state.needed_calls import Made
from amends.producers.extension.model import Ledger
from amends.schemas.attributes.children import QUEUED_BY
from amends.schemas.commands import Phase
from amends.schemas.facts import WorkflowEvent, WorkflowStatus


class Children:
    """The children of one run, by workflow id.

    Attributes:
        has_any: Whether the run has started one.
        made: The calls of those that have ended.
        paused: The task id of each paused sub-agent.
        stopped: For each cancelled child, the id of the call that ran it.
        unlisted: Those that an earlier run has left running, and that this run has not continued.
    """

    def __init__(self) -> None:
        self.has_any = False
        self.made: list[Made] = []
        self.paused: dict[str, str | None] = {}
        self.stopped: dict[str, str | None] = {}
        self.unlisted: set[str] = set()
        self._inherited = OpenChildren([], {})

    def add(self, id: str) -> None:
        """Note that a child starts or continues."""
        self.has_any = True
        self.paused.pop(id, None)
        self.stopped.pop(id, None)
        self.unlisted.discard(id)

    def find_paused(self, task: str | None) -> str | None:
        """Return the paused sub-agent that has this task id."""
        return next((id for id, its_task in list(self.paused.items()) if task and its_task == task), None)

    def inherit(self, events: Sequence[object], held: Collection[str], ledger: Ledger) -> None:
        """Take over the children of earlier runs. The `held` ones are rolled back if they are left out. Blocks."""
        lists = (note.open_children for note in reversed(read_notes(events)))
        listed = self._inherited = next(filter(None, lists), self._inherited)
        self.stopped.update(listed.stopped)
        # A run that was killed could not update the list.
        own = (each for each in events if isinstance(each, WorkflowEvent) and QUEUED_BY not in each.attributes)
        last = {each.child_workflow_id: each.status for each in own}
        unclosed = {id for id, status in last.items() if id and status is WorkflowStatus.CHILD_STARTED}
        for id in unclosed.difference(listed.stopped).union(listed.paused).difference(held):
            status = ledger.last_status(id)
            may_be_open = status is None or status.phase is Phase.RUNNING
            if id in listed.paused and may_be_open:
                self.paused[id] = None
            elif status is not None and status.phase is Phase.RUNNING:
                self.unlisted.add(id)

    def build_notes(self, *, is_pausing: bool) -> list[Note]:
        """Return the list if it has changed. Children that were cancelled with the run are continued by its resume."""
        stopped = {id: call for id, call in self.stopped.copy().items() if is_pausing or id in self._inherited.stopped}
        children = OpenChildren(list(self.paused), stopped)
        return [] if children == self._inherited else [Note(open_children=children)]
