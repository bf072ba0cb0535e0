"""Keeps the steps of finished child workflows that an agent can still undo with an `agent_tool`. No I/O.

A processor matches such a call with another workflow's step only by the digests in its STARTED, and a resumed agent no
longer knows which arguments to digest. So a child that succeeds hands these steps to its parent, which saves them for a
resume, and a matching call is copied into the child's workflow (see `reporting`).
"""

from __future__ import annotations

import json
from collections.abc import Iterable, Mapping
from dataclasses import dataclass, field, fields

from amends.schemas.rules.data_flow import UndoTargetIds

_CHILD_STEP = "child_step"  # the attribute of a heartbeat that saves a step


@dataclass(slots=True, eq=False)
class ChildStep:
    """A successful step of a child workflow, or of one below it. It holds no arguments, only their digests.

    Attributes:
        epoch: The child's last epoch.
        deciding: The names of the undo's arguments that can differ between calls.
        undone_by: The step that has undone it, or "".
        copied: The outcomes that have been copied into the child's workflow for this step.
    """

    workflow_id: str
    workflow_offset: int
    epoch: int
    step_id: str
    started_ms: int
    agent_tool: str
    deciding: list[str]
    names: list[str]
    hints: list[str]
    undone_by: str = ""
    copied: list[str] = field(default_factory=list)

    @property
    def target(self) -> UndoTargetIds:
        return UndoTargetIds(frozenset(self.names), frozenset(self.hints))

    def build_note(self) -> dict[str, str]:
        """Return the attributes of the heartbeat that saves this step."""
        return {_CHILD_STEP: json.dumps([getattr(self, each.name) for each in fields(self)])}


class ChildSteps:
    """The steps that the children of one workflow have handed over. Atomic enough for parallel calls."""

    def __init__(self) -> None:
        self._steps: dict[str, ChildStep] = {}

    def all(self) -> tuple[ChildStep, ...]:
        """Return the steps, including those that are undone."""
        return tuple(self._steps.values())

    def add(self, steps: Iterable[ChildStep]) -> list[ChildStep]:
        """Add steps and return the new ones. A child that is entered again hands over the same steps."""
        return [step for step in steps if self._steps.setdefault(step.step_id, step) is step]

    def load(self, attributes: Mapping[str, str]) -> None:
        """Apply a heartbeat, which may hold a note from `ChildStep.build_note`."""
        if _CHILD_STEP in attributes:
            step = ChildStep(*json.loads(attributes[_CHILD_STEP])[: len(fields(ChildStep))])
            self._steps[step.step_id] = step
