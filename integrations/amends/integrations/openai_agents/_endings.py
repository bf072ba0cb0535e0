"""Finds the ways in which the SDK ends a run unfinished without raising."""

from __future__ import annotations

import inspect
from collections.abc import Callable, Mapping
from typing import Any

from agents.models.fake_id import FAKE_RESPONSES_ID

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


def explain_last_response(result: Any, run_config: Any) -> str:
    """Return why the model's last response does not finish the task, or "" if it does."""
    last = [item for response in result.raw_responses[-1:] for item in response.output[-1:]]
    if not last or last[0].type != "message":
        return ""
    if last[0].status == "incomplete":
        return "the model's response was cut off (incomplete)"
    # The SDK drops the finish reason of Chat Completions, whose messages have this id. Only their usage shows the cut.
    overrides = _read(run_config, "model_settings")
    limit = _read(overrides, "max_tokens") or _read(result.last_agent.model_settings, "max_tokens")
    if last[0].id == FAKE_RESPONSES_ID and limit and result.raw_responses[-1].usage.output_tokens >= limit:
        return "the model's response was cut off (max_tokens)"
    return ""


def _read(settings: Any, name: str) -> Any:
    """Return one of the SDK's settings, which users may give as an object or a mapping."""
    return settings.get(name) if isinstance(settings, Mapping) else getattr(settings, name, None)
