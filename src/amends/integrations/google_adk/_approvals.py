"""Shows a call that waits for an operator as a request for a confirmation, and applies the answer."""

from __future__ import annotations

import functools
from collections.abc import AsyncIterator
from contextlib import aclosing
from typing import Any

from google.adk.events import Event
from google.adk.flows.llm_flows.tools._confirmation import request_processor
from google.adk.flows.llm_flows.tools._functions import generate_request_confirmation_event
from google.adk.tools.function_tool import FunctionTool
from google.adk.tools.tool_confirmation import ToolConfirmation
from google.genai import types

from amends.integrations.agents import ApprovalPending, Run, ToolCall
from amends.integrations.agents.approvals.interrupts import build_hint, build_payload

_REQUEST = "adk_request_confirmation"
_KEY = "amends"  # in the payload of a request


def request_confirmation(context: Any, pending: ApprovalPending) -> dict[str, str]:
    """Pause the run as a `FunctionTool` does, and return the call's preliminary response."""
    payload = {_KEY: build_payload(pending.workflow_id, pending.approvals)}
    context.request_confirmation(hint=build_hint(pending.approvals), payload=payload)
    context.actions.skip_summarization = True
    return {"error": "This tool call requires confirmation, please approve or reject."}


@functools.cache
def allow_further_requests() -> None:
    """Let a call that has waited for an operator ask for a confirmation again. Other calls behave as before.

    ADK ignores a request from a call that it makes after a confirmation, and goes on to ask the model.
    """
    plain = request_processor.run_async

    async def run_async(context: Any, llm_request: Any) -> AsyncIterator[Event]:
        async with aclosing(plain(context, llm_request)) as events:
            async for event in events:
                request = _build_further_request(context, event)
                if request is not None:
                    event.actions.skip_summarization = None  # Only the request ends the turn.
                    context.end_invocation = True
                yield event
                if request is not None:
                    yield request

    request_processor.run_async = run_async


def _build_further_request(context: Any, response: Event) -> Event | None:
    requested = response.actions.requested_tool_confirmations
    if not requested:
        return None
    calls = [call for event in context.session.events for call in event.get_function_calls()]
    has_waited = any(_find_target(call) in requested and _is_for_operator(call) for call in calls)
    if not has_waited and not any(_has_key(each.payload) for each in requested.values()):
        return None
    latest = {call.id: types.Part(function_call=call) for call in calls if call.id in requested}
    original = Event(author=response.author, content=types.Content(role="model", parts=list(latest.values())))
    return generate_request_confirmation_event(context, original, response)


async def take_answer(run: Run, context: Any) -> None:
    """Apply the answer to an operator's pause, and leave the tool only the answer to a request of its own."""
    if context.tool_confirmation is None or context.function_call_id not in run.waiting_calls:
        return
    if not context.tool_confirmation.confirmed:
        await run.decline_async(context.function_call_id)
    context.tool_confirmation = _find_own_confirmation(context)


def find_declined(history: list[Event], replies: list[types.FunctionResponse]) -> list[str]:
    """Return the ids of the calls that these replies decline. ADK may answer those itself, without calling the tool."""
    targets = {call.id: _find_target(call) for event in history for call in event.get_function_calls()}
    return [
        target
        for reply in replies
        if (target := targets.get(reply.id)) and reply.response is not None and _is_declined(reply.response)
    ]


def _is_declined(response: dict[str, Any]) -> bool:
    try:
        return not ToolConfirmation.from_response_dict(response).confirmed
    except ValueError:  # ADK reports the malformed answer
        return False


def must_confirm_first(run: Run, call: ToolCall, tool: Any, context: Any) -> bool:
    """Return whether ADK will only ask for a confirmation, or report its refusal. That would use up a grant."""
    is_confirmed = context.tool_confirmation is not None and context.tool_confirmation.confirmed
    # A subclass with its own `run_async` might act without asking. The first class is that of amends.
    is_plain = type(tool).__mro__[1].run_async is FunctionTool.run_async  # type: ignore[attr-defined]
    if is_confirmed or not is_plain or tool._require_confirmation is not True:
        return False
    return run.needs_approval(call)


def _find_own_confirmation(context: Any) -> ToolConfirmation | None:
    requests = set[str]()
    found = None
    for event in context.session.events:
        for call in event.get_function_calls():
            if call.id == context.function_call_id:  # A later response may reuse the id.
                requests = set()
                found = None
            elif _find_target(call) == context.function_call_id and not _is_for_operator(call):
                requests.add(call.id)
        for reply in event.get_function_responses():
            if event.author == "user" and reply.id in requests and reply.response is not None:
                found = ToolConfirmation.from_response_dict(reply.response)
    return found


def _find_target(call: types.FunctionCall) -> str | None:
    """Return the id of the call that `call` asks to confirm, or None if it is no such request."""
    return (call.args or {}).get("originalFunctionCall", {}).get("id") if call.name == _REQUEST else None


def _is_for_operator(request: types.FunctionCall) -> bool:
    return _has_key((request.args or {}).get("toolConfirmation", {}).get("payload"))


def _has_key(payload: object) -> bool:
    return isinstance(payload, dict) and _KEY in payload
