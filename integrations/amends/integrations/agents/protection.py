"""The state that all runs of one protected agent share."""

from __future__ import annotations

from collections.abc import Callable, Collection, Mapping
from typing import Any

from amends.integrations.agents.adapter import Adapter, ToolCall
from amends.integrations.agents.errors import NotProtected
from amends.integrations.agents.options import Options, read_options
from amends.integrations.agents.run import Run, find_run
from amends.integrations.agents.toolbox import Route, Toolbox
from amends.schemas.contract import Contract, Effect
from amends.tools.contracts.catalog import Catalog


class Protection:
    """The result of one `protect(...)` call. Keep it in the protected agent's `protection` attribute.

    Args:
        adapter: Interprets the framework's results and exceptions.
        tools: The user's function, if there is one, for each tool that is known at the start.
        options: The user's options.
        gated: The tools that need the framework's approval. amends never calls them as alternatives.
        unblocked: Tools that earlier releases did not see, which `unclassified="block"` therefore only records.
        schemas: The JSON schema of each tool's parameters, against which its contract is checked.

    Attributes:
        last_run: The run that started last. With concurrent runs, use the `on_end` option instead.

    Raises:
        ContractError: A contract is invalid, or does not fit its tool.
    """

    def __init__(
        self,
        adapter: Adapter,
        tools: Mapping[str, Callable[..., Any] | None],
        options: Options,
        *,
        gated: Collection[str] = (),
        unblocked: Collection[str] = (),
        schemas: Mapping[str, Any] | None = None,
    ) -> None:
        self.last_run: Run | None = None
        self._adapter = adapter
        self._settings = read_options(options)
        catalog = Catalog(options.get("contracts") or ())
        self._toolbox = Toolbox(catalog, self._settings, tools, schemas or {}, gated, Protection, unblocked)

    def __deepcopy__(self, memo: object) -> Protection:
        return self  # frameworks copy agents together with their hooks

    def run(
        self,
        *,
        thread: str | None = None,
        task: str | None = None,
        previous: str | None = None,
        resuming: bool = False,
        workflow_id: str | None = None,
        is_first: bool = False,
    ) -> Run:
        """Return the run for one invocation of the agent. It has not started yet.

        Args:
            thread: The id of the conversation.
            task: An id from the framework's persistent state that stays the same on a resume, and differs for the next
                task in the thread. Without it, the workflow gets a random id.
            previous: The thread's previous task, for `Run.note`.
            resuming: The framework continues from a checkpoint, so the workflow must be open.
            workflow_id: The id of an earlier run, from the framework's state. It takes precedence.
            is_first: The thread's id has just been generated, which saves the search for its earlier tasks.
        """
        self.last_run = run = Run(
            self._adapter, self._settings, self._toolbox, thread, task, previous, resuming, workflow_id, is_first
        )
        return run

    def may_have_effects(self, call: ToolCall) -> bool:
        """Return whether a call may change something, which it may unless its tool is declared to have no effect."""
        known = self._toolbox.find(call)
        return known.entry.effect is not Effect.NONE or known.route is Route.DELEGATING

    def is_essential(self, name: str) -> bool:
        """Return whether a run is unfinished if the framework drops a call of this tool, as at a limit."""
        return self._toolbox.is_essential(name)

    def find_contract(self, call: ToolCall) -> Contract:
        """Return the contract of a call's tool."""
        return self._toolbox.find(call).entry.contract

    def current(self) -> Run:
        """Return this agent's run that the caller is in.

        Raises:
            NotProtected: There is none.
        """
        if (run := find_run(self._toolbox)) is None:
            raise NotProtected(
                f"{self._adapter.name} called a tool outside a protected run, so the tool was not run. Invoke the "
                "object that protect() returned, and use `contextvars.copy_context().run(...)` in your own threads."
            )
        return run
