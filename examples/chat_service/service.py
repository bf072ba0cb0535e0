import json
import logging
import secrets
from collections import defaultdict
from dataclasses import dataclass, field
from pathlib import Path
from typing import Annotated

import trips
from fastapi import Cookie, FastAPI, HTTPException
from fastapi.responses import FileResponse, StreamingResponse
from langchain_core.messages import AIMessage, HumanMessage, RemoveMessage, ToolMessage
from langchain_core.runnables import RunnableConfig
from langgraph.types import StateSnapshot
from pydantic import BaseModel
from support_graph import graph

import amends

agent = amends.chat(graph, contracts=["support_contracts"])
app = FastAPI()
app.mount("/amends", amends.UndoRoutes(lambda request: request.cookies.get("customer"), keep_later=True))
logger = logging.getLogger(__name__)

Customer = Annotated[str, Cookie()]  # It stands in for a login. Each customer has one thread.


class Request(BaseModel):
    id: str  # amends: the client chooses it, and keeps it when it retries
    text: str = ""  # a typed message
    is_retry: bool = False
    replaces: str = ""  # for Edit, the id of an earlier message
    call: str = ""  # for Approve and Decline, the id of a waiting call
    approve: bool = False


@dataclass
class Turn:
    text: str
    before: StateSnapshot  # the checkpoint before this message, from which an edit branches
    events: list = field(default_factory=list)  # what was streamed in reply


chats: dict[str, dict[str, Turn]] = defaultdict(dict)  # by customer and message id


@app.get("/")
def show_page(customer: Customer = ""):
    page = FileResponse(Path(__file__).with_name("page.html"), headers={"Cache-Control": "no-store"})
    page.set_cookie("customer", customer or secrets.token_hex(16), httponly=True, samesite="lax")
    return page


@app.get("/chat")
async def read_chat(customer: Customer):
    return {
        "turns": [{"id": id, "text": turn.text, "events": turn.events} for id, turn in chats[customer].items()],
        "waiting": list_waiting(await read_state(customer)),
    }


@app.get("/trip")
def read_trip(customer: Customer):
    return {"seat": trips.read_seat(customer), "extras": trips.list_extras(customer)}


@app.post("/chat")
async def chat(customer: Customer, request: Request):
    turns = chats[customer]
    is_edit = request.text and request.replaces
    before = await rewind(customer, request.replaces) if is_edit else await read_state(customer)
    branch = before.config.get("configurable", {}) if is_edit else {}
    waiting = [call["id"] for call in list_waiting(before)]
    declines = [ToolMessage("The customer declined.", tool_call_id=id) for id in waiting]
    if request.text:
        turn = turns.setdefault(request.id, Turn(request.text, before))
        if request.is_retry:
            turn.events.clear()
            last = before.values.get("messages", [])[-1:]
            declines = [RemoveMessage(it.id) for it in last if getattr(it, "tool_calls", [])]  # the model asks again
        if request.is_retry and has_approved_call(before, request.id):
            input = None  # The graph goes on where it has stopped, so it asks for no approval twice.
        else:
            input = {"messages": [*declines, HumanMessage(request.text, id=request.id)]}  # a retry adds no second copy
    elif request.call in waiting:
        turn = next(reversed(turns.values()))
        input = None if request.approve else {"messages": declines}
    else:
        raise HTTPException(409, "This call is no longer waiting. If you got no answer, ask what became of it.")

    async def write_lines():
        async for event in stream(customer, request, input, branch):
            turn.events.append(event)
            yield json.dumps(event) + "\n"

    return StreamingResponse(write_lines(), media_type="application/x-ndjson")


@app.post("/colleague")
def act_as_colleague(customer: Customer):
    """Change the record outside the chat, so that one can try an undo that is refused."""
    trips.write_seat(customer, "2B")


async def rewind(customer, id):
    """Undo and remove a turn and all later ones. Return the checkpoint before it."""
    turns = chats[customer]
    ids = list(turns)
    await undo_from(customer, ids[ids.index(id) :] if id in turns else [])
    if id not in turns:
        raise HTTPException(409, "This message was not found. It may have been edited already.")
    before = turns[id].before
    while id in turns:
        turns.popitem()
    return before


async def undo_from(customer, ids):
    """Undo the turns of these messages. amends may have forgotten the first ones, and still know a later one."""
    for id in ids:
        try:
            receipt = await amends.undo_async(id, thread=customer, by=customer, later=True)
        except amends.AmendsError as error:
            logger.warning("the edit has failed: %s", error)
            raise HTTPException(503, "The undo for this edit could not be confirmed. Please save it again.") from error
        if receipt.is_undone:
            return
        if receipt.refusal != "unknown":
            raise HTTPException(409, f"An edit first undoes this request and all later ones. {receipt}")


async def stream(customer, request, input, branch):
    config: RunnableConfig = {"configurable": {"thread_id": customer, "customer": customer, **branch}}
    with amends.answering(request.id) as turn:
        try:
            async for message, _ in agent.astream(input, config, stream_mode="messages"):
                if isinstance(message, AIMessage) and message.text:
                    yield {"text": message.text}
            if calls := list_waiting(await read_state(customer)):
                yield {"waiting": calls}
        except Exception:
            logger.exception("the turn has failed")
            yield {"error": "There is no answer to this request."}
    if turn.notice:  # amends
        yield {"notice": turn.as_json()}  # amends


async def read_state(customer):
    config: RunnableConfig = {"configurable": {"thread_id": customer}}
    if not (await agent.aget_state(config)).created_at:  # an edit of the first message needs a checkpoint too
        await agent.aupdate_state(config, {"messages": []})
    return await agent.aget_state(config)


def list_waiting(state):
    """Return the calls that wait for the customer's approval."""
    return state.values["messages"][-1].tool_calls if "approval" in state.next else []


def has_approved_call(state, id):
    """Return whether the turn of this message has stopped between an approval and the end of its call."""
    messages = amends.without_notes(state.values.get("messages", []))
    typed = [message.id for message in messages if message.type == "human"]
    is_paying = any(task.name in ("approval", "paid_tools") for task in state.tasks)
    return typed[-1:] == [id] and is_paying and not list_waiting(state)
