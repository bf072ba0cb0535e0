"""Holds back the end of a stream until the workflow has ended, because readers often stop there.

Whether a model's answer is the graph's last is only known afterwards. Items are therefore held from each answer on,
until the stream ends or another model or tool call starts.
"""

from __future__ import annotations

from collections.abc import Collection, Iterator, Mapping
from typing import Any

from langchain_core.messages import AIMessage, AIMessageChunk, BaseMessage, ToolMessage

# Enough for the deepest item: (namespace, mode, {node: [{"messages": [message]}]}).
_DEPTH_MAX = 6


class Lookahead:
    """Decides which items of one stream can be passed on."""

    def __init__(self, direct_tools: Collection[str]) -> None:
        self._direct_tools = direct_tools
        self._messages_with_calls: set[str | None] = set()
        self._held_at: int | None = None
        self.held: list[Any] = []

    def push(self, item: Any, calls_started: int) -> list[Any]:
        """Take the next item and the number of model and tool calls so far. Return the items to pass on now."""
        released: list[Any] = []
        if self._held_at not in (None, calls_started):
            released, self.held, self._held_at = self.held, [], None
        if any(self._may_be_last(part) for part in _parts(item, _DEPTH_MAX)):
            self._held_at = calls_started
        (released if self._held_at is None else self.held).append(item)
        return released

    def _may_be_last(self, part: Any) -> bool:
        if isinstance(part, AIMessageChunk):
            if part.tool_call_chunks:
                self._messages_with_calls.add(part.id)
            metadata = part.response_metadata
            complete = part.chunk_position == "last" or metadata.get("finish_reason") or metadata.get("stop_reason")
            return bool(complete) and part.id not in self._messages_with_calls
        if isinstance(part, AIMessage):
            return not part.tool_calls
        if isinstance(part, ToolMessage):
            return part.name in self._direct_tools
        if isinstance(part, Mapping):
            return "__interrupt__" in part or bool(part.get("interrupts")) or _is_structured_answer(part)
        return False


def _is_structured_answer(state: Mapping[str, Any]) -> bool:
    # A thread's state keeps the response of an earlier task, so the last message must be the one that delivered it.
    messages = state.get("messages")
    delivered = isinstance(messages, list) and bool(messages) and isinstance(messages[-1], ToolMessage)
    return delivered and state.get("structured_response") is not None


def _parts(item: Any, depth: int) -> Iterator[Any]:
    """Yield an item and what it contains. Of a list, such as a conversation, only the last element is new."""
    yield item
    if depth == 0 or isinstance(item, BaseMessage):
        return
    inner: Collection[Any] = ()
    if isinstance(item, Mapping):
        inner = [value for key, value in item.items() if key not in ("input", "metadata")]
    elif isinstance(item, tuple):
        inner = item
    elif isinstance(item, list):
        inner = item[-1:]
    elif hasattr(item, "messages"):  # a state that is a dataclass or a Pydantic model
        inner = [item.messages]
    for part in inner:
        yield from _parts(part, depth - 1)
