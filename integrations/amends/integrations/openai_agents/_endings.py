"""Finds the ways in which the SDK ends a run unfinished without raising."""

from __future__ import annotations

import inspect
from collections.abc import Callable, Mapping
from typing import Any

from amends.integrations.agents import Run


def watch_error_handlers(handlers: Mapping[str, Any], run: Run) -> dict[str, Any]:
    """Return handlers that report to the run when they replace an error with a final output."""

    def watched(kind: str, handler: Callable[[Any], Any]) -> Callable[[Any], Any]:
        async def handle(details: Any) -> Any:
            output = handler(details)
            output = await output if inspect.isawaitable(output) else output
            if output is not None:  # otherwise the SDK raises the error, or asks the model again
                run.give_up(f"the {kind} handler replaced {type(details.error).__name__} with a final output")
            return output

        return handle

    return {kind: handler and watched(kind, handler) for kind, handler in handlers.items()}


def explain_last_response(result: Any) -> str:
    """Return why the model's last response does not finish the task, or "" if it does."""
    last = [item for response in result.raw_responses[-1:] for item in response.output[-1:]]
    is_cut_off = any(item.type == "message" and item.status == "incomplete" for item in last)
    return "the model's response was cut off (incomplete)" if is_cut_off else ""
