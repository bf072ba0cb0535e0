"""Read tools from Python modules. Modules are imported, but no tool is called."""

from __future__ import annotations

import ast
import functools
import importlib
import inspect
import re
import textwrap
import typing
from collections.abc import Sequence
from types import ModuleType
from typing import Any

from pydantic import TypeAdapter

from amends.common.annotations import read_signature
from amends.inspection.check.framework_tools import FrameworkTool, find_tools, is_function
from amends.inspection.check.protected_agents import is_agent, is_among, list_own_tools
from amends.inspection.discover.model import DiscoveryError, FoundTool, PythonFunction
from amends.inspection.discover.schemas import Schema, read_schema
from amends.tools.contracts.catalog import decorated_tool
from amends.tools.contracts.parameters import parameters_of
from amends.tools.definition.signature import AnyCallable

_OBJECT = frozenset({"object"})
_LOOPS = (ast.For, ast.AsyncFor, ast.While, ast.comprehension)
_RETRYING = re.compile("retry|backoff", re.IGNORECASE)


def read_python_tools(sources: Sequence[str]) -> list[FoundTool]:
    return [describe_tool(tool) for tool in find_python_tools(sources)]


def find_python_tools(sources: Sequence[str]) -> list[FrameworkTool]:
    """Return the tools of modules, and of agents or lists that are given as `module:attribute`."""
    found: dict[str, FrameworkTool] = {}
    for source in sources:
        for tool in _tools_of(source):
            if found.setdefault(tool.name, tool).function is not tool.function:
                raise DiscoveryError(f"two tools are called {tool.name!r}; discover their modules separately")
    return list(found.values())


def _tools_of(source: str) -> list[FrameworkTool]:
    name, _, attribute = source.partition(":")
    try:
        module = importlib.import_module(name)
    except Exception as error:
        raise DiscoveryError(
            f"the module {name} cannot be imported: {type(error).__name__}: {error}. A module is a dotted name, such "
            "as travel.tools, that Python can import from the current directory or PYTHONPATH"
        ) from error
    if attribute:
        if (value := _attribute(module, attribute)) is None:
            raise DiscoveryError(f"{name} has no attribute {attribute!r}; name an agent or a list of tools")
        return list_own_tools(value)
    public = [value for key, value in vars(module).items() if not key.startswith("_")]
    functions = [each for each in public if inspect.isfunction(each) and each.__module__ == module.__name__]
    objects = [each for each in public if not isinstance(each, type | ModuleType | list | tuple | dict | set)]
    wrapped = list_own_tools(list(filter(is_agent, objects)))
    others = (tool for each in objects if not (is_function(each) or is_agent(each)) for tool in find_tools(each))
    wrapped += [tool for tool in others if not is_among(tool, wrapped)]
    declared = filter(None, map(decorated_tool, [*functions, *(tool.function for tool in wrapped)]))
    handlers = filter(None, (h for t in declared for h in (t.undo, t.probe, t.verify, t.capture, t.preflight)))
    taken = [*(tool.function for tool in wrapped), *(each.shape.function for each in handlers)]
    return [*find_tools([each for each in functions if each not in taken]), *wrapped]


def _attribute(owner: object, path: str) -> Any:
    return functools.reduce(lambda value, name: getattr(value, name, None), path.split("."), owner)


def describe_tool(tool: FrameworkTool) -> FoundTool:
    function = tool.function
    is_declared = decorated_tool(tool.function) is not None
    skip = "its decorator declares it" if is_declared else "it is not a local tool" if tool.is_opaque else ""
    hints = _type_hints(function)
    return FoundTool(
        tool.name,
        PythonFunction("" if function is None or is_declared else find_reference(function), _sends_one_write(function)),
        _signature(function, hints) if tool.schema is None else read_schema(tool.schema),
        _result(function, hints),
        (function and inspect.getdoc(function)) or str((tool.schema or {}).get("description", "")),
        skip=skip,
    )


def find_reference(function: AnyCallable) -> str:
    """Return where a compensator finds the function. A framework's decorator may have put its own object there."""
    module = inspect.getmodule(function)
    name = getattr(function, "__qualname__", "")
    for path in (name, *(f"{name}.{inner}" for inner in ("func", "coroutine", "function", "__wrapped__"))):
        if module is not None and _attribute(module, path) is function:
            return f"{module.__name__}:{path}"
    return ""


def _type_hints(function: AnyCallable | None) -> dict[str, Any]:
    try:
        return {} if function is None else typing.get_type_hints(function)
    except Exception:  # an annotation may name something that exists only for type checkers
        return {}


def _of_type(hint: Any) -> Schema:
    try:
        return read_schema(TypeAdapter(hint).json_schema(by_alias=False))
    except Exception:  # the type has no JSON schema, but may still name its fields
        fields = _type_hints(hint) if isinstance(hint, type) else {}
        return Schema(_OBJECT, dict.fromkeys(fields, Schema())) if fields else Schema()


def _signature(function: AnyCallable | None, hints: dict[str, Any]) -> Schema:
    names = parameters_of(None, function).names
    if function is None or not names:
        return Schema(_OBJECT)
    parameters = read_signature(function).parameters
    required = (name for name in names if name in parameters and parameters[name].default is inspect.Parameter.empty)
    return Schema(_OBJECT, {name: _of_type(hints.get(name, Any)) for name in names}, frozenset(required))


def _result(function: AnyCallable | None, hints: dict[str, Any]) -> Schema:
    schema = _of_type(hints.get("return", Any))
    keys = _returned_keys(function) if function is not None and schema.may_have_any_field else []
    return Schema(_OBJECT, dict.fromkeys(keys, Schema())) if keys else schema


def _list_nodes(function: Any) -> list[ast.AST]:
    try:
        return list(ast.walk(ast.parse(textwrap.dedent(inspect.getsource(function)))))
    except (OSError, TypeError, SyntaxError):
        return []


def _sends_one_write(function: AnyCallable | None) -> bool:
    nodes = _list_nodes(function)
    names = [node.attr for node in nodes if isinstance(node, ast.Attribute)]
    names += [node.id for node in nodes if isinstance(node, ast.Name)]
    writes = sum(name in ("post", "put", "patch", "delete") for name in names)
    may_repeat = any(isinstance(node, _LOOPS) for node in nodes) or any(map(_RETRYING.search, names))
    return writes == 1 and "raise_for_status" in names and not may_repeat


def _returned_keys(function: AnyCallable) -> list[str]:
    """Return the keys of a function whose every result is a dict literal with constant keys, or else nothing."""
    results = [node.value for node in _list_nodes(function) if isinstance(node, ast.Return)]
    keys = [key for each in results for key in (each.keys if isinstance(each, ast.Dict) else [None])]
    names = [key.value for key in keys if isinstance(key, ast.Constant) and isinstance(key.value, str)]
    return names if len(names) == len(keys) else []
