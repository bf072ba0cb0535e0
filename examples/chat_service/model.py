"""A stand-in for OpenAI's Chat Completions API, so that the example needs no account. It knows one conversation."""

from __future__ import annotations

import json
from typing import Any

from fastapi import FastAPI

app = FastAPI()


def choose_next(messages: list[dict[str, Any]]) -> str:
    """Return the name of the tool to call, or a sentence."""
    last = messages[-1]
    if last["role"] == "user":
        return {"Yes": "book_taxi", "No,": "All right."}.get(last["content"][:3], "book_flight")
    after = {
        "book_flight": "book_car",
        "book_car": "No cars are left. Shall I book a taxi?",
        "book_taxi": "pay",
        "pay": "Your trip is booked and paid." if last["content"].startswith("trip") else "Your trip is not paid yet.",
    }
    return after[messages[-2]["tool_calls"][0]["function"]["name"]]


@app.post("/v1/chat/completions")
def complete(request: dict[str, Any]) -> dict[str, Any]:
    messages = request["messages"]
    chosen = choose_next(messages)
    choice: dict[str, Any] = {"message": {"role": "assistant", "content": chosen}, "finish_reason": "stop"}
    if " " not in chosen:
        city = messages[0]["content"].split()[-1].rstrip(".")
        function = {"name": chosen, "arguments": json.dumps({"city": city})}
        call = {"id": f"call_{len(messages)}", "type": "function", "function": function}
        choice = {"message": {"role": "assistant", "tool_calls": [call]}, "finish_reason": "tool_calls"}
    completion = {"id": "chatcmpl-1", "object": "chat.completion", "created": 0, "model": request["model"]}
    return {**completion, "choices": [{"index": 0, **choice}]}
