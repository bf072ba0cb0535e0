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

import logging
import secrets
import sys
import threading
from importlib import import_module
from importlib.util import find_spec
from typing import Any

from amends.integrations._patching import patch
from amends.integrations.agents.call.mcp import crewai_client
from amends.integrations.agents.call.mcp.request import Request
from amends.integrations.agents.call.observer import StepInterceptor
from amends.integrations.agents.errors import NotProtected
from amends.integrations.agents.state.invocation import ToolInvocation
from amends.producers.extension import WorkflowHandle, find_handle, find_interceptor
from amends.tools.calling.dispatch import current_runner
from amends.tools.errors import OutsideWorkflow

logger = logging.getLogger(__name__)

_SESSION = "mcp.client.session"
CLIENT_MODULES = ("mcp", crewai_client.SESSION)
"""While none of these has been imported, no tool can make an MCP call."""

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
    if crewai_client.install_if_imported(_send) and find_spec("mcp") is None:
        return
    session = import_module("mcp").ClientSession
    with _lock:
        if _is_installed:
            return
        if not hasattr(session, "send_request"):
            raise NotProtected(
                "amends needs mcp.ClientSession.send_request, which this version of the mcp package lacks. The tested "
                "range is mcp>=1.24,<3."
            )

        async def send_request(original: Any, self: Any, request: Any, *arguments: Any, **keywords: Any) -> Any:
            if getattr(getattr(request, "root", request), "method", None) != "tools/call":
                return await original(self, request, *arguments, **keywords)
            return await _send(Request(request, lambda each: original(self, each, *arguments, **keywords)))

        patch((session, "send_request", send_request))
        _is_installed = True


def tool_began(invocation: ToolInvocation) -> None:
    """Prepare for the MCP calls of a model's tool call. An agent that does not use MCP never imports it."""
    if not _is_installed and _is_client_imported():
        record_mcp_calls()
    has_crewai_client = crewai_client.install_if_imported(_send)
    if _is_installed or has_crewai_client:
        _running.add(invocation)


def tool_ended(invocation: ToolInvocation) -> None:
    """Note that a model's tool call has ended."""
    _running.discard(invocation)
    if not _is_installed and _is_client_imported():
        logger.warning(
            "the mcp package was first imported while %s ran. If that call went through `amends mcp-proxy`, it is not "
            "undone with its task. Import mcp before the agent runs.",
            invocation.call.name,
        )


def _is_client_imported() -> bool:
    """The public name finds the client also if its module has moved."""
    return _SESSION in sys.modules or hasattr(sys.modules.get("mcp"), "ClientSession")


async def _send(request: Request) -> Any:
    handle, invocation = _find_caller()
    # A worker task or thread may have no context, or that of an earlier tool call.
    awaiting = [] if invocation in _running else [each for each in _running.copy() if _is_source(request, each)]
    is_lost = bool(awaiting) and (handle is None or invocation is not None)
    may_need_record = handle.is_enforced if handle is not None else bool(_running)
    if not is_lost and not may_need_record:
        return await request.send()

    from amends.integrations.agents.call.mcp import recording  # only agents that use MCP load the signing code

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
        if len(awaiting) == 1:  # with several candidates, the wrong run could be stopped
            awaiting[0].calls.stop(error)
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
    return find_handle(runner), interceptor.invocation if isinstance(interceptor, StepInterceptor) else None


def _is_source(request: Request, invocation: ToolInvocation) -> bool:
    return request.has_name_of(invocation.call) and request.has_arguments_of(invocation.call)
