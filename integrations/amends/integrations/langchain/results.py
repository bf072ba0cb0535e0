"""Translates between LangChain's tool results and exceptions and those of the core."""

from __future__ import annotations

import json
from dataclasses import dataclass
from typing import Any

from langchain_core.messages import ToolMessage
from langgraph import errors
from langgraph.types import Command

from amends.integrations.agents import Adapter, Verdict
from amends.tools.arguments.error_results import reported_error


@dataclass(frozen=True)
class WithArtifact:
    """The pair that a tool with `response_format="content_and_artifact"` returns."""

    content: Any
    artifact: Any


class LangChainAdapter(Adapter):
    name = "LangChain"

    def judge_result(self, result: Any) -> Verdict:
        message = _message_in(result)
        is_error = (message is not None and message.status == "error") or reported_error(self.output(result))
        return Verdict.ERROR if is_error else Verdict.OK

    def judge_error(self, error: BaseException) -> Verdict:
        # After a resume value that LangGraph rejects, the graph is still waiting at its interrupt.
        waits = isinstance(error, errors.UnknownInterruptError) or errors.is_invalid_resume(error)
        return Verdict.CONTROL if waits or isinstance(error, errors.GraphBubbleUp) else Verdict.ERROR

    def output(self, result: Any) -> Any:
        if isinstance(result, WithArtifact):
            # LangChain's MCP tools put the server's structured result in the artifact.
            structured = result.artifact.get("structured_content") if isinstance(result.artifact, dict) else None
            return self.output(result.content) if structured is None else structured
        if (message := _message_in(result)) is not None:
            return _parsed(message.content)
        return None if isinstance(result, Command) else _parsed(result)


def _message_in(result: Any) -> ToolMessage | None:
    if isinstance(result, WithArtifact):
        return _message_in(result.content)
    if isinstance(result, Command):
        return _message_in(list(result.update.values()) if isinstance(result.update, dict) else result.update)
    if isinstance(result, list):
        return next((message for part in reversed(result) if (message := _message_in(part)) is not None), None)
    return result if isinstance(result, ToolMessage) else None


def _parsed(content: Any) -> Any:
    """Return the JSON object or array that a text, or a single text block, holds; otherwise `content` itself."""
    match content:
        case [{"type": "text", "text": str(text)}] | str(text) if text.lstrip().startswith(("{", "[")):
            try:
                return json.loads(text)
            except ValueError:
                pass
    return content
