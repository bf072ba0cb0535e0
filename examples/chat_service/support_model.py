"""A stand-in for a chat model, so that the example needs no account."""

import re
import time
from typing import Any
from uuid import uuid4

from langchain_core.language_models import BaseChatModel
from langchain_core.messages import AIMessage, BaseMessage
from langchain_core.outputs import ChatGeneration, ChatResult

import amends

troubled: set[str | None] = set()  # the messages that have had their outage or delay


def respond(messages: list[BaseMessage]) -> AIMessage:
    """Ask for each seat, extra and undo that the customer has named, and then claim success."""
    messages = amends.without_notes(messages)  # only a real model understands them
    start = max(number for number, message in enumerate(messages) if message.type == "human")
    wishes = re.findall(r"\b(?:\d+[a-f]|hotel|car|limousine|undo|outage|slowly)\b", messages[start].text.lower())
    if messages[start].id in troubled:
        wishes = [wish for wish in wishes if wish not in ("outage", "slowly")]
    if not wishes:
        return AIMessage("I can change your seat, book a hotel or a car, or undo your last request.")
    handled = sum(message.type == "tool" for message in messages[start:])
    if handled >= len(wishes):
        return AIMessage("All done!")
    wish = wishes[handled]
    if wish == "slowly":
        troubled.add(messages[start].id)
        time.sleep(10)
        return respond(messages)
    if wish == "outage":
        troubled.add(messages[start].id)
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
