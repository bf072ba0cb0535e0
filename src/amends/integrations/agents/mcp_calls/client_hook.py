"""Wraps `ClientSession.send_request` of the `mcp` package, in versions 1 and 2, and decides who records each call.

A protected agent's calls through the proxy are steps of its task. This works with the MCP client of every supported
framework, and with any other that uses the `mcp` package. The end of an MCP session decides nothing, so the client may
open a session for each call.

The tools need no contract in the agent, although `protect` warns about them, because it learns of the proxy only at a
call. A failed call is a failure of the run, and options such as `requires` name the tools as the model sees them.
Declare a tool with `contract(name, effect="none")` if you pass `unclassified="block"`, or if it is your own function
that only makes the MCP call, as in a tool loop. The steps of your own function have the proxy's names, such as
`files.write_file`.

- If a call goes to a server without the proxy, it is recorded like any other tool call. The server receives a random
  number in `_meta`, and nothing about the workflow.
- If a call is made by a tool that has an undo in the agent, only that undo reverts it. If the proxy's contract has
  `approval`, that tool must have it too, or else the call is not made and the run raises `NotProtected`.
- If a call goes to a proxy without the agent's secret, amends logs a warning, and the proxy records it in a workflow of
  its own. With `--on-disconnect undo`, the call is not made and the run raises `NotProtected`.
- If a call is sent from a thread or task that lacks the tool call's context, it is not made, and the run raises
  `NotProtected`. If amends cannot tell which tool call sent it, it logs a warning instead.
- If a call asks the server to run it as an MCP task, amends logs a warning, and the proxy records it in a workflow of
  its own.
- If a call has one of the `_meta` keys for a workflow, a parent or an outcome, or either side is not in enforce mode,
  the proxy records it like any other client's call.
"""

from __future__ import annotations

import functools
import json
import logging
import secrets
import sys
import threading
from collections.abc import Awaitable, Callable, Mapping
from importlib import import_module
from typing import Any

from amends.integrations.agents.adapter import ToolCall
from amends.integrations.agents.delegation import is_from_framework
from amends.integrations.agents.errors import NotProtected
from amends.integrations.agents.invocation import ToolInvocation
from amends.producers.extension import WorkflowHandle, find_handle, find_interceptor
from amends.tools.calling.dispatch import current_runner
from amends.tools.errors import OutsideWorkflow

logger = logging.getLogger(__name__)

_SESSION = "mcp.client.session"

_lock = threading.Lock()
_is_installed = False
_running: set[ToolInvocation] = set()


def record_mcp_calls() -> None:
    """Record the calls that a workflow makes through `amends mcp-proxy` as steps of that workflow.

    `protect` does this itself. Call it once if you use the `mcp` package's client in a plain `workflow` block. Calls
    outside a workflow, and calls to servers without the proxy, are made as before.

    Raises:
        ModuleNotFoundError: The `mcp` package is not installed.
        NotProtected: Its version lacks the method that amends wraps.
    """
    global _is_installed
    session = import_module(_SESSION).ClientSession
    with _lock:
        if _is_installed:
            return
        if (original := getattr(session, "send_request", None)) is None:
            raise NotProtected(
                "amends needs mcp.ClientSession.send_request, which this version of the mcp package lacks. The tested "
                "range is mcp>=1.24,<3."
            )

        @functools.wraps(original)
        async def send_request(self: Any, request: Any, *arguments: Any, **keywords: Any) -> Any:
            if getattr(getattr(request, "root", request), "method", None) != "tools/call":
                return await original(self, request, *arguments, **keywords)
            return await _send(Request(request, lambda each: original(self, each, *arguments, **keywords)))

        session.send_request, _is_installed = send_request, True


def tool_began(invocation: ToolInvocation) -> None:
    """Prepare for the MCP calls of a model's tool call. An agent that does not use MCP never imports it."""
    if not _is_installed and _SESSION in sys.modules:
        record_mcp_calls()
    if _is_installed:
        _running.add(invocation)


def tool_ended(invocation: ToolInvocation) -> None:
    """Note that a model's tool call has ended."""
    _running.discard(invocation)
    if not _is_installed and _SESSION in sys.modules:
        logger.warning(
            "the mcp package was first imported while %s ran. If that call went through `amends mcp-proxy`, it is not "
            "undone with its task. Import mcp before the agent runs.",
            invocation.call.name,
        )


