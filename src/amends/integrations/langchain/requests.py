"""Adds what a chat's model request lacks: results for open calls, and the note if the graph could not store it."""

from __future__ import annotations

import functools
from collections.abc import Callable
from typing import Any

from langchain_core.language_models import BaseChatModel
from langchain_core.messages import HumanMessage
from langchain_core.prompt_values import ChatPromptValue

from amends.integrations._patching import patch
from amends.integrations.agents.state.context import position
from amends.integrations.langchain.open_calls import insert_answers

NOTE_KEY = "amends_note"


@functools.cache
def watch_requests() -> None:
    """Check each later request that a node of a protected chat makes."""
    patch((BaseChatModel, "_convert_input", _convert))


def _convert(original: Callable[..., Any], model: BaseChatModel, /, model_input: Any) -> Any:
    prompt = original(model, model_input)
    run, call = position.get()
    if run is None or call is not None or not run.settings.is_chat:
        return prompt
    answers = run.earlier.work.open_calls if run.earlier else {}
    if not (run.note or answers):
        return prompt
    run.reports.has_read_note = True
    messages = list(prompt.to_messages())
    insert_answers(messages, answers)
    if run.note and not any(run.note in each.text for each in messages):
        at = max((at for at, each in enumerate(messages) if each.type == "human"), default=len(messages))
        messages.insert(at, HumanMessage(run.note, additional_kwargs={NOTE_KEY: True}))
    return ChatPromptValue(messages=messages)
