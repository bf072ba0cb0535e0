import json
import logging

from fastapi import FastAPI, HTTPException
from fastapi.responses import StreamingResponse
from langchain_core.messages import AIMessage, HumanMessage, ToolMessage
from pydantic import BaseModel
from support_graph import graph

from amends.integrations import answering  # amends
from amends.integrations.langchain import protect  # amends

agent = protect(graph, contracts=["support_contracts"], chat="keep")  # amends
app = FastAPI()
logger = logging.getLogger(__name__)


class Request(BaseModel):
    id: str  # amends: the client chooses it, and keeps it when it retries
    text: str = ""  # a typed message, or else a click:
    call: str = ""  # the id of a waiting call
    approve: bool = False


@app.post("/chats/{customer}")
async def chat(customer: str, request: Request):
    config = {"configurable": {"thread_id": customer, "customer": customer}}
    waiting = [call["id"] for call in await list_waiting(config)]
    declines = [ToolMessage("The customer declined.", tool_call_id=id) for id in waiting]
    if request.text:
        input = {"messages": [*declines, HumanMessage(request.text)]}
    elif request.call in waiting:
        input = None if request.approve else {"messages": declines}
    else:
        raise HTTPException(409, "This call is no longer waiting. If you got no answer, ask what became of it.")
    lines = (json.dumps(event) + "\n" async for event in stream(request, input, config))
    return StreamingResponse(lines, media_type="application/x-ndjson")


async def stream(request, input, config):
    with answering(request.id) as turn:  # amends
        try:
            async for message, _ in agent.astream(input, config, stream_mode="messages"):
                if isinstance(message, AIMessage) and message.text:
                    yield {"text": message.text}
            if calls := await list_waiting(config):
                yield {"waiting": calls}
        except Exception:
            logger.exception("the turn has failed")
            yield {"error": "There is no answer to this request."}
    if turn.notice:  # amends
        yield {"notice": turn.notice}  # amends


async def list_waiting(config):
    messages = (await agent.aget_state(config)).values.get("messages")
    return getattr(messages[-1], "tool_calls", []) if messages else []
