"""A scripted model behind OpenAI's Chat Completions API and Anthropic's Messages API, on a loopback port.

Like the real services, it streams arguments in fragments, and rejects a request that leaves a tool call unanswered.
"""

from __future__ import annotations

import json
import threading
from contextlib import contextmanager
from dataclasses import dataclass
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

OUTAGE = object()
"""A response with status 500."""


@dataclass(frozen=True)
class Truncated:
    """A text that the token limit cut off."""

    text: str


class Filtered(Truncated):
    """A text that the provider's content filter cut off."""


class ModelServer(ThreadingHTTPServer):
    """`turns` are lists of `Call`, texts, `Truncated` or `OUTAGE`. Arguments that are a string are sent as they are."""

    def __init__(self):
        super().__init__(("127.0.0.1", 0), _Handler)
        self.url = f"http://127.0.0.1:{self.server_port}"
        self.turns = []
        self.results = {}  # the tool results received, by tool-call id
        self.flagged = set()  # the ids of the results with `is_error`


@contextmanager
def running_model():
    with ModelServer() as server:
        thread = threading.Thread(target=server.serve_forever, args=(0.01,))
        thread.start()
        try:
            yield server
        finally:
            server.shutdown()
            thread.join()


class _Handler(BaseHTTPRequestHandler):
    def do_POST(self):
        request = json.loads(self.rfile.read(int(self.headers["content-length"])))
        api = {"/v1/chat/completions": _ChatCompletions, "/v1/messages": _Messages}[self.path]
        asked, answers = api.read(request["messages"])
        if asked != [id for id, _, _ in answers] or not all(isinstance(text, str) for _, text, _ in answers):
            return self.fail(400, "invalid_request_error", "each tool call needs exactly one result")
        self.server.results |= {id: text for id, text, _ in answers}
        self.server.flagged |= {id for id, _, is_error in answers if is_error}
        if (turn := self.server.turns.pop(0)) is OUTAGE:
            return self.fail(500, "api_error", "the model is down")
        calls = turn if isinstance(turn, list) else []
        text = None if calls else getattr(turn, "text", turn)
        reason = api.REASONS[type(turn)]
        if request.get("stream"):
            return self.send(200, "text/event-stream", "".join(api.stream(request["model"], text, calls, reason)))
        return self.send(200, "application/json", json.dumps(api.whole(request["model"], text, calls, reason)))

    def fail(self, status, kind, message):
        self.send(
            status, "application/json", json.dumps({"type": "error", "error": {"type": kind, "message": message}})
        )

    def send(self, status, content_type, body):
        self.send_response(status)
        self.send_header("content-type", content_type)
        self.send_header("content-length", str(len(body.encode())))
        self.end_headers()
        self.wfile.write(body.encode())

    def log_message(self, *arguments):
        pass


def _json(call):
    return call.arguments if isinstance(call.arguments, str) else json.dumps(call.arguments)


def _fragments(text):
    return [text[start : start + 5] for start in range(0, len(text), 5)]


class _ChatCompletions:
    REASONS = {list: "tool_calls", str: "stop", Truncated: "length", Filtered: "content_filter"}  # noqa: RUF012

    @staticmethod
    def read(messages):
        asked = [call["id"] for message in messages for call in message.get("tool_calls") or ()]
        return asked, [(each["tool_call_id"], each["content"], False) for each in messages if each["role"] == "tool"]

    @staticmethod
    def whole(model, text, calls, reason):
        message = {"role": "assistant", "content": text}
        if calls:
            message["tool_calls"] = [
                {"id": call.id, "type": "function", "function": {"name": call.tool, "arguments": _json(call)}}
                for call in calls
            ]
        choice = {"index": 0, "message": message, "finish_reason": reason}
        completion = {"id": "chatcmpl-1", "object": "chat.completion", "created": 1, "model": model}
        tokens = len((text or "").split())
        usage = {"prompt_tokens": 1, "completion_tokens": tokens, "total_tokens": tokens + 1}
        return {**completion, "choices": [choice], "usage": usage}

    @staticmethod
    def stream(model, text, calls, reason):
        deltas = [{"role": "assistant"}, *({"content": piece} for piece in _fragments(text or ""))]
        for index, call in enumerate(calls):
            head = {"id": call.id, "type": "function", "function": {"name": call.tool, "arguments": ""}}
            parts = [head, *({"function": {"arguments": piece}} for piece in _fragments(_json(call)))]
            deltas += [{"tool_calls": [{"index": index, **part}]} for part in parts]
        chunk = {"id": "chatcmpl-1", "object": "chat.completion.chunk", "created": 1, "model": model}
        for delta in [*deltas, {}]:
            choice = {"index": 0, "delta": delta, "finish_reason": None if delta else reason}
            yield f"data: {json.dumps({**chunk, 'choices': [choice]})}\n\n"
        yield "data: [DONE]\n\n"


class _Messages:
    REASONS = {list: "tool_use", str: "end_turn", Truncated: "max_tokens", Filtered: "refusal"}  # noqa: RUF012

    @staticmethod
    def read(messages):
        blocks = [block for each in messages if isinstance(each["content"], list) for block in each["content"]]
        results = [block for block in blocks if block["type"] == "tool_result"]
        asked = [block["id"] for block in blocks if block["type"] == "tool_use"]
        return asked, [(each["tool_use_id"], each["content"], each.get("is_error")) for each in results]

    @staticmethod
    def whole(model, text, calls, reason):
        content = [] if text is None else [{"type": "text", "text": text}]
        content += [{"type": "tool_use", "id": call.id, "name": call.tool, "input": call.arguments} for call in calls]
        message = {"id": "msg_1", "type": "message", "role": "assistant", "model": model, "content": content}
        return {**message, "stop_reason": reason, "usage": {"input_tokens": 1, "output_tokens": 1}}

    @classmethod
    def stream(cls, model, text, calls, reason):
        def event(kind, **fields):
            return f"event: {kind}\ndata: {json.dumps({'type': kind, **fields})}\n\n"

        yield event("message_start", message=cls.whole(model, None, [], None))
        yield event("ping")
        for index, block in enumerate(cls.whole(model, text, calls, reason)["content"]):
            if block["type"] == "text":
                empty, deltas = {"text": ""}, [{"type": "text_delta", "text": piece} for piece in _fragments(text)]
            else:
                pieces = ["", *_fragments(json.dumps(block["input"]))]
                empty, deltas = {"input": {}}, [{"type": "input_json_delta", "partial_json": each} for each in pieces]
            yield event("content_block_start", index=index, content_block=block | empty)
            yield from (event("content_block_delta", index=index, delta=delta) for delta in deltas)
            yield event("content_block_stop", index=index)
        yield event("message_delta", delta={"stop_reason": reason, "stop_sequence": None}, usage={"output_tokens": 1})
        yield event("message_stop")
