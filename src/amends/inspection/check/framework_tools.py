"""List the tools of an agent by the attributes that frameworks give them, so that no framework is imported."""

from __future__ import annotations

import inspect
from collections.abc import Iterator, Mapping
from dataclasses import replace
from typing import Any

from amends.schemas._record import Record
from amends.tools.contracts.catalog import decorated_tool
from amends.tools.definition.signature import AnyCallable

_NAMES = ("tool_name", "name", "metadata.name")
_SCHEMAS = (
    "params_json_schema",  # OpenAI Agents
    "tool_call_schema",  # LangChain
    "function_schema.json_schema",  # Pydantic AI
    "tool_spec.inputSchema.json",  # Strands
    "metadata.fn_schema",  # LlamaIndex
    "args_schema",  # CrewAI
    "input_model",  # Microsoft Agent Framework
    "inputSchema",  # MCP
    "input_schema",
    "parameters",
)
_FUNCTIONS = ("func", "coroutine", "function", "real_fn", "_tool_func", "__wrapped__", "_run")
_MEMBERS = (
    "tools",
    "tools_by_name",
    "toolsets",
    "tool_registry.registry",
    "default_options.tools",
    "mcp_servers",
    "mcp_tools",
    "mcps",
)
_AGENTS = ("agents", "sub_agents", "tasks", "handoffs")
_WRAPPED = ("bound", "wrapped", "__wrapped__", "agent", "root_agent")


class FrameworkTool(Record):
    """A tool as its framework describes it. `is_opaque` marks a hosted tool, or a set that lists its tools later."""

    name: str
    schema: Mapping[str, Any] | None = None
    function: AnyCallable | None = None
    is_opaque: bool = False


def find_tools(value: object) -> list[FrameworkTool]:
    """Return the tools of an agent, a graph or a list. A member that is not understood is returned as opaque."""
    is_member = isinstance(value, list | tuple | set | Mapping) or _as_tool(value) is not None
    return list(_tools(value, {}, is_member=is_member))


def _tools(value: Any, seen: dict[int, object], *, is_member: bool) -> Iterator[FrameworkTool]:
    if value is None or id(value) in seen:
        return
    seen[id(value)] = value  # holding it keeps its id from being reused
    if isinstance(value, list | tuple | set | frozenset):
        for each in value:
            yield from _tools(each, seen, is_member=is_member)
    elif is_function(value):
        if is_member or decorated_tool(value):  # any other function is a node of a graph, or a factory
            yield FrameworkTool(value.__name__, None, value)
    elif is_member and (tool := _as_tool(value)) is not None:
        yield tool
    elif isinstance(value, Mapping) and isinstance(value.get("type"), str):
        yield FrameworkTool(str(value.get("name") or value["type"]), is_opaque=True)
    elif isinstance(value, Mapping):
        yield from _tools(list(value.values()), seen, is_member=is_member)
    else:
        yield from _parts(value, seen, is_member=is_member)


def _parts(value: object, seen: dict[int, object], *, is_member: bool) -> Iterator[FrameworkTool]:
    members = _collections(value, _MEMBERS)
    agents = _collections(value, _AGENTS)
    nodes = _at(value, "nodes")
    if isinstance(nodes, Mapping):
        agents.append(nodes)
    inner = None if members or agents else _first(value, _WRAPPED)
    yield from _tools(members, seen, is_member=True)
    yield from _tools(agents, seen, is_member=False)
    if inner is not None:
        yield from (_rename(tool, value) for tool in _tools(inner, seen, is_member=is_member))
    elif is_member and not members and not agents:
        name = _first(value, _NAMES)
        yield FrameworkTool(name if isinstance(name, str) else type(value).__name__, is_opaque=True)


def _rename(tool: FrameworkTool, wrapper: object) -> FrameworkTool:
    """Return a tool under the name that the model sees, if Pydantic AI's prefixed or renamed toolset wraps it."""
    prefix = _at(wrapper, "prefix")
    names = _at(wrapper, "name_map")
    if tool.is_opaque or not type(wrapper).__name__.endswith("Toolset"):
        return tool
    if isinstance(names, Mapping):
        return replace(tool, name=next((new for new, old in names.items() if old == tool.name), tool.name))
    return replace(tool, name=f"{prefix}_{tool.name}") if isinstance(prefix, str) else tool


def _as_tool(value: object) -> FrameworkTool | None:
    if isinstance(value, Mapping) and isinstance(value.get("function"), Mapping):
        value = value["function"]
    name = _first(value, _NAMES)
    if not isinstance(name, str) or _collections(value, (*_MEMBERS, *_AGENTS, "nodes")):
        return None
    schema = next((found for path in _SCHEMAS if (found := _json_schema(_at(value, path))) is not None), None)
    functions = [each for path in _FUNCTIONS if is_function(each := _at(value, path)) or decorated_tool(each)]
    if schema is None and (not functions or _at(value, "name") is None or _at(value, "description") is None):
        return None
    function = next((each for each in functions if decorated_tool(each)), functions[0] if functions else None)
    return FrameworkTool(name, schema, function)


def is_function(value: object) -> bool:
    """Return whether a value is a plain function or a method."""
    return inspect.isfunction(value) or inspect.ismethod(value)  # `isroutine` also accepts a tool that is a descriptor


def _json_schema(value: Any) -> Mapping[str, Any] | None:
    if isinstance(value, Mapping):
        return value
    if isinstance(value, type) and hasattr(value, "model_json_schema"):
        try:
            schema: Mapping[str, Any] = value.model_json_schema()
        except Exception:  # a field's type may have no JSON schema
            return {"properties": {name: {} for name in getattr(value, "model_fields", ())}}
        return schema
    return None


def _collections(value: object, paths: tuple[str, ...]) -> list[object]:
    return [found for path in paths if isinstance(found := _at(value, path), list | tuple | Mapping)]


def _first(value: object, paths: tuple[str, ...]) -> Any:
    return next((found for path in paths if (found := _at(value, path)) is not None), None)


def _at(value: Any, path: str) -> Any:
    for name in path.split("."):
        try:
            value = value.get(name) if isinstance(value, Mapping) else getattr(value, name, None)
        except Exception:  # a property may need a running agent
            return None
    return value
