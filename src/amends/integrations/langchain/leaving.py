"""Decides whether a chat's turn is answered although its reader has left, as when a user closes the tab.

The node that was streaming the answer may finish all the same, and LangGraph then stores that answer.
"""

from __future__ import annotations

from collections.abc import Coroutine
from typing import Any
from uuid import UUID

from langchain_core.callbacks import BaseCallbackHandler
from langchain_core.messages import AIMessage

from amends.integrations._modes import Mode
from amends.integrations.agents import Run
from amends.integrations.langchain.history import History
from amends.integrations.langchain.progress import find_messages
from amends.integrations.langchain.watcher import RunWatcher

_POLL_SECONDS = 0.1
_NODE_POLLS_MAX = 600
_STORE_POLLS_MAX = 20


class AnswerWatcher(BaseCallbackHandler):
    """Follows the nodes of the outermost graph."""

    run_inline = True

    def __init__(self, mode: Mode, history: History, watcher: RunWatcher) -> None:
        self._mode = mode
        self._history = history
        self._watcher = watcher
        self._graph_run_id: UUID | None = None
        self._running: set[UUID] = set()
        self._answer: str | None = None  # the text of the last message that a node has added, if that is an answer

    def on_chain_start(self, serialized: Any, inputs: Any, *, run_id: UUID, **details: Any) -> None:
        if self._graph_run_id is None:
            self._graph_run_id = run_id
        elif details.get("parent_run_id") == self._graph_run_id:
            self._running.add(run_id)

    def on_chain_end(self, outputs: Any, *, run_id: UUID, **details: Any) -> None:
        if run_id in self._running and find_messages(outputs):
            self._answer = _find_answer(outputs)
        self._running.discard(run_id)

    def on_chain_error(self, error: BaseException, *, run_id: UUID, **details: Any) -> None:
        self._running.discard(run_id)

    def on_leaving(self, run: Run) -> Coroutine[Any, Any, bool] | None:
        """See `Run.stream_async`."""
        context = run._context
        if self._running and context.keeps_finished and not context.calls.journal.has_unknown():
            return None  # its calls stay anyway, and the thread's next message must not wait for the model
        return self.is_answered() if self._running or self._answer is not None else None

    async def is_answered(self) -> bool:
        """Wait for the running nodes. If the stored conversation then ends with their answer, finish the run."""
        for _ in range(_NODE_POLLS_MAX):
            if self._running:
                await self._mode.sleep(_POLL_SECONDS)
        for _ in range(_STORE_POLLS_MAX if self._answer is not None and self._history.is_stored else 0):
            state = await self._history.read()
            if _find_answer(state.values) == self._answer:
                # Any other node may have been stopped in the middle of work that no message shows.
                following = await self._history.list_next(state)
                if not all(node.endswith((".after_model", ".after_agent")) for node in following):
                    return False
                assert self._graph_run_id is not None
                self._watcher.on_chain_end(state.values, run_id=self._graph_run_id)
                return True
            await self._mode.sleep(_POLL_SECONDS)
        return False


def _find_answer(value: Any) -> str | None:
    last = find_messages(value)[-1:]
    return next((each.text for each in last if isinstance(each, AIMessage) and not each.tool_calls), None)
