"""What a workflow's header stores about an application's request to undo it after its success."""

from __future__ import annotations

from collections.abc import Mapping
from enum import IntEnum
from typing import NamedTuple

from amends.processors.model.state.base import NOWHERE, Row
from amends.schemas.rules.undo_requests import Intent


class Progress(IntEnum):
    """How far a task's rollback has come, as the next older task of its request hears it."""

    UNDOING = 0
    STALLED = 1  # it has needed an operator
    UNDONE = 2
    LEFT = 3  # it has ended, and a call stays in effect


class UndoOrder(NamedTuple):
    """A task's place among the tasks of the accepted undos that cover it (see `transitions.undo_order`)."""

    accepted: tuple[str, ...] = ()  # the `OLDER_TASKS` of each request that was accepted here
    older: tuple[str, ...] = ()  # the first few `OLDER_TASKS` of each request that covers it
    newer: Mapping[str, int] = {}  # by id, the `Progress` of each task that is undone just before it

    @property
    def awaited(self) -> Progress:
        return Progress(min(self.newer.values(), default=Progress.UNDONE))

    @property
    def is_held(self) -> bool:
        """Whether its undos must wait for those of a newer task."""
        return self.awaited < Progress.UNDONE


class UndoRequest(Row):
    """A task's offer of an undo, and the request that takes it up (see `schemas.rules.undo_requests`)."""

    undo_for_ms: int = 0  # how long after its success it can be undone
    message: str = ""
    continues: str = ""
    intent: Intent | None = None
    undone_by: str = ""
    objection: str = ""
    is_edited: bool = False
    order: UndoOrder | None = None
    withheld_for: str = ""  # why later work may rely on its calls (`Danger.RELIED_ON`)
    silent_since: int = NOWHERE  # the offset of a question to the turn's owner, once its time to answer has passed
