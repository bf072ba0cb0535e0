"""Translates between LangChain's tool results and exceptions and those of the core."""

from __future__ import annotations

import json
import re
from collections.abc import Mapping
from dataclasses import dataclass
from typing import Any

from langchain_core.messages import AIMessage, ToolMessage
from langgraph.errors import GraphBubbleUp
from langgraph.types import Command

from amends.integrations.agents import Adapter, Verdict
from amends.integrations.agents.base.adapter import format_output
from amends.integrations.langchain.progress import find_messages
from amends.integrations.langchain.releases import is_rejected_resume
from amends.schemas.contract import Contract
from amends.tools.arguments.error_results import reported_error
from amends.tools.arguments.expressions import paths_read

# The key under which a record that has more than the content keeps what the model saw.
_CONTENT = "amends_content"
_PLAIN_PATH = re.compile(r"output(\.\w+(\[\d+\])*)+")


@dataclass(frozen=True)
class ToolResult:
    """What a tool's body returned. With `has_artifact`, that should be a pair of the content and the artifact."""

    value: Any
    has_artifact: bool
    contract: Contract

    def split(self) -> tuple[Any, Any]:
        """Return the content and the artifact."""
        is_pair = self.has_artifact and isinstance(self.value, tuple) and len(self.value) == 2
        return self.value if is_pair else (self.value, None)


class LangChainAdapter(Adapter):
    name = "LangChain"
    reports_progress = True

    def judge_result(self, result: ToolResult) -> Verdict:
        message = _message_in(result.split()[0])
        is_error = (message is not None and message.status == "error") or reported_error(_content(result))
        return Verdict.ERROR if is_error else Verdict.OK

    def judge_error(self, error: BaseException) -> Verdict:
        # After a resume value that LangGraph rejects, the graph is still waiting at its interrupt.
        return Verdict.CONTROL if is_rejected_resume(error) or isinstance(error, GraphBubbleUp) else Verdict.ERROR

    def final_text(self, result: Any) -> str:
        last = find_messages(result)[-1:]
        if last and isinstance(last[0], AIMessage):  # A provider's own structured output is this message's text.
            return super().final_text(last)
        return format_output(result.get("structured_response")) if isinstance(result, Mapping) else ""

    def output(self, result: ToolResult) -> Any:
        content = _content(result)
        if not (extra := _fields_for_undo(result, content)):
            return content
        return {**(content if isinstance(content, dict) else {}), **extra, _CONTENT: content}


def content_of_record(value: Any) -> Any:
    """Return the part of a recorded output that is meant for the model."""
    return value[_CONTENT] if isinstance(value, dict) and _CONTENT in value else value


def _content(result: ToolResult) -> Any:
    content, artifact = result.split()
    # LangChain's MCP tools put the server's structured result in the artifact.
    if isinstance(artifact, dict) and (structured := artifact.get("structured_content")) is not None:
        return structured
    if (message := _message_in(content)) is not None:
        return _parsed(message.content)
    return None if isinstance(content, Command) else _parsed(content)


def _fields_for_undo(result: ToolResult, content: Any) -> dict[str, Any]:
    """Return what the undo's expressions read from the artifact or the state update, because the content lacks it.

    Nothing else of these is recorded, since they may be large. An expression that the content satisfies is unaffected.
    """
    undo = result.contract.undo
    value, artifact = result.split()
    if artifact is None and (message := _message_in(value)) is not None:
        artifact = message.artifact
    update = value.update if isinstance(value, Command) else None
    is_object = not isinstance(content, str | dict | list | None)  # its fields would not be carried over
    if undo is None or is_object or (artifact is None and update is None):
        return {}
    if isinstance(update, Mapping):
        update = {key: part for key, part in update.items() if _message_in(part) is None}
    named = {"artifact": artifact, "update": update}
    found: dict[str, Any] = {}
    for parameter, text in undo.arguments.items():
        for path in paths_read(text):
            if path in ((), ("output",)):
                return {}
            if path[0] != "output" or _field(content, name := path[1]) is not None:
                continue
            if name in named and len(path) > 2:
                if (part := _field(named[name], path[2])) is not None:
                    found[name] = (
                        {**found[name], path[2]: part} if isinstance(found.get(name), dict) else {path[2]: part}
                    )
            elif name in named:
                found[name] = named[name]
            # An optional argument, or one with a fallback, already has a meaning without the field.
            elif _PLAIN_PATH.fullmatch(text) and parameter not in undo.optional_arguments:
                found[name] = _field(update, name) if _field(artifact, name) is None else _field(artifact, name)
    return {name: each for name, each in found.items() if each is not None}


def _field(value: Any, name: str) -> Any:
    return (value if isinstance(value, Mapping) else getattr(value, "__dict__", {})).get(name)


def _message_in(result: Any) -> ToolMessage | None:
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
            except (ValueError, RecursionError):
                pass
    return content
