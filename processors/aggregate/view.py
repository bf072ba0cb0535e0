"""The part of a workflow that the aggregate's helper modules use, so that they need not import `workflow`."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any, Protocol

from amends.processors.aggregate.coverage_index import CoverageIndex
from amends.processors.aggregate.dependency_graph import DependencyGraph
from amends.processors.aggregate.linear_order import LinearOrder
from amends.processors.aggregate.safeguards.index import SafeguardIndex
from amends.processors.model.state.header import Header
from amends.processors.model.state.step import Step
from amends.schemas.contract import Contract

UndoTargetKey = tuple[str, str | bytes]
"""A tool, and the value by which its undo finds the effect. If two steps share one, either's undo reverts both."""


class WorkflowView(Protocol):
    """A workflow's steps and indexes. `Workflow` satisfies this structurally, and documents each member."""

    header: Header
    steps: list[Step]
    order: list[tuple[int, int]]
    marked: set[int]
    outstanding: set[int]
    undoing: set[int]
    abandoned: set[int]
    coverage: CoverageIndex
    safeguards: SafeguardIndex
    kept_by_target: dict[UndoTargetKey, set[int]]
    marked_by_target: dict[UndoTargetKey, set[int]]

    def contract_of(self, step: Step) -> Contract | None: ...

    def put(self, step: Step) -> None: ...

    def update_relatives(self, **changes: Any) -> None: ...

    def undo_order(self) -> DependencyGraph | LinearOrder: ...

    def waiting(self) -> Mapping[int, int]: ...
