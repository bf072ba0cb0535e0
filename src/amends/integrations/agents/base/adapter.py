"""What an adapter and the core tell each other about a tool call."""

from __future__ import annotations

import json
from collections.abc import Callable, Mapping
from dataclasses import dataclass, field
from enum import Enum
from typing import Any

from pydantic_core import to_json

from amends.schemas.text import valid_text


class Verdict(Enum):
    """What a framework's result or exception means. Only `ERROR` is a failure."""

    OK = "ok"
    ERROR = "error"  # The tool failed.
    INVALID = "invalid"  # The arguments were rejected before the tool ran.
    REJECTED = "rejected"  # A person declined the call.
    CONTROL = "control"  # An interrupt, a deferral or a handoff.


class Adapter:
    """Interprets one framework's results and exceptions. The defaults suit plain functions."""

    name = "the framework"
    reports_progress = False
    """Whether the adapter calls `Run.note_progress`, so that a resume which its framework rejects can be recognised."""
    objections: tuple[str, ...] = ()
    """The framework's errors for a filtered or rejected answer, beside those that amends lists.

    Each is a class with its module, such as "acme.errors.Blocked", or else the start of a plain exception's message.
    """

    def judge_result(self, result: Any) -> Verdict:
        """Return the meaning of what the framework returned for a tool call."""
        return Verdict.OK

    def judge_error(self, error: BaseException) -> Verdict:
        """Return the meaning of an exception from a tool call or a run. `CONTROL` from a run pauses its workflow."""
        return Verdict.ERROR

    def is_refusal(self, error: BaseException) -> bool:
        """Return whether a tool's exception means, by the framework's convention, that the tool has done nothing.

        The call is still a failure. If its contract has a probe, the probe decides instead.
        """
        return False

    def is_before_tool(self, outcome: Any) -> bool:
        """Return whether a `CONTROL` result or exception came from the framework, before the tool's own code ran."""
        return False

    def output(self, result: Any) -> Any:
        """Return the tool's own value inside `result`. For an error, return the original exception or else its text."""
        return result

    def final_text(self, result: Any) -> str:
        """Return the text of the model's answer in a run's final result, or "". The default reads a chat message."""
        if isinstance(result, str):
            return result
        if isinstance(result, list | tuple):
            return "".join(Adapter.final_text(self, part) for part in result)
        is_mapping = isinstance(result, Mapping)
        text, content = (result.get(key) if is_mapping else getattr(result, key, None) for key in ("text", "content"))
        if isinstance(text, str):
            return str(text)
        return Adapter.final_text(self, content) if isinstance(content, str | list | tuple) else ""


def format_output(output: Any) -> str:
    """Return a run's final output as `Ending.text` has it: text as it is, and a structured output as JSON."""
    if output is None or isinstance(output, str):
        return output or ""
    try:
        return to_json(output, fallback=str).decode()
    except ValueError:  # a circular reference, or bytes that are not text
        return str(output)


@dataclass(slots=True)
class ToolCall:
    """A call that a model asked for.

    Attributes:
        name: The tool's name, as the model sees it.
        arguments: The model's arguments.
        id: The tool-call id, if the framework has one.
        function: The user's function below the framework's tool. Defaults to the one given to `Protection`.
        turn: Identifies the model's response, and stays the same when any process resumes that response. `id` needs to
            be unique only within it. Calls of one response never recover each other.
        branch: Names the subgraph or agent, if one run can have several whose responses are in progress at once.
        has_paused: Tells whether the tool has asked to pause the run, if a tool does that and then returns a value.
        can_pause: Whether the adapter pauses the run if `Run.call` raises `ApprovalPending`. If not, the call waits for
            the operator in place, and that error stops the run.
        is_confirmed: Whether the application has given the framework's own approval. `Run.waiting_calls` keeps this
            for a framework that cannot tell that approval from the answer to an operator's pause.
        context: The framework's context, as a tool that has a parameter of its type receives it.
        injected: The tool's other injected arguments, by parameter. Any further entries are ignored.
    """

    name: str
    arguments: Mapping[str, Any]
    id: str | None = None
    function: Callable[..., Any] | None = None
    turn: str | None = None
    branch: str = ""
    has_paused: Callable[[], bool] | None = None
    can_pause: bool = False
    is_confirmed: bool = False
    context: Any = field(default=None, repr=False, compare=False)
    injected: Mapping[str, Any] = field(default_factory=dict, repr=False, compare=False)


@dataclass(frozen=True, slots=True)
class Answer:
    """What the model receives in place of the framework's own result.

    Attributes:
        value: The recorded result of a repeated call, or the result of an alternative tool.
        note: One sentence about what happened.
        is_error: Whether the call failed or was not made. There is no value then.
    """

    value: Any = None
    note: str = ""
    is_error: bool = False

    @property
    def text(self) -> str:
        """The note and the value as one string."""
        if self.is_error:
            return valid_text(self.note)
        try:
            value = self.value if isinstance(self.value, str) else json.dumps(self.value, ensure_ascii=False)
        except TypeError:
            value = str(self.value)
        except ValueError:  # `str` would refuse an integer of thousands of digits too
            value = format_output(self.value)
        if value is not self.value:  # a model's client cannot send half an emoji, but JSON can spell it
            value = value.encode(errors="backslashreplace").decode()
        return f"{self.note}\n{value}" if self.note else value
