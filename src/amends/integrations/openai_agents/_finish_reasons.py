"""Keeps the finish reasons of Chat Completions, which the SDK's models drop when they convert a response.

Each reason is stored under the text of its response, because a guardrail or a hook may ask a model in the same run.
"""

from __future__ import annotations

import functools
import sys
from collections.abc import AsyncIterator, Iterable
from contextlib import aclosing
from typing import Any

from agents.models.chatcmpl_stream_handler import ChatCmplStreamHandler

from amends.integrations._patching import patch
from amends.integrations.openai_agents._tools import SCOPE

# The method with which each model gets a completion. The SDK imports the optional models only when they are used.
_FETCHES = (
    ("agents.models.openai_chatcompletions", "OpenAIChatCompletionsModel", "_fetch_response"),
    ("agents.extensions.models.litellm_model", "LitellmModel", "_fetch_response"),
    ("agents.extensions.models.any_llm_model", "AnyLLMModel", "_fetch_chat_response"),
)


def watch_models() -> None:
    """Have the models that are imported by now report their finish reasons to the run that calls them."""
    for module, name, method in _FETCHES:
        model_class = getattr(sys.modules.get(module), name, None)
        if hasattr(model_class, method):
            _watch_fetches(model_class, method)
    _watch_streams()


def join_text(output: Iterable[Any]) -> str:
    """Return the text of a converted response's items."""
    parts = (part for item in output if item.type == "message" for part in item.content)
    return "".join(part.text for part in parts if part.type == "output_text")


@functools.cache
def _watch_fetches(model_class: Any, method: str) -> None:
    async def watched(fetch: Any, /, *args: Any, **kwargs: Any) -> Any:
        completion = await fetch(*args, **kwargs)
        if (scope := SCOPE.get()) is not None and (choices := getattr(completion, "choices", None)):  # not a stream
            text = getattr(getattr(choices[0], "message", None), "content", None)
            if isinstance(text, str | None):
                scope.finish_reasons[text or ""] = getattr(choices[0], "finish_reason", None)
        return completion

    patch((model_class, method, watched))


@functools.cache
def _watch_streams() -> None:
    """Watch the converter that all of these models use for a stream."""

    def handle_stream(original: Any, cls: type, response: Any, stream: Any, *args: Any, **kwargs: Any) -> Any:
        if (scope := SCOPE.get()) is None:
            return original(cls, response, stream, *args, **kwargs)
        chunks = _Chunks(stream)
        return _pass_events(original(cls, response, chunks, *args, **kwargs), chunks, scope.finish_reasons)

    patch((ChatCmplStreamHandler, "handle_stream", handle_stream))


async def _pass_events(events: Any, chunks: _Chunks, reasons: dict[str, str | None]) -> AsyncIterator[Any]:
    async with aclosing(events):
        async for event in events:
            if event.type == "response.completed":
                reasons[join_text(event.response.output)] = chunks.finish_reason
            yield event


class _Chunks:
    """Passes on a provider's chunks. The model that has opened the stream closes it."""

    def __init__(self, stream: Any) -> None:
        self._chunks = aiter(stream)
        self.finish_reason: str | None = None

    def __aiter__(self) -> _Chunks:
        return self

    async def __anext__(self) -> Any:
        chunk = await anext(self._chunks)
        for choice in chunk.choices or ():
            if choice.index == 0 and choice.finish_reason:
                self.finish_reason = choice.finish_reason
        return chunk