class Request:
    """A client's `tools/call`, which can be sent several times with different additions to its `_meta`."""

    def __init__(self, request: Any, send: Callable[[Any], Awaitable[Any]]) -> None:
        self._request, self._send = request, send
        self._inner = getattr(request, "root", request)  # version 1 wraps each request
        params = self._inner.params.model_dump(by_alias=True, mode="json", exclude_none=True)
        self.tool: str = params["name"]
        self.arguments: dict[str, Any] = params.get("arguments") or {}
        self.meta: dict[str, Any] = params.get("_meta") or {}
        self.is_task = "task" in params

    async def send(self, added: Mapping[str, str] | None = None) -> Any:
        """Send the call, and return the client's result or raise its error."""
        if not added:
            return await self._send(self._request)
        params, meta = self._inner.params, {**self.meta, **added}
        params = params.model_copy(update={"meta": getattr(params, "Meta", dict)(**meta)})
        inner = self._inner.model_copy(update={"params": params})
        return await self._send(inner if self._inner is self._request else type(self._request)(inner))

    def has_name_of(self, call: ToolCall) -> bool:
        """Return whether the model's call has this tool's name, to which frameworks may add the server's."""
        return _letters(call.name).endswith(_letters(self.tool))

    def has_arguments_of(self, call: ToolCall) -> bool:
        """Return whether the model's call has these arguments. Frameworks add and drop those that are None."""
        own, given = ({k: v for k, v in each.items() if v is not None} for each in (self.arguments, call.arguments))
        return own == given

    def is_all_of(self, invocation: ToolInvocation) -> bool:
        """Return whether the model's tool is one that a framework has built to send this call and do nothing else."""
        call, function = invocation.call, invocation.function
        if function is None:
            return self.has_name_of(call)
        # CrewAI cuts a long name short.
        return is_from_framework(function) and (self.has_name_of(call) or self.has_arguments_of(call))

    @staticmethod
    def build_result(value: Any, *, is_error: bool = False) -> Any:
        """Return a result for a call that the server has not answered."""
        text = value if isinstance(value, str) else json.dumps(value, ensure_ascii=False)
        result = {"content": [{"type": "text", "text": text}], "isError": is_error}
        structured = {"structuredContent": value} if isinstance(value, dict) else {}
        return import_module("mcp.types").CallToolResult.model_validate({**result, **structured})


async def _send(request: Request) -> Any:
    handle, invocation = _find_caller()
    # A worker task or thread may have no context, or that of an earlier tool call.
    awaiting = [] if invocation in _running else [each for each in _running.copy() if _is_source(request, each)]
    is_lost = bool(awaiting) and (handle is None or invocation is not None)
    if not is_lost and not (handle.is_enforced if handle is not None else _running):
        return await request.send()

    from amends.integrations.agents.mcp_calls import recording  # only agents that use MCP load the signing code

    if any(key.startswith(recording.PREFIX) for key in request.meta):  # the program names a workflow itself
        return await request.send()
    if request.is_task:
        recording.warn(request, "it runs as an MCP task", "If its server is behind `amends mcp-proxy`, the proxy")
        return await request.send()
    ask = secrets.token_hex(16)
    result, offer = await recording.ask_for_plan(request, ask)
    if offer is None:
        return result
    if is_lost:
        error = NotProtected(
            f"{request.tool} was not called, because its MCP client sent it from a task or thread that is not part of "
            "the tool call, so a rollback would miss it. Send it with `contextvars.copy_context().run(...)`."
        )
        if len(awaiting) == 1:
            awaiting[0].stop(error)
        raise error
    if handle is None:
        recording.warn(request, "it was sent from outside any workflow while a protected agent's tool ran")
        return await request.send()
    return await recording.ProxiedCall(request, handle, invocation).make(ask, offer)


def _find_caller() -> tuple[WorkflowHandle | None, ToolInvocation | None]:
    try:
        runner = current_runner("an MCP call")
    except OutsideWorkflow:
        return None, None
    interceptor = find_interceptor(runner)
    return find_handle(runner), interceptor if isinstance(interceptor, ToolInvocation) else None


def _is_source(request: Request, invocation: ToolInvocation) -> bool:
    return request.has_name_of(invocation.call) and request.has_arguments_of(invocation.call)


def _letters(name: str) -> str:
    return "".join(filter(str.isalnum, name)).lower()
