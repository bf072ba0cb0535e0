"""Watches a run through LangChain's callbacks, which fire whether or not the tool hook does."""

from __future__ import annotations

import logging
from typing import Any
from uuid import UUID

from langgraph.callbacks import GraphCallbackHandler, GraphInterruptEvent

from amends.integrations.agents import NotProtected, Run
from amends.integrations.langchain.tool_hook import HOOKED_CALL

logger = logging.getLogger(__name__)


class RunWatcher(GraphCallbackHandler):
    """Reports the graph's result or interrupt to the run, and stops tools that would run unrecorded."""

    raise_error = True
    run_inline = True

    def __init__(self, run: Run) -> None:
        self._run = run
        self._graph_run_id: UUID | None = None
        self._refusal: NotProtected | None = None
        self.calls_started = 0  # of models and tools

    def on_chain_start(self, serialized: Any, inputs: Any, *, run_id: UUID, **details: Any) -> None:
        self._graph_run_id = self._graph_run_id or run_id
        # The graph may have turned the error that stops the run into a tool message. No further node may start.
        self._run.check()
        if self._refusal is not None:
            raise self._refusal

    def on_chain_end(self, outputs: Any, *, run_id: UUID, **details: Any) -> None:
        if run_id == self._graph_run_id:
            self._run.finish(outputs)

    def on_interrupt(self, event: GraphInterruptEvent) -> None:
        if event.run_id == self._graph_run_id:
            self._run.pause("interrupt")

    def on_chat_model_start(self, serialized: Any, messages: Any, **details: Any) -> None:
        self.calls_started += 1

    def on_tool_start(self, serialized: dict[str, Any], input_str: str, **details: Any) -> None:
        self.calls_started += 1
        name, call_id, hooked = serialized.get("name", ""), details.get("tool_call_id"), HOOKED_CALL.get()
        if not call_id:
            if hooked is None:  # Inside another tool, it is part of that tool's call.
                logger.warning("A node calls the tool %r itself. Only an amends decorator records such a call.", name)
        elif hooked is None or hooked.call.id != call_id:
            self._run.saw(call_id, name)
            if not self._run._open().is_enforced:  # In observe and off mode, nothing stops an agent.
                return
            self._refusal = NotProtected(
                f"The tool {name!r} was not run, because the call did not come from a protected ToolNode. "
                "If a node or a tool calls another agent, call protect() on that agent too."
            )
            raise self._refusal
