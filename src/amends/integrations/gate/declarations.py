"""Turns the arguments of a `Gate` into tools, planned calls and functions."""

from __future__ import annotations

import difflib
import inspect
import os
import pkgutil
from collections.abc import Callable, Iterable, Mapping
from types import ModuleType
from typing import Any

from amends.compensators.checks.rules import accepts
from amends.integrations.gate.plan import Intended, Plan
from amends.tools.contracts.catalog import Catalog, decorated_tool
from amends.tools.contracts.declaration import ToolContract
from amends.tools.contracts.sources import load_sources
from amends.tools.definition.declared import declared_tools
from amends.tools.definition.options import refuse_unknown
from amends.tools.definition.tool import Tool
from amends.tools.errors import ContractError

PLANNED_MAX = 1_000


def load_tools(given: Any, plan: Iterable[Any]) -> tuple[dict[str, Tool], list[Intended]]:
    """Return the declared tools by name, and the planned calls. Raises ContractError or TypeError."""
    is_one = isinstance(given, str | os.PathLike | ModuleType | Mapping) or not isinstance(given, Iterable)
    sources: list[Any] = [given] if is_one else list(given)
    entries = list(plan)
    if len(entries) > PLANNED_MAX or not all(map(_is_call, entries)):
        raise TypeError(f'plan must be a list of at most {PLANNED_MAX} pairs such as (charge, {{"cents": 500}})')
    sources += [tool for tool, _ in entries if not isinstance(tool, str)]
    sources = [decorated_tool(each) or each for each in sources]  # a partial does not have its tool
    catalog = Catalog(sources)
    loaded = load_sources(catalog.sources)
    held = (value for module in loaded.modules for value in list(vars(module).values()) if inspect.isfunction(value))
    decorated = (*loaded.decorated, *declared_tools(loaded.modules), *filter(None, map(decorated_tool, held)))
    tools = {each.name: catalog.resolve(each.name, function=each.wrapper).tool for each in decorated}
    for name in catalog.locations:
        if name not in tools:
            tools[name] = catalog.resolve(name).tool
    return tools, [_intended(_find_tool(tool, tools, catalog), arguments) for tool, arguments in entries]


def _intended(tool: Tool, arguments: Mapping[str, Any]) -> Intended:
    """Return an entry of the plan without its secret arguments, which no check may send or report."""
    parameters = tool.shape.recorded
    if tool.wrapper is not None and all(each.kind is not each.VAR_KEYWORD for each in parameters.values()):
        refuse_unknown(f"The gate's plan for {tool.name}", arguments, parameters)
    return tool, {name: value for name, value in arguments.items() if name not in tool.shape.secrets}


def _is_call(entry: object) -> bool:
    return isinstance(entry, tuple | list) and len(entry) == 2 and isinstance(entry[1], Mapping)


def _find_tool(given: object, tools: Mapping[str, Tool], catalog: Catalog) -> Tool:
    tool = given.tool if isinstance(given, ToolContract) else decorated_tool(given)
    name = str(given) if tool is None else tool.name
    if name in tools:
        return tools[name]
    if (entry := catalog.resolve(name)).has_contract:
        return entry.tool
    near = difflib.get_close_matches(name, tools, 1)
    hint = f"Did you mean {near[0]!r}?" if near else "Add its function or its contract to them."
    raise ContractError(f"The gate's plan names {name!r}, which is not one of the gate's tools. {hint}")


def load_function(where: str, given: object) -> Callable[[Plan], object]:
    """Return a user's check, given as a function or as `module:function`. Raises ContractError."""
    try:
        function: Any = pkgutil.resolve_name(given) if isinstance(given, str) else given
    except (ImportError, AttributeError, ValueError) as error:
        raise ContractError(f"{where}: {given} cannot be imported: {error}.") from error
    if not callable(function):
        raise ContractError(f"{where} is a {type(function).__name__}. A check must be a function.")
    if accepts(function, None):
        return function  # type: ignore[no-any-return]
    if accepts(function):
        return lambda _: function()
    raise ContractError(f"{where}: a check takes one argument, the `Plan`, or none.")


def name_functions(checks: Any) -> dict[str, Callable[[Plan], object]]:
    """Return a gate's own checks by name. Functions that have the same name are numbered."""
    if isinstance(checks, Mapping):
        return {str(name): load_function(f"checks[{name!r}]", each) for name, each in checks.items()}
    if not isinstance(checks, list | tuple):
        raise TypeError(f"checks must be a list of functions, or map names to them, not a {type(checks).__name__}")
    named: dict[str, Callable[[Plan], object]] = {}
    for at, each in enumerate(checks):
        name = getattr(getattr(each, "func", each), "__name__", type(each).__name__)
        named[f"{name}#{at + 1}" if name in named else name] = load_function(f"checks[{at}]", each)
    return named
