"""Adds a chat's note to a model's request that lacks it, as when a graph's input has no messages."""

from __future__ import annotations

import functools
from collections.abc import Callable
from typing import Any

from langchain_core.language_models import BaseChatModel
from langchain_core.messages import HumanMessage
from langchain_core.prompt_values import ChatPromptValue

from amends.integrations._patching import patch
from amends.integrations.agents.run.context import find_position

NOTE_KEY = "amends_note"


@functools.cache
def watch_requests() -> None:
    """Check each later request that a node of a protected chat makes."""
    patch((BaseChatModel, "_convert_input", _convert))


def _convert(original: Callable[..., Any], model: BaseChatModel, /, model_input: Any) -> Any:
    prompt = original(model, model_input)
    run, call = find_position()
    if run is None or call is not None or not (run.settings.is_chat and run.note):
        return prompt
    run.reports.has_read_note = True
    messages = list(prompt.to_messages())
    if not any(run.note in each.text for each in messages):
        at = max((at for at, each in enumerate(messages) if each.type == "human"), default=len(messages))
        messages.insert(at, HumanMessage(run.note, additional_kwargs={NOTE_KEY: True}))
    return ChatPromptValue(messages=messages)
