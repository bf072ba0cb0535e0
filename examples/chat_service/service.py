"""A chat service whose agent is a plain loop on the OpenAI SDK. It keeps its chats in memory."""

from __future__ import annotations

import os
import threading
from dataclasses import dataclass, field
from typing import Any

from fastapi import FastAPI, HTTPException
from openai import OpenAI, OpenAIError
from pydantic import BaseModel
from travel import book_car, book_flight, book_taxi, pay

from amends.integrations import ApprovalPending, Ending, RolledBack, watch_approvals
from amends.integrations.tool_loop import Task, protect

TOOLS = [book_flight, book_car, book_taxi, pay]
CITY = {"type": "object", "properties": {"city": {"type": "string"}}, "required": ["city"]}
SCHEMAS: Any = [
    {"type": "function", "function": {"name": tool.__name__, "description": tool.__doc__, "parameters": CITY}}
    for tool in TOOLS
]
STEPS_MAX = 10


def can_continue(ending: Ending) -> bool:
    """Keep the bookings while the user answers a question, or tries again after the provider's error.

    A question alone is not enough: after "Booked. Anything else?", a user who leaves would lose the finished trip.
    """
    is_unfinished = bool(ending.missing) or any(not call.from_earlier_turn for call in ending.unrecovered)
    return (is_unfinished and ending.text.endswith("?")) or isinstance(ending.error, OpenAIError)


tools = protect(TOOLS, keep_open=can_continue, alternatives={"book_car": ["book_taxi"]}, try_alternatives=False)
client = OpenAI()
app = FastAPI()


@dataclass
class Chat:
    """What a production service stores in its database."""

    messages: list[Any] = field(default_factory=list)
    state: str | None = None  # of the latest task
    calls: list[tuple[str, str, str]] = field(default_factory=list)  # the model's calls that have no result yet
    reply: dict[str, Any] = field(default_factory=dict)
    lock: threading.Lock = field(default_factory=threading.Lock)


chats: dict[str, Chat] = {}


def run_agent(task: Task, chat: Chat) -> str:
    for _ in range(STEPS_MAX):
        for result in task.call_tools(chat.calls):
            chat.messages.append({"role": "tool", "tool_call_id": result.id, "content": result.text})
        chat.calls = []
        choice = client.chat.completions.create(
            model=os.environ["MODEL"], messages=chat.messages, tools=SCHEMAS
        ).choices[0]
        if choice.finish_reason in ("length", "content_filter"):
            break
        chat.messages.append(choice.message)
        if not choice.message.tool_calls:
            return task.finish(choice.message.content or "")
        wanted = [call for call in choice.message.tool_calls if call.type == "function"]
        chat.calls = [(call.function.name, call.function.arguments, call.id) for call in wanted]
    return ""  # The task has not finished, so it is rolled back.


def take_turn(task: Task, chat: Chat, text: str | None = None) -> None:
    """Run the agent until it answers, needs an approval or fails, and store the reply."""
    try:
        with task:
            if task.note:
                chat.messages.append({"role": "system", "content": task.note})
            if text is not None:
                chat.messages.append({"role": "user", "content": text})
            answer = run_agent(task, chat)
        chat.reply = {"status": "open" if task.run.kept_open else "done", "text": answer}
    except ApprovalPending:
        chat.reply = {"status": "waiting", "text": "An operator has to approve the payment."}
        watch_approvals(task.run.workflow_id, lambda _: resume(chat))
        return
    except RolledBack as rollback:
        undone = "Your bookings have been cancelled." if rollback.report.is_undone else "We will cancel your bookings."
        chat.reply = {"status": "rolled back", "text": undone}
    except Exception:
        chat.reply = {"status": "error", "text": "Something went wrong. Please try again."}
        raise
    finally:
        chat.state = task.state
        if not task.run.approvals:  # The provider rejects a history in which a call has no result.
            chat.messages += [{"role": "tool", "tool_call_id": id, "content": "Stopped."} for _, _, id in chat.calls]
            chat.calls = []


def resume(chat: Chat) -> None:
    with chat.lock:
        take_turn(tools.task(resume=chat.state), chat)


class Message(BaseModel):
    text: str


@app.post("/chats/{name}")
def send(name: str, message: Message) -> dict[str, Any]:
    chat = chats.setdefault(name, Chat())
    with chat.lock:
        if chat.calls:
            raise HTTPException(409, "This chat is waiting for an operator's approval.")
        take_turn(tools.task(thread=name, previous=chat.state), chat, message.text)
        return chat.reply


@app.get("/chats/{name}")
def read_reply(name: str) -> dict[str, Any]:
    if name not in chats:
        raise HTTPException(404, "There is no such chat.")
    return chats[name].reply
