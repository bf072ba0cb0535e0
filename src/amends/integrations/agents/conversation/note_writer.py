"""Writes a run's notes to its workflow."""

from __future__ import annotations

from collections.abc import Callable, Iterable

from amends.integrations.agents.conversation.notes import Note
from amends.producers.extension import WorkflowHandle, clock
from amends.producers.extension.model import workflow_event
from amends.schemas._record import replace
from amends.schemas.commands import Phase
from amends.schemas.facts import WorkflowStatus
from amends.tools.errors import AmendsError


def save_notes(handle: WorkflowHandle | None, build: Callable[[], Iterable[Note]], *, is_last: bool = False) -> None:
    """Queue a heartbeat for each note from `build`, if the workflow can be resumed. Never waits.

    Nothing is written once the run has ended, because a heartbeat would end its pause. `is_last` exempts the notes that
    belong to that end, which a garbage collection defers together with the last heartbeat.
    """
    if handle is None or not handle.is_enforced:
        return
    try:
        if not is_last:
            handle.require_open()
    except AmendsError:
        return
    config = handle.config
    status = handle.status
    if status is None or status.phase is not Phase.RUNNING:
        return
    if handle.find_takeover():  # another run owns the workflow now
        return
    for note in build():
        beat = workflow_event(config, status, WorkflowStatus.HEARTBEAT, clock.wall_ms(), instance=config.instance)
        handle.queue(replace(beat, attributes=note.to_attributes()))
