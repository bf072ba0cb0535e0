"""Read and build the JSON-RPC messages that the proxy acts on. No I/O."""

from __future__ import annotations

import json
import re
from collections.abc import Mapping
from typing import Any

from amends.compensators.declarative.responses import Exchange, NoReply, NotSent, Reply, mcp_result_json, mcp_text
from amends.integrations.agents.call.mcp.handshake import ASK, TICKET
from amends.tools.overrides.request_spec import ERROR, OK

Message = dict[str, Any]

CALL = "tools/call"
LIST = "tools/list"
WORKFLOW = "dev.amends/workflow"
PARENT = "dev.amends/parent"
OUTCOME = "dev.amends/outcome"
FAILED = "failed"
SUCCEEDED = "succeeded"

PARSE_ERROR = -32700
INVALID_REQUEST = -32600
INVALID_PARAMS = -32602
INTERNAL_ERROR = -32603
_BEFORE_THE_TOOL = (PARSE_ERROR, INVALID_REQUEST, -32601, INVALID_PARAMS, -32020)
_BAD_ARGUMENTS = re.compile(
    r"MCP error -32602: (Input validation error|Tool \S+ not found)|Input validation error: |Unknown tool: "
    r"|Error executing tool (\S+): \d+ validation errors? for \w+Arguments\n"
)
"""How the official TypeScript and Python servers report a call that they did not pass to the tool."""

_QUOTE_CHARACTERS_MAX = 300


class BadMessage(Exception):  # noqa: N818 - named after the condition
    """A client's message is not forwarded, because a call in it could go unrecorded. `response` tells the client."""

    def __init__(self, id: object, code: int, why: str) -> None:
        super().__init__(why)
        self.response = error_response(id, code, f"amends did not forward this message: {why}")


def parse_client_message(data: bytes) -> Message:
    """Return a client's message, or {} for a batch that the proxy has no interest in. Raises BadMessage."""
    try:
        parsed = json.loads(data.decode())
    except (ValueError, RecursionError):
        raise BadMessage(None, PARSE_ERROR, "it is not JSON in UTF-8") from None
    if isinstance(parsed, list):
        if any(as_object(each).get("method") == CALL or OUTCOME in meta_of(as_object(each)) for each in parsed):
            raise BadMessage(None, INVALID_REQUEST, f"send {CALL} and {OUTCOME} on their own, not in a batch")
        return {}
    message = as_object(parsed)
    id = message.get("id")
    meta = meta_of(message)
    params = params_of(message)
    for key in (WORKFLOW, PARENT, ASK, TICKET):
        if not isinstance(meta.get(key, ""), str):
            raise BadMessage(id, INVALID_PARAMS, f"{key} must be a string")
    if meta.get(OUTCOME, FAILED) not in (FAILED, SUCCEEDED):
        raise BadMessage(id, INVALID_PARAMS, f'{OUTCOME} must be "{FAILED}" or "{SUCCEEDED}"')
    if message.get("method") == CALL:
        if not isinstance(id, str | int | float):
            raise BadMessage(None, INVALID_REQUEST, f"{CALL} needs an id")
        if not isinstance(params.get("name"), str) or not isinstance(params.get("arguments"), dict | None):
            raise BadMessage(id, INVALID_PARAMS, f"{CALL} needs a string as `name` and an object as `arguments`")
    return message


def parse_response(data: bytes | str) -> Message | None:
    """Return a server's message if it is a response."""
    try:
        message = as_object(json.loads(data))
    except (ValueError, RecursionError):
        return None
    return message if "method" not in message and isinstance(message.get("id"), str | int | float) else None


def as_object(value: object) -> dict[str, Any]:
    """Return `value` if it is a JSON object, or else an empty one."""
    return value if isinstance(value, dict) else {}


def params_of(message: Mapping[str, Any]) -> dict[str, Any]:
    return as_object(message.get("params"))


def meta_of(message: Mapping[str, Any]) -> dict[str, Any]:
    return as_object(params_of(message).get("_meta"))


def for_server(message: Message, data: bytes) -> bytes:
    """Return a client's message as the server gets it: unchanged, except that an agent's handshake is removed."""
    meta = meta_of(message)
    if ASK not in meta and TICKET not in meta:
        return data
    params = {key: value for key, value in params_of(message).items() if key != "_meta"}
    rest = {key: value for key, value in meta.items() if key not in (ASK, TICKET)}
    return encode_message({**message, "params": {**params, **({"_meta": rest} if rest else {})}}) + b"\n"


def own_request(id: str, method: str, params: Mapping[str, Any], like: Message) -> Message:
    """Build a request of the proxy. Since 2026, each request repeats the client's protocol version and capabilities."""
    names = ("protocolVersion", "clientInfo", "clientCapabilities")
    meta = {key: value for key, value in meta_of(like).items() if key.removeprefix("io.modelcontextprotocol/") in names}
    return {"jsonrpc": "2.0", "id": id, "method": method, "params": {**params, **({"_meta": meta} if meta else {})}}


def error_response(id: object, code: int, text: str, data: object = None) -> Message:
    error = {"code": code, "message": text}
    return {"jsonrpc": "2.0", "id": id, "error": error if data is None else {**error, "data": data}}


def with_note(response: Message, key: str, value: object) -> Message | None:
    """Return a response with `value` in its result's `_meta` or its error's `data`, or None if it has no room."""
    part, field = ("result", "_meta") if "result" in response else ("error", "data")
    body = response.get(part)
    if not isinstance(body, dict) or not isinstance(body.get(field), dict | None):
        return None
    return {**response, part: {**body, field: {**as_object(body.get(field)), key: value}}}


def tool_error(call: Message, text: str) -> Message:
    """Build a result that tells the model why its call was not made."""
    result = {"resultType": "complete", "content": [{"type": "text", "text": text}], "isError": True}
    return {"jsonrpc": "2.0", "id": call["id"], "result": result}


def exchange_of(response: Message) -> Exchange:
    """Classify the response to a `tools/call`. `NotSent` means that the tool did not run."""
    if not isinstance(result := response.get("result"), dict):
        error = as_object(response.get("error"))
        why = f"MCP error {error.get('code')}: {_quote(str(error.get('message')))}"
        is_of_result = re.search(r"output|result", why, re.IGNORECASE)  # some servers use -32602 for these too
        return NotSent(why) if error.get("code") in _BEFORE_THE_TOOL and not is_of_result else NoReply(why)
    if result.get("resultType") == "input_required":
        return NotSent("the server needs more input, with which the client repeats the call")
    if result.get("resultType", "complete") != "complete" or ("task" in result and "content" not in result):
        return NoReply("the server accepted the call as a task")
    body = json.loads(mcp_result_json(result))
    if not result.get("isError"):
        return Reply(OK, body)
    text = mcp_text(result)
    return NotSent(_quote(text)) if _BAD_ARGUMENTS.match(text) else Reply(ERROR, body, error_text=_quote(text))


def encode_message(message: Message) -> bytes:
    return json.dumps(message, separators=(",", ":")).encode()


def _quote(text: str) -> str:
    return " ".join(text.split())[:_QUOTE_CHARACTERS_MAX]
