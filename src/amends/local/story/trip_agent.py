"""A LangGraph travel agent with plain tools and a scripted model. Only `main` uses amends, in one call of `protect`.

It prints what the model says and how the run ends, for the demo's timeline.
"""

from __future__ import annotations

import os
import sys
from collections.abc import Callable
from typing import Any

from langchain.agents import create_agent
from langchain.agents.middleware import wrap_tool_call
from langchain_core.language_models import BaseChatModel
from langchain_core.messages import AIMessage, BaseMessage, ToolMessage
from langchain_core.outputs import ChatGeneration, ChatResult

from amends.integrations import RolledBack
from amends.integrations.langchain import protect
from amends.local.story.bookings import URL_VARIABLE
from amends.local.story.remote import Refused, call
from amends.local.story.trip_contracts import bookings

PLAN = ("book_flight", "book_hotel", "book_car")


def book_flight(trip: str, city: str, reference: str = "") -> Any:
    """Book a flight."""
    return _book("flight", trip, city, reference)


def book_hotel(trip: str, city: str, reference: str = "") -> Any:
    """Book a hotel room."""
    return _book("hotel", trip, city, reference)


def book_car(trip: str, city: str, reference: str = "") -> Any:
    """Book a rental car."""
    return _book("car", trip, city, reference)


def _book(kind: str, trip: str, city: str, reference: str) -> Any:
    body = {"kind": kind, "trip": trip, "city": city, "reference": reference}
    return call("POST", f"{os.environ[URL_VARIABLE]}/bookings", body)


@wrap_tool_call
def show_refusals(request: Any, handler: Callable[[Any], Any]) -> Any:
    """Show a refusal to the model instead of ending the run, as most agents do."""
    try:
        return handler(request)
    except Refused as refused:
        return ToolMessage(str(refused).partition(": ")[2], tool_call_id=request.tool_call["id"], status="error")


class ScriptedModel(BaseChatModel):
    """Calls the tools of `PLAN` in order, and apologises at the first error."""

    trip: str

    @property
    def _llm_type(self) -> str:
        return "scripted"

    def bind_tools(self, *_: Any, **__: Any) -> ScriptedModel:
        return self

    def _generate(self, messages: list[BaseMessage], *_: Any, **__: Any) -> ChatResult:
        results = [message for message in messages if isinstance(message, ToolMessage)]
        if results and results[-1].status == "error":
            say(f"the model sees an error: {results[-1].text}")
            answer = AIMessage("Sorry, I could not book the whole trip.")
        elif len(results) == len(PLAN):
            answer = AIMessage("Your trip is booked.")
        else:
            tool = PLAN[len(results)]
            answer = AIMessage("", tool_calls=[{"name": tool, "args": {"trip": self.trip, "city": "Rome"}, "id": tool}])
        say(f'the model says: "{answer.text}"' if answer.text else f"the model asks for {PLAN[len(results)]}")
        return ChatResult(generations=[ChatGeneration(message=answer)])


def say(line: str) -> None:
    print(line, flush=True)


def main(trip: str) -> None:
    plain = create_agent(ScriptedModel(trip=trip), [book_flight, book_hotel, book_car], middleware=[show_refusals])
    agent = protect(plain, contracts=[bookings], workflow_id=trip, agent_name="travel")
    try:
        agent.invoke({"messages": [{"role": "user", "content": "Book a flight, a hotel and a car in Rome."}]})
    except RolledBack:
        say("the run raises RolledBack, so the caller knows that the trip is not booked")
    else:
        say("the run returns normally")


if __name__ == "__main__":
    main(sys.argv[1])
