"""Records the clicks and key presses of a `ComputerTool`."""

from __future__ import annotations

import dataclasses
import functools
import inspect
from collections.abc import Awaitable, Callable
from typing import Any

from agents import AsyncComputer, Computer, ComputerProvider, ComputerTool

from amends.integrations.agents import Answer, ToolCall
from amends.integrations.openai_agents._tools import GUARDED, ToolExecution, current_scope

# The parameters of each action that can change something. Screenshots, scrolling, moving and waiting cannot.
_ACTIONS = {
    "click": ("x", "y", "button"),
    "double_click": ("x", "y"),
    "drag": ("path",),
    "keypress": ("keys",),
    "type": ("text",),
}
_COPY = "_amends_copy"


def guard_computer(original: ComputerTool[Any]) -> ComputerTool[Any]:
    """Return a copy of the tool that records its actions. It is always the same, since the SDK keys computers by it."""
    if getattr(original, GUARDED, False):
        return original
    if (tool := getattr(original, _COPY, None)) is None:
        tool = dataclasses.replace(original, computer=_recording(original.name, original.computer))
        setattr(tool, GUARDED, True)
        setattr(original, _COPY, tool)
    return tool


def _recording(name: str, source: Any) -> Any:
    """Wrap a computer, or the function or provider that creates one for each run."""
    if isinstance(source, Computer | AsyncComputer):
        return _RecordingComputer(name, source)

    async def create(*, run_context: Any) -> Any:
        computer = await _awaited(getattr(source, "create", source)(run_context=run_context))
        return _recording(name, computer) if isinstance(computer, Computer | AsyncComputer) else computer

    async def dispose(*, run_context: Any, computer: Any) -> None:
        if (own := getattr(source, "dispose", None)) is not None:
            await _awaited(own(run_context=run_context, computer=computer.__wrapped__))

    return ComputerProvider(create, dispose)


@AsyncComputer.register
class _RecordingComputer:
    def __init__(self, name: str, computer: Computer | AsyncComputer) -> None:
        self._tool_name = name
        self.__wrapped__ = computer

    def __getattr__(self, name: str) -> Any:
        found = getattr(object.__getattribute__(self, "__wrapped__"), name)
        return self._record(name, found) if name in _ACTIONS else found

    def _record(self, action: str, method: Callable[..., Any]) -> Callable[..., Awaitable[None]]:
        @functools.wraps(method)  # The SDK passes only the keywords that the signature has.
        async def record(*args: Any, **kwargs: Any) -> None:
            async def execute(_: dict[str, Any]) -> ToolExecution:
                return ToolExecution(await _awaited(method(*args, **kwargs)))

            scope = await current_scope()
            arguments = {"type": action, **dict(zip(_ACTIONS[action], args, strict=False)), **kwargs}
            reply = await scope.run.call_async(ToolCall(self._tool_name, arguments, turn=scope.turn), execute)
            if isinstance(reply, Answer) and reply.is_error:
                raise RuntimeError(reply.text)  # The model can only be sent a screenshot.

        return record


async def _awaited(value: Any) -> Any:
    return await value if inspect.isawaitable(value) else value
