"""A stand-in for a chat model, so that the example needs no account."""

import re
from typing import Any
from uuid import uuid4

from langchain_core.language_models import BaseChatModel
from langchain_core.messages import AIMessage, BaseMessage
from langchain_core.outputs import ChatGeneration, ChatResult

from amends.integrations import without_notes


def respond(messages: list[BaseMessage]) -> AIMessage:
    """Ask for each seat, extra and undo that the customer has named, and then claim success. Fail at "outage"."""
    messages = without_notes(messages)  # only a real model understands them
    start = max(number for number, message in enumerate(messages) if message.type == "human")
    wishes = re.findall(r"\b(?:\d+[a-f]|hotel|car|limousine|undo|outage)\b", messages[start].text.lower())
    if not wishes:
        return AIMessage("I can change your seat, book a hotel or a car, or undo your last request.")
    handled = sum(message.type == "tool" for message in messages[start:])
    if handled >= len(wishes):
        return AIMessage("All done!")
    wish = wishes[handled]
    if wish == "outage":
        raise ConnectionError("the model's provider is down")
    call = {"name": "book_extra", "args": {"extra": wish}}
    if wish[0].isdigit():
        call = {"name": "change_seat", "args": {"seat": wish.upper()}}
    elif wish == "undo":
        call = {"name": "undo_last_request", "args": {}}
    return AIMessage("", tool_calls=[{**call, "id": str(uuid4())}])


class ScriptedModel(BaseChatModel):
    @property
    def _llm_type(self) -> str:
        return "scripted"

    def bind_tools(self, tools: Any, **options: Any) -> "ScriptedModel":
        return self

    def _generate(self, messages: list[BaseMessage], *arguments: Any, **options: Any) -> ChatResult:
        return ChatResult(generations=[ChatGeneration(message=respond(messages))])
