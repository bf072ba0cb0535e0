"""Records the calls that a hand-written node makes with `tool.invoke`, if the tool has a contract.

A node holds the original tool and not the hooked copy of a `ToolNode`, so this wraps LangChain's own methods. Calls
outside a protected graph are unaffected, and a call inside another tool remains part of that tool's call.
"""

from __future__ import annotations

import functools
from collections.abc import Callable
from typing import Any

from langchain_core.tools import BaseTool

from amends.integrations._modes import ASYNC, SYNC, Mode
from amends.integrations._patching import patch
from amends.integrations.agents import Run, ToolCall
from amends.integrations.agents.protection import find_parent
from amends.integrations.agents.tools.toolbox import Route
from amends.integrations.langchain.results import LangChainAdapter
from amends.integrations.langchain.tool_hook import HOOKED_CALL, HookedCall, function_of, hooked_tool
from amends.tools.runner import find_step


def is_in_tool(run: Run) -> bool:
    """Return whether the caller is below one of the run's tool calls, or inside a decorated function."""
    hooked = HOOKED_CALL.get()
    step = find_step()
    return (hooked is not None and hooked.run is run) or (step is not None and step.workflow_id == run.workflow_id)


@functools.cache
def watch_node_calls() -> None:
    """Pass each later call from a node of a protected graph through the tool hook."""
    patch((BaseTool, "run", _start(SYNC)), (BaseTool, "arun", _start(ASYNC)))


def _start(mode: Mode) -> Callable[..., Any]:
    run_hooked = mode.bind(_run_hooked)

    def start(original: Callable[..., Any], tool: BaseTool, /, tool_input: Any, *rest: Any, **options: Any) -> Any:
        if (hooked := _hook(tool, tool_input, options)) is None:
            return original(tool, tool_input, *rest, **options)
        return run_hooked(hooked, functools.partial(original, hooked_tool(tool), tool_input, *rest, **options))

    return start


async def _run_hooked(mode: Mode, hooked: HookedCall, run: Callable[[], Any]) -> Any:
    token = HOOKED_CALL.set(hooked)
    try:
        return await mode.result(run())
    finally:
        HOOKED_CALL.reset(token)


def _hook(tool: BaseTool, given: Any, options: dict[str, Any]) -> HookedCall | None:
    """Return the call to record, or None if it is not a node's own call of a tool that has a contract."""
    protection = find_parent(LangChainAdapter)
    if protection is None or is_in_tool(run := protection.current()):
        return None
    known = run._context.toolbox.peek(tool.name)
    id = options.get("tool_call_id")
    # Without a model's id, a decorated tool records itself and a read needs no record.
    if not known.entry.has_contract or not (id or known.route is Route.BY_NAME):
        return None
    arguments = given if isinstance(given, dict) else dict(zip(tool.args, [given], strict=False))
    node = (options.get("metadata") or {}).get("langgraph_checkpoint_ns")
    return HookedCall(protection, run, ToolCall(tool.name, arguments, id, function_of(tool), node), is_from_node=True)
