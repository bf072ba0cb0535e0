"""Finds the ways in which the SDK ends a run unfinished without raising."""

from __future__ import annotations

import functools
import inspect
import logging
from collections.abc import Callable, Mapping
from typing import Any

from agents import Model
from agents.models.fake_id import FAKE_RESPONSES_ID

from amends.integrations._unfinished import explain_finish_reason
from amends.integrations.agents import Run
from amends.integrations.agents.base.ending import FILTERED, is_objection
from amends.integrations.openai_agents._finish_reasons import join_text

logger = logging.getLogger(__name__)

_ANSWERS = ("message", "reasoning")  # the items of a response that are not tool calls


def watch_error_handlers(handlers: Mapping[str, Any], run: Run) -> dict[str, Any]:
    """Return handlers that report to the run when they replace an error with a final output."""

    def watched(kind: str, handler: Callable[[Any], Any]) -> Callable[[Any], Any]:
        async def handle(details: Any) -> Any:
            output = handler(details)
            output = await output if inspect.isawaitable(output) else output
            if output is not None:  # otherwise the SDK raises the error, or asks the model again
                reason = f"the {kind} handler replaced {type(details.error).__name__} with a final output"
                run.give_up(f"{FILTERED}, and {reason}" if is_objection(details.error) else reason)
            return output

        return handle

    return {kind: handler and watched(kind, handler) for kind, handler in handlers.items()}


def explain_last_response(result: Any, run_config: Any, finish_reasons: Mapping[str, str | None]) -> str:
    """Return why the model's last response does not finish the task, or "" if it does."""
    if not result.raw_responses:
        return ""
    response = result.raw_responses[-1]
    last = response.output[-1] if response.output else None
    if last is not None and last.type not in _ANSWERS:
        return ""
    if last is not None and last.type == "message" and last.status == "incomplete":
        return "the model's response was cut off (incomplete)"
    if reason := finish_reasons.get(join_text(response.output)):
        return explain_finish_reason(str(reason).partition(":")[0])  # as in "content_filter: SAFETY"
    # The Responses API reports a cut in the message's status, and only its responses have an id.
    is_converted = response.response_id in (None, FAKE_RESPONSES_ID)
    if last is None or last.type != "message" or not (is_converted or last.id == FAKE_RESPONSES_ID):
        return ""
    overrides = _read(run_config, "model_settings")
    limit = _read(overrides, "max_tokens") or _read(result.last_agent.model_settings, "max_tokens")
    if last.id == FAKE_RESPONSES_ID and limit and response.usage.output_tokens >= limit:
        return "the model's response was cut off (max_tokens)"
    model = _read(run_config, "model") or result.last_agent.model
    has_called_tools = any(item.type not in _ANSWERS for each in result.raw_responses for item in each.output)
    if has_called_tools and not type(model).__module__.startswith("agents.testing"):
        _warn_of_silent_model(type(model).__qualname__ if isinstance(model, Model) else repr(model or "default"))
    return ""


@functools.lru_cache(maxsize=64)
def _warn_of_silent_model(name: str) -> None:
    logger.warning(
        "the OpenAI Agents model %s did not report a finish reason, so a truncated or filtered answer counts as a "
        'success and its side effects are kept. Give such a message the status "incomplete", or raise an exception.',
        name,
    )


def _read(settings: Any, name: str) -> Any:
    """Return one of the SDK's settings, which users may give as an object or a mapping."""
    return settings.get(name) if isinstance(settings, Mapping) else getattr(settings, name, None)
