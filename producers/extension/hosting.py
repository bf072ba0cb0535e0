"""A runtime for a host, such as the sandbox, that runs all of amends in this process and controls time."""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections.abc import Callable, Mapping
from contextlib import AbstractContextManager
from functools import partial
from typing import TYPE_CHECKING, Any

from amends.producers.execution.condition import SharedCondition
from amends.producers.execution.heartbeat import serve
from amends.producers.execution.runtime import Runtime
from amends.producers.execution.scope import Scope
from amends.producers.extension.handle import WorkflowHandle
from amends.producers.model.ledger import Ledger
from amends.schemas.contract import Contract

if TYPE_CHECKING:
    from amends.producers.settings import ProducerSettings

ToolBody = Callable[[str], Any]
"""Runs a tool with an idempotency key. For an async tool, it returns an awaitable."""


class HostedWorkflow(WorkflowHandle):
    """The handle with which a host also controls a workflow's waits and heartbeats."""

    __slots__ = ()

    @property
    def is_alive(self) -> bool:
        """Whether the agent is entering the block or is still in it."""
        return not self._scope.is_closed

    @property
    def is_idle(self) -> bool:
        """Whether the block has ended and has no background work left."""
        return self._scope.is_closed and self._scope.idle()

    def wrap_waits[C: SharedCondition](self, wrap: Callable[[SharedCondition], C]) -> C:
        """Replace the condition on which the workflow waits for the processor and the ledger. Return the new one."""
        wrapped = self._scope.status.changed = wrap(self._scope.status.changed)
        return wrapped

    def serve(self, ledger: Ledger) -> None:
        """Send the heartbeats that are due and retry the pending writes, as the heartbeat thread would do soon."""
        serve(self._scope, ledger)


class HostedRuntime(Runtime, ABC):
    """A runtime that shows its workflows and their tools' invocations to a subclass.

    Attributes:
        undo_connections: The connections of the compensator in this process, which a gate checks.
    """

    def __init__(
        self, settings: ProducerSettings, ledger: Callable[[], Ledger], undo_connections: Mapping[str, object]
    ) -> None:
        super().__init__(settings, ledger)
        self.undo_connections = undo_connections
        self.on_scope = lambda scope: self.on_opening(HostedWorkflow(scope))

    @abstractmethod
    def on_opening(self, workflow: HostedWorkflow) -> None:
        """Note that a workflow's block is about to write its STARTED event."""

    def on_call(self, contract: Contract) -> None:
        """Note that a tool or a recorder step is about to be called under this contract."""

    @abstractmethod
    def around_tool(self, workflow: WorkflowHandle, name: str, body: ToolBody) -> AbstractContextManager[ToolBody]:
        """Return a context that lasts while the agent waits for a tool, and that gives the function to run."""

    def entered(self, scope: Scope) -> None:
        scope.around_tool = partial(self.around_tool, WorkflowHandle(scope))
        scope.on_call = self.on_call
        super().entered(scope)
