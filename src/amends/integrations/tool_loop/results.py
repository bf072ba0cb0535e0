"""Turns the outcome of a tool call into what the model receives. No I/O."""

from __future__ import annotations

from dataclasses import dataclass
from typing import Any

from pydantic_core import to_jsonable_python

from amends.integrations._in_place import parse_result
from amends.integrations.agents import Adapter, Answer
from amends.tools.arguments.error_results import Source, reported_error


@dataclass(frozen=True, slots=True)
class ToolResult:
    """What goes back to the model for one tool call.

    Attributes:
        id: The id that the model gave the call.
        text: The tool's result, as JSON unless it is a string, or the reason why the call failed or was not made.
        is_error: Whether the call was not made, raised an exception, or returned an object that reports an error.
        value: What the tool returned, or None if it did not return. For a repeated call, it is the recorded JSON value.
    """

    id: str
    text: str
    is_error: bool = False
    value: Any = None


class LoopAdapter(Adapter):
    """Interprets the results of plain functions, which often return their data as JSON text."""

    name = "The tool loop"

    def output(self, result: Any) -> Any:
        return parse_result(result) if isinstance(result, str) else result


def build_result(id: str, reply: Any) -> ToolResult:
    """Return the result for what `Run.call` returned."""
    answer = reply if isinstance(reply, Answer) else Answer(reply)
    if isinstance(answer.value, Exception):
        return build_error(id, answer.value)
    is_error = answer.is_error or reported_error(LoopAdapter().output(answer.value), Source.AGENT_RESULT) is not None
    return ToolResult(id, Answer(_to_json(answer.value), answer.note, answer.is_error).text, is_error, answer.value)


def build_error(id: str, error: Exception, remark: str = "") -> ToolResult:
    """Return the result for a tool's exception."""
    return ToolResult(id, f"Error: {type(error).__name__}: {error}".removesuffix(": ") + remark, is_error=True)


def build_refusal(id: str, name: object, reason: object) -> ToolResult:
    """Return the result for a call that the model got wrong."""
    return ToolResult(id, f"Error: {name!s:.200} was not run: {reason!s:.4000}.", is_error=True)


def _to_json(value: Any) -> Any:
    try:
        return to_jsonable_python(value, fallback=str)
    except ValueError:  # a circular reference, or bytes that are not text
        return str(value)
